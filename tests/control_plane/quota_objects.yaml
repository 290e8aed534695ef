# Objects for quota.py. They cover the types with a special form in JSON: quantities, times, bytes, embedded structures,
# values that are a number or a text, and optional fields that are set to zero.
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {team: shop}}}
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: reports.example.com}
    spec:
      group: example.com
      scope: Namespaced
      names: {plural: reports, kind: Report}
      versions: &versions
        - name: v1
          served: true
          storage: true
          schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: policies.example.com}
    spec: {group: example.com, scope: Namespaced, names: {plural: policies, kind: Policy}, versions: *versions}
  - apiVersion: v1
    kind: ServiceAccount
    metadata: {name: web, namespace: shop}
    automountServiceAccountToken: false
    imagePullSecrets: [{name: images}]
  - apiVersion: v1
    kind: Secret
    metadata: {name: database, namespace: shop}
    stringData: {password: example, empty: ""}
    data: {binary: AP/+gA==}
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: settings, namespace: shop}
    immutable: false
    data: {greeting: "Grüße <&> \"世界\"\n", empty: ""}
    binaryData: {binary: AP/+gA==}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web, namespace: shop}
    spec:
      replicas: 3
      selector: {matchLabels: {app: web}}
      strategy: {rollingUpdate: {maxSurge: 50%, maxUnavailable: 0}}
      template:
        metadata: {labels: {app: web}}
        spec:
          serviceAccountName: web
          securityContext: {runAsUser: 0, runAsNonRoot: false, supplementalGroups: [1, 2000]}
          tolerations: [{key: slow, operator: Exists, effect: NoExecute, tolerationSeconds: -1}]
          affinity:
            nodeAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a, b]}]}]
          containers:
            - name: web
              image: web:1
              args: [--port, "8080", ""]
              ports: [{name: http, containerPort: 8080}]
              resources: {requests: {cpu: 250m, memory: 64Mi}, limits: {cpu: "1.5", memory: 1G}}
              readinessProbe: {httpGet: {path: /ready, port: http}}
              livenessProbe: {tcpSocket: {port: 8080}}
              lifecycle: {preStop: {sleep: {seconds: 1}}}
              envFrom: [{configMapRef: {name: settings}}]
              env:
                - {name: PASSWORD, valueFrom: {secretKeyRef: {name: database, key: password}}}
                - {name: CORES, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
              volumeMounts: [{name: cache, mountPath: /cache}]
          volumes:
            - {name: cache, emptyDir: {}}
            - {name: settings, configMap: {name: settings, items: [{key: greeting, path: greeting}]}}
            - {name: all, projected: {sources: [{secret: {name: database}}, {serviceAccountToken: {path: token}}]}}
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: database, namespace: shop}
    spec:
      serviceName: database
      selector: &selector {matchLabels: {app: other}}
      template: &template
        metadata: {labels: {app: other}}
        spec: {containers: [{name: other, image: other:1}]}
      volumeClaimTemplates:
        - metadata: {name: data}
          spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: agent, namespace: shop}
    spec: {selector: *selector, template: *template}
  - apiVersion: v1
    kind: ReplicationController
    metadata: {name: old, namespace: shop}
    spec: {replicas: 0, template: *template}
  - {apiVersion: v1, kind: PodTemplate, metadata: {name: other, namespace: shop}, template: *template}
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: import, namespace: shop}
    spec: &job
      backoffLimit: 0
      template: {spec: {restartPolicy: Never, containers: [{name: import, image: import:1}]}}
  - apiVersion: batch/v1
    kind: CronJob
    metadata: {name: nightly, namespace: shop}
    spec: {schedule: "0 3 * * *", suspend: true, jobTemplate: {spec: *job}}
  - apiVersion: v1
    kind: Service
    metadata: {name: web, namespace: shop}
    spec:
      type: NodePort
      selector: {app: web}
      ports: [{name: http, port: 80, targetPort: http}, {name: metrics, port: 9090}]
  - apiVersion: v1
    kind: Node
    metadata: {name: node-1, labels: {zone: a}}
    spec: {podCIDR: 10.4.0.0/24, taints: [{key: slow, effect: PreferNoSchedule}]}
    status:
      capacity: {cpu: "4", memory: 16Gi, pods: "110"}
      daemonEndpoints: {kubeletEndpoint: {Port: 10250}}
      conditions: [{type: Ready, status: "True", lastHeartbeatTime: "2026-01-01T00:00:00Z"}]
      images: [{names: ["web:1"], sizeBytes: 5000000000}]
  - apiVersion: coordination.k8s.io/v1
    kind: Lease
    metadata: {name: node-1, namespace: kube-node-lease}
    spec: {holderIdentity: node-1, leaseDurationSeconds: 40, acquireTime: "2026-01-01T00:00:00.120000Z"}
  - apiVersion: events.k8s.io/v1
    kind: Event
    metadata: {name: web.started, namespace: shop}
    eventTime: "2026-01-01T00:00:00.000001Z"
    series: {count: 2, lastObservedTime: "2026-01-01T00:01:00.000000Z"}
    regarding: {kind: Deployment, namespace: shop, name: web}
    reportingController: example.com/tester
    reportingInstance: tester-1
    action: Start
    reason: Started
    type: Normal
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: disk}
    spec: {capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], csi: {driver: disk.example.com, volumeHandle: "1"}}
  - {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: uploads, namespace: shop}, spec: *claim}
  - apiVersion: v1
    kind: LimitRange
    metadata: {name: limits, namespace: kube-public}
    spec: {limits: [{type: Container, max: {cpu: "2"}}]}
  - {apiVersion: v1, kind: ResourceQuota, metadata: {name: pods, namespace: kube-public}, spec: {hard: {pods: 1k}}}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: Role
    metadata: {name: reader, namespace: shop}
    rules: [{apiGroups: [""], resources: [pods], verbs: [get, list]}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    metadata: {name: reader, namespace: shop}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
    subjects: [{kind: ServiceAccount, name: web, namespace: shop}]
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: old, namespace: shop}
    spec:
      scaleTargetRef: {apiVersion: v1, kind: ReplicationController, name: old}
      maxReplicas: 9
      metrics: [{type: Resource, resource: {name: cpu, target: {type: AverageValue, averageValue: 500m}}}]
  - apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: other, namespace: shop}
    spec: {minAvailable: 50%, selector: *selector}
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: web, namespace: shop}
    spec:
      rules:
        - host: shop.example.com
          http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
  - {apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: web}, spec: {controller: example.com/web}}
  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: web, namespace: shop}
    spec: {podSelector: {}, ingress: [{}, {from: [{namespaceSelector: {}}], ports: [{port: 8080}]}]}
  - {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: low}, value: -10}
  - {apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: vm}, handler: vm, overhead: {podFixed: {cpu: 1m}}}
  - {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: fast}, provisioner: disk.example.com}
  - {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: disk.example.com}, spec: {attachRequired: false}}
  - {apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: {name: node-1}, spec: {drivers: []}}
  - apiVersion: resource.k8s.io/v1
    kind: DeviceClass
    metadata: {name: gpu}
    spec: {config: [{opaque: {driver: gpu.example.com, parameters: {sharing: true, slices: [1, 2.5]}}}]}
  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    metadata: {name: gpu, namespace: shop}
    spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}
  # The rules of the admission objects match no resource.
  - apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingWebhookConfiguration
    metadata: {name: unused}
    webhooks:
      - name: unused.example.com
        admissionReviewVersions: [v1]
        sideEffects: None
        clientConfig: {service: {namespace: shop, name: web}}
        rules: &rules [{operations: [CREATE], apiGroups: [unused.example.com], apiVersions: [v1], resources: [things]}]
  - apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    metadata: {name: unused}
    spec: {matchConstraints: {resourceRules: *rules}, validations: [{expression: "true"}]}
