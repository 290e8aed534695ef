# Every value is described in values.schema.json too, which refuses unknown names.

# -- Names and labels ------------------------------------------------------------------------------------------------
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}

image:
  registry: ""
  repository: revgate
  # The chart's appVersion, if empty. A digest wins over a tag.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# curl and a shell: for the helm test, for turning authentication on, and for removing old backups.
toolsImage:
  registry: docker.io
  repository: curlimages/curl
  tag: 8.11.1
  digest: ""
  pullPolicy: IfNotPresent

# -- Members ---------------------------------------------------------------------------------------------------------
# revgate has one voting member for now. 3 and 5 are drawn ready-made, for the day it has more, with experimental.cluster.
replicaCount: 1
experimental:
  cluster: false

# -- What `revgate serve` is told ------------------------------------------------------------------------------------
# All but extraArgs becomes its configuration file, in a ConfigMap. A change of it rolls the pod.
config:
  # Bytes of the data file in use at which writes that grow it are refused; 0 means 2 GiB, below 0 no limit.
  quotaBackendBytes: 0
  # How much history is kept: a duration such as 1h with periodic, a number of revisions with revision; "0" keeps all.
  autoCompaction:
    mode: periodic
    retention: "0"
  snapshotCount: 10000
  maxTxnOps: 128
  maxRequestBytes: 1572864
  maxConnections: 50000
  # Longest time a stopping member waits for its clients. terminationGracePeriodSeconds has to be longer.
  drainTimeoutSeconds: 10
  logLevel: info
  logFormat: json
  # Any other option of `revgate serve`, by its name, such as
  #   cors: https://console.example
  #   compaction-reads-wait: 1m
  settings: {}
  # The same as flags, which win over the file, such as --cors=https://console.example
  extraArgs: []

extraEnv: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
sidecars: []
# Further objects of any kind, drawn as templates.
extraObjects: []

# -- Authentication --------------------------------------------------------------------------------------------------
auth:
  # Makes the user root with the password below, and turns authentication on, by a job after install and upgrade.
  enabled: false
  # One of the two: a password, or a secret that has it.
  rootPassword: ""
  existingSecret: ""
  existingSecretKey: root-password
  token:
    # simple, or jwt with a secret that has the keys jwt.pub and jwt.key.
    type: simple
    ttlSeconds: 300
    jwt:
      existingSecret: ""
      signMethod: RS256

# -- TLS -------------------------------------------------------------------------------------------------------------
tls:
  client:
    enabled: false
    # One of the two: a secret with tls.crt, tls.key and ca.crt, or cert-manager makes it.
    existingSecret: ""
    certManager:
      enabled: false
      issuerRef:
        name: ""
        kind: Issuer
        group: cert-manager.io
      duration: 2160h
      renewBefore: 720h
      # Further names and addresses the certificate is good for.
      extraDnsNames: []
      extraIpAddresses: []
    minVersion: TLS1.2
    # Clients must have a certificate of ca.crt's authorities.
    clientCertAuth: false
    # With clientCertAuth: a secret with tls.crt and tls.key that this chart's own jobs show. cert-manager makes it, if it
    # makes the other.
    jobsSecret: ""

# -- Services --------------------------------------------------------------------------------------------------------
service:
  type: ClusterIP
  port: 2379
  nodePort: null
  annotations: {}
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  externalTrafficPolicy: ""
headlessService:
  annotations: {}

# -- Storage ---------------------------------------------------------------------------------------------------------
persistence:
  enabled: true
  size: 8Gi
  storageClass: ""
  accessModes: [ReadWriteOnce]
  annotations: {}
  # What becomes of the volumes when the StatefulSet goes, or gets smaller: Retain or Delete.
  retentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain

# -- The pods --------------------------------------------------------------------------------------------------------
resources: {}
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
serviceAccount:
  create: true
  name: ""
  annotations: {}

# A member that replays its log answers once that is done: this is how long it may take.
startupProbe:
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 120
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
# A full disk does not make a member unready here: reads, and the deletes that make room, must still reach it.
readinessProbe:
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 3

terminationGracePeriodSeconds: 60
updateStrategy:
  type: RollingUpdate
podManagementPolicy: Parallel
minReadySeconds: 0
# With more than one member and nothing here, members keep to nodes of their own where they can.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""

pdb:
  enabled: true
  # One at a time, with one member and with five. A drain of the node may stop a lone member.
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow

networkPolicy:
  enabled: true
  # Whether every pod may connect to the client port. Otherwise those with the label <fullname>-client: "true".
  allowExternal: true
  extraIngress: []
  # Members need names looked up, and each other. Anything else goes here.
  extraEgress: []

# -- Monitoring ------------------------------------------------------------------------------------------------------
metrics:
  # Probes, metrics and /debug on a port of their own, by plain HTTP and for whoever reaches it: probes and Prometheus need
  # no certificate then, and get through when clients have taken all connections. Without it they ask on the client port.
  ownPort:
    enabled: true
    port: 2381
  serviceMonitor:
    enabled: false
    namespace: ""
    interval: 30s
    scrapeTimeout: 10s
    labels: {}
    # What is asked with, instead of what follows from tls.client.
    tlsConfig: {}
    relabelings: []
    metricRelabelings: []
  prometheusRule:
    enabled: false
    namespace: ""
    labels: {}
    # Alerts that are left out, by name.
    disabled: []
    # Where the runbook can be read; each alert's section is added behind a #.
    runbookUrl: grafana/runbook.md
  dashboards:
    enabled: false
    namespace: ""
    # By this label Grafana's sidecar finds the ConfigMap.
    label: grafana_dashboard
    labelValue: "1"
    annotations: {}

# -- Backups ---------------------------------------------------------------------------------------------------------
backup:
  enabled: false
  schedule: "17 3 * * *"
  # How many are kept.
  keep: 7
  activeDeadlineSeconds: 3600
  # A claim to keep them in; one is made, and never deleted, if it is empty.
  existingClaim: ""
  size: 8Gi
  storageClass: ""
  accessModes: [ReadWriteOnce]
  resources: {}

tests:
  enabled: true
