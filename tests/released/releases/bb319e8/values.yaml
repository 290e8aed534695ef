# values.schema.json describes every value and rejects unknown names.

# -- Names and labels ------------------------------------------------------------------------------------------------
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}

image:
  registry: ""
  repository: revgate
  # If empty, the chart's appVersion. The digest takes precedence over the tag.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Image with curl and a shell. Used by the helm test, by the job that enables authentication, and to delete old backups.
toolsImage:
  registry: docker.io
  repository: curlimages/curl
  tag: 8.11.1
  digest: ""
  pullPolicy: IfNotPresent

# -- Members ---------------------------------------------------------------------------------------------------------
# The chart currently supports one voting member. With experimental.cluster, the chart also renders a future cluster with 3 or
# 5 members. Do not install it.
replicaCount: 1
experimental:
  cluster: false

# -- Configuration of `revgate serve` --------------------------------------------------------------------------------
# All values except extraArgs become the configuration file, which is stored in a ConfigMap. A change restarts the pod.
config:
  # Used bytes of the data file from which writes that need space are refused. 0 means 2 GiB, a negative value no limit.
  quotaBackendBytes: 0
  # History to keep: a duration such as 1h (periodic), or a number of revisions (revision). "0" keeps everything.
  autoCompaction:
    mode: periodic
    retention: "0"
  snapshotCount: 10000
  maxTxnOps: 128
  maxRequestBytes: 1572864
  maxConnections: 50000
  # Maximum time that a stopping member waits for its clients. terminationGracePeriodSeconds must be longer.
  drainTimeoutSeconds: 10
  logLevel: info
  logFormat: json
  # Other options of `revgate serve` by name, for example:
  #   cors: https://console.example
  #   compaction-reads-wait: 1m
  settings: {}
  # Command-line flags, which take precedence over the file, for example --cors=https://console.example
  extraArgs: []

extraEnv: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
sidecars: []
# Additional Kubernetes objects. Templates in them are evaluated.
extraObjects: []

# -- Authentication --------------------------------------------------------------------------------------------------
auth:
  # Creates the user root with the password below and enables authentication. A job does this after install and upgrade.
  enabled: false
  # Set one of these: a password, or a secret that contains it.
  rootPassword: ""
  existingSecret: ""
  existingSecretKey: root-password
  token:
    # simple or jwt. jwt needs a secret with the keys jwt.pub and jwt.key.
    type: simple
    ttlSeconds: 300
    jwt:
      existingSecret: ""
      signMethod: RS256

# -- TLS -------------------------------------------------------------------------------------------------------------
tls:
  client:
    enabled: false
    # Set one of these: a secret with tls.crt, tls.key and ca.crt, or certManager to let cert-manager create it.
    existingSecret: ""
    certManager:
      enabled: false
      issuerRef:
        name: ""
        kind: Issuer
        group: cert-manager.io
      duration: 2160h
      renewBefore: 720h
      # Additional DNS names and IP addresses in the certificate.
      extraDnsNames: []
      extraIpAddresses: []
    minVersion: TLS1.2
    # Requires a client certificate that is signed by a CA in ca.crt.
    clientCertAuth: false
    # Secret with tls.crt and tls.key, the client certificate of the chart's jobs. Needed with clientCertAuth, unless
    # certManager is enabled, which creates it.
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
  # Retain or Delete the volumes when the StatefulSet is deleted or scaled down.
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

# A member does not respond while it replays its log. The product of periodSeconds and failureThreshold limits this time.
startupProbe:
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 120
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
# A full disk does not make a member unready, so that it still gets reads, and deletes that free space.
readinessProbe:
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 3

terminationGracePeriodSeconds: 60
updateStrategy:
  type: RollingUpdate
podManagementPolicy: Parallel
minReadySeconds: 0
# If empty and there are several members, the scheduler prefers to place them on different nodes.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""

pdb:
  enabled: true
  # One member at a time, for any number of members. Draining a node can therefore stop a single member.
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow

networkPolicy:
  enabled: true
  # Allows all pods to connect to the client port. If false, only pods with the label <fullname>-client: "true" can connect.
  allowExternal: true
  extraIngress: []
  # Additional egress rules. By default, members can only reach DNS and each other.
  extraEgress: []

# -- Monitoring ------------------------------------------------------------------------------------------------------
metrics:
  # Serves probes, metrics and /debug on a separate port, over plain HTTP and without authentication. Probes and Prometheus
  # then need no certificate, and still work when clients use all connections. If disabled, they use the client port.
  ownPort:
    enabled: true
    port: 2381
  serviceMonitor:
    enabled: false
    namespace: ""
    interval: 30s
    scrapeTimeout: 10s
    labels: {}
    # TLS settings for Prometheus. If empty, they are derived from tls.client.
    tlsConfig: {}
    relabelings: []
    metricRelabelings: []
  prometheusRule:
    enabled: false
    namespace: ""
    labels: {}
    # Names of alerts to omit.
    disabled: []
    # URL of the runbook. Each alert links to its section.
    runbookUrl: grafana/runbook.md
  dashboards:
    enabled: false
    namespace: ""
    # Label by which Grafana's sidecar finds the ConfigMap.
    label: grafana_dashboard
    labelValue: "1"
    annotations: {}

# -- Backups ---------------------------------------------------------------------------------------------------------
backup:
  enabled: false
  schedule: "17 3 * * *"
  # Number of backups to keep.
  keep: 7
  activeDeadlineSeconds: 3600
  # PersistentVolumeClaim for the backups. If empty, the chart creates one and never deletes it.
  existingClaim: ""
  size: 8Gi
  storageClass: ""
  accessModes: [ReadWriteOnce]
  resources: {}

tests:
  enabled: true
