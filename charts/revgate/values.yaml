# values.schema.json describes every value and rejects unknown names.

# -- As a dependency -------------------------------------------------------------------------------------------------
# The switch for `condition: revgate.enabled` in the parent's Chart.yaml. It has no default, which would override `tags`.
# enabled: true

# Pulls each image that names no registry from global.imageRegistry or global.image.registry. That includes sidecars and
# initContainers. The default docker.io of toolsImage and backup.s3.image counts as no registry.
# If null, the global registry is used, except in two cases in which a release keeps all its images:
#   - image.registry or image.repository names a registry, and the release does not use the global one yet.
#   - Chart 1.0 or older has installed the release. helm template and Argo CD cannot see that, so set false there.
useGlobalRegistry: null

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
  # Names, or maps with a name. All pods get these, global.imagePullSecrets and global.image.pullSecrets.
  pullSecrets: []

# Image with curl and a shell. Used by the helm test, and by the jobs for authentication, quotas, scaling, rollbacks and backups.
toolsImage:
  registry: docker.io
  repository: curlimages/curl
  tag: 8.11.1
  digest: ""
  pullPolicy: IfNotPresent

# -- Members ---------------------------------------------------------------------------------------------------------
# 1, 3 or 5. Three members tolerate one failure, five tolerate two. Change it with helm upgrade, never with kubectl scale.
replicaCount: 3

# -- Configuration of `revgate serve` --------------------------------------------------------------------------------
# All values except extraArgs become the configuration file, which each pod keeps in an annotation. A change restarts the pods.
config:
  # Used bytes of the data file from which writes that need space are refused. 0 means 2 GiB, a negative value no limit.
  quotaBackendBytes: 0
  # History to keep: a duration such as 1h (periodic), or a number of revisions (revision). "0" keeps everything.
  autoCompaction:
    mode: periodic
    retention: "0"
  # A new store deletes its oldest history before that fills the quota, the memory or the volume, even within the retention.
  # true does the same for a store that revgate 1.x or etcd has created. false changes nothing: to keep all history, set
  # compact-before-full: false in settings below.
  compactBeforeFull: null
  snapshotCount: 10000
  maxTxnOps: 128
  maxRequestBytes: 1572864
  # With 50000, the connections must also fit into the memory limit. Any other number applies even if they do not.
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

# The web console, at /console on the client port.
console:
  enabled: true
  # Removes the functions that write. This prevents mistakes; use `auth` for access control.
  readOnly: false
  # Name of this environment in the header and the browser tab, for example production.
  title: ""

# Variables of the members. The values above override ETCD_* variables, even by default. The notes and the log name each case.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
sidecars: []
# Additional Kubernetes objects. Templates in them are evaluated.
extraObjects: []

# -- Quotas -----------------------------------------------------------------------------------------------------------
# Limits for the keys with a prefix; see docs/usage.md. A job sets them after install, upgrade and rollback.
# Removing an entry does not remove its quota from the store: run `revgate quota rm PREFIX`. For example:
#   - prefix: tenants/
#     # Set at least one of these three limits.
#     keys: 100000
#     bytes: 500MiB
#     # Writes per second (100), bytes per second (1MiB), or both.
#     writeRate: [100, 1MiB]
#     # Limits each child of the prefix separately, instead of their sum.
#     eachChild: true
#     # Counts and logs violations, but refuses nothing.
#     reportOnly: false
quotas: []

# -- Authentication --------------------------------------------------------------------------------------------------
# Set auth.enabled, tls.client.clientCertAuth or auth.allowAnonymous. The chart refuses values without any of them.
auth:
  # Creates the user root and enables authentication. A new store serves no client before that.
  enabled: false
  # Lets every client that reaches the store read and change all keys. auth.enabled and clientCertAuth take precedence.
  allowAnonymous: false
  # The password of root, or a secret that contains it. If both are empty, the chart generates one, and keeps it in the secret
  # <fullname>-auth. Argo CD and helm template need existingSecret. When you change the password in your own secret, store the old
  # one in its key previous-password.
  rootPassword: ""
  existingSecret: ""
  existingSecretKey: root-password
  # Gives root the password of these values, although its current one is unknown. Set it for one upgrade.
  resetRootPassword: false
  token:
    # simple or jwt. jwt needs a secret with the keys jwt.pub and jwt.key.
    type: simple
    ttlSeconds: 300
    jwt:
      existingSecret: ""
      signMethod: RS256
  # Lets pods log in with a projected token of their service account. See docs/authentication.md.
  serviceAccounts:
    enabled: false
    # Give each store its own audience if one must not be able to use the tokens of another.
    audience: revgate
    # The URL of a public issuer, if the API server lacks the key that signs the tokens, as on EKS. Separate several names by
    # commas; kubernetes stands for the API server.
    issuer: kubernetes
    # Roles by name. Each upgrade makes them and their accounts equal to these values. A name that ends in a slash is a folder.
    #   shop: {read: [settings/], readWrite: [shop/], accounts: [shop/web]}
    roles: {}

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
  # Members always use mutual TLS with each other. By default, the chart generates a certificate that is valid for ten years.
  peer:
    # Secret with tls.crt, tls.key and ca.crt. The certificate must allow server and client authentication for
    # *.<fullname>-headless.<namespace>.svc.<clusterDomain>.
    existingSecret: ""
    certManager:
      enabled: false
      issuerRef:
        name: ""
        kind: Issuer
        group: cert-manager.io
      duration: 2160h
      renewBefore: 720h

# -- Services --------------------------------------------------------------------------------------------------------
service:
  type: ClusterIP
  port: 2379
  nodePort: null
  # If null, a value with which a service mesh forwards HTTP, WebSocket and gRPC; see docs/kubernetes.md. "" omits the field.
  appProtocol: null
  annotations: {}
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  externalTrafficPolicy: ""
headlessService:
  annotations: {}
# [IPv6] for IPv6 only, [IPv4, IPv6] for both. If empty, members listen only on IPv4.
ipFamilies: []

ingress:
  enabled: false
  className: ""
  host: ""
  # Secret with the certificate for the host.
  tlsSecret: ""
  # Time without data after which ingress-nginx ends a watch or a wait for a lock. Other controllers need their own annotations.
  idleTimeoutSeconds: 86400
  annotations: {}

# HTTPRoute of the Gateway API, version 1.2 or later.
httpRoute:
  enabled: false
  parentRefs: []
  hostnames: []
  # Time limit for a whole response, including a watch. 0s disables it.
  requestTimeout: 0s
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
# Enough for about 1 million short keys; see "Resources" in docs/kubernetes.md. A CPU limit would delay heartbeats.
resources:
  requests:
    cpu: 250m
    memory: 1Gi
  limits:
    memory: 2Gi
podAnnotations: {}
podLabels: {}
# Omits the default runAsUser, runAsGroup and fsGroup below from all pods, as OpenShift requires. Other ids than 65532 stay.
# The platform must then assign a user and an fsGroup, through which the pods read their secrets and write their volumes.
platformAssignsUser: false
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
# Used by the members and all jobs, including the backup and the restore.
serviceAccount:
  create: true
  name: ""
  annotations: {}

# A member does not respond while it waits for the other members, receives its first snapshot, or replays its log.
# The product of periodSeconds and failureThreshold limits this time.
startupProbe:
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 720
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
# A full disk does not make a member unready, so that it still gets reads, and deletes that free space.
readinessProbe:
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 3

# Must be longer than shutdownDelaySeconds and config.drainTimeoutSeconds together. For the rest of this time, a deleted pod
# keeps running while the quorum depends on it.
terminationGracePeriodSeconds: 60
# Time for which a deleted pod keeps serving, while Kubernetes removes it from the service. Needs Kubernetes 1.30.
# If null, 5 s, but at most half of the grace period that config.drainTimeoutSeconds leaves. 0 disables the delay.
shutdownDelaySeconds: null
updateStrategy:
  type: RollingUpdate
# Parallel, or OrderedReady for a single member. Kubernetes does not allow changing it after the installation.
podManagementPolicy: Parallel
minReadySeconds: 0
# Placement of the members on different nodes: preferred or required. affinity.podAntiAffinity takes precedence.
separateNodes: preferred
affinity: {}
# A constraint without a labelSelector selects the members.
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
nodeSelector: {}
tolerations: []
priorityClassName: ""

# The pods of all jobs, and of the helm test.
jobs:
  # If empty, requests of 50m and 32Mi, and limits of 1 CPU and 256Mi. Containers that read a backup get the memory limit of the
  # members, or backup.resources.
  resources: {}
  podAnnotations: {}
  podLabels: {}
  # If empty, the values of the members. The restore always runs where a member can.
  nodeSelector: {}
  tolerations: []
  affinity: {}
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
  # Additional egress rules. By default, members can only reach DNS, each other, the bucket of continuousBackup, and follow.endpoints.
  extraEgress: []

# -- Monitoring ------------------------------------------------------------------------------------------------------
metrics:
  # Serves probes, metrics and /debug on a separate port, over plain HTTP and without authentication. Probes and Prometheus
  # then need no certificate, and still work when clients use all connections. If disabled, they use the client port.
  # With auth.enabled, Prometheus then gets no metrics by prefix, so their alerts never fire.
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
    # URL of your copy of grafana/runbook.md. Each alert links to its section. If empty, each alert contains the section's text.
    runbookUrl: ""
  dashboards:
    enabled: false
    namespace: ""
    # Label by which Grafana's sidecar finds the ConfigMap.
    label: grafana_dashboard
    labelValue: "1"
    annotations: {}

# -- Backups ---------------------------------------------------------------------------------------------------------
# The leader uploads every change, so that you can restore any point in time. Each member needs up to 128 MiB more memory.
continuousBackup:
  # s3://BUCKET/PREFIX, or file:///backup/NAME with existingClaim. Give each release its own URL. If empty, nothing is uploaded.
  url: ""
  # Time for which you can go back, for example 30d. If empty, 7d.
  retention: ""
  # Public keys (age1...) for which the backup is encrypted. A restore needs the private key of one of them.
  recipients: []
  # PersistentVolumeClaim for file:// URLs, mounted at /backup. Several members need ReadWriteMany.
  existingClaim: ""
  # Cron schedule of a job that restores the backup as a trial, such as "43 4 * * *". RevgateBackupUnverified reports a failure.
  verifySchedule: ""
  # With recipients, a secret whose key `identity` contains a private key. Only that job reads it.
  verifyIdentitySecret: ""
  # Access to s3:// URLs. Credentials come from existingSecret, from a role in serviceAccount.annotations, or from metadataService.
  s3:
    # URL of the storage. If empty, Amazon S3.
    endpoint: ""
    region: ""
    # Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. All its keys become environment variables.
    existingSecret: ""
    # Asks the cloud's metadata service for credentials: EKS Pod Identity, or the role of the EC2 node.
    metadataService: false
    # Secret with ca.crt, the CA of the endpoint. If empty, the public CAs of the image.
    caSecret: ""
    # Destinations of the bucket in the network policy, such as an ipBlock. If empty, the endpoint's port on any host.
    egressTo: []

# A job saves snapshots on a schedule. It is independent of continuousBackup.
backup:
  enabled: false
  schedule: "17 3 * * *"
  # Number of backups to keep.
  keep: 7
  activeDeadlineSeconds: 3600
  # Age of the last backup at which RevgateBackupOld fires. It must exceed the interval of the schedule.
  alertAfterHours: 26
  # PersistentVolumeClaim for the backups. If empty, the chart creates one and never deletes it.
  existingClaim: ""
  size: 8Gi
  storageClass: ""
  accessModes: [ReadWriteOnce]
  resources: {}
  # If a bucket is set, backups go to S3-compatible storage instead of a volume. size then limits the temporary file on the node.
  s3:
    bucket: ""
    # Directory in the bucket. If empty, the namespace.
    prefix: ""
    # URL of the storage. If empty, Amazon S3.
    endpoint: ""
    region: ""
    # Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. All its keys become environment variables of rclone.
    existingSecret: ""
    image:
      registry: docker.io
      repository: rclone/rclone
      tag: 1.73.3
      digest: ""
      pullPolicy: IfNotPresent

# Creates the cluster from a backup. Applies only to helm install, or to the upgrade that enables the chart as a dependency.
# Both fail if a member already has a volume.
restore:
  # Set one of these: the name of a file in the bucket or the volume of `backup`, or the URL of a continuous backup.
  # The URL uses continuousBackup.s3 or continuousBackup.existingClaim.
  file: ""
  url: ""
  # With url, the time (RFC 3339, or -10m) or the revision to restore. By default, the newest state.
  at: ""
  revision: 0
  # With url, a timeline that `revgate backup list` shows. Each restore starts a new one.
  timeline: ""
  # With url, a secret whose key `identity` contains the private key of a recipient. Only the restore job reads it.
  identitySecret: ""
  # If null or 1000000000, revgate chooses a jump, so that clients never see a revision twice, and keeps the history.
  # 0 restores without a jump. With file, another number sets the size of the jump, and discards the history.
  bumpRevision: null

# -- Moving from etcd --------------------------------------------------------------------------------------------------
# The members are a live copy of an etcd until `revgate migrate finish`; see docs/moving-from-etcd.md. Only for a new release with
# empty volumes. Each volume needs additional space for one snapshot of etcd.
follow:
  # Client URLs of etcd with their ports, all http:// or all https://. If empty, the store is independent.
  endpoints: []
  # Refuses writes, leases and locks instead of forwarding them to etcd. Also refuses `revgate migrate finish`.
  readOnly: false
  # Secret with ca.crt, the CA of etcd.
  tlsSecret: ""
  # Presents tls.crt and tls.key of that secret to etcd.
  clientCertificate: false
  # Secret with the keys username and password, for a user of etcd with the role root.
  userSecret: ""
  # Destinations of etcd in the network policy, such as an ipBlock. If empty, the ports of the endpoints on any host.
  egressTo: []

tests:
  enabled: true
