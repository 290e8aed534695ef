{{/* .Chart.Name is the alias of a dependency. A label allows its capitals and underscores, but only between letters or digits. */}}
{{- define "revgate.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 52 | trimAll "-_" -}}
{{- end -}}

{{/* Limited to 44 characters, so that names with a suffix stay within 63. */}}
{{- define "revgate.fullname" -}}
{{- $name := include "revgate.name" . | lower | replace "_" "-" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 44 | trimSuffix "-" -}}
{{- else if contains $name .Release.Name -}}
{{- .Release.Name | trunc 44 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 44 | trimAll "-" -}}
{{- end -}}
{{- end -}}

{{- define "revgate.selectorLabels" -}}
app.kubernetes.io/name: {{ include "revgate.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "revgate.memberLabels" -}}
{{ include "revgate.selectorLabels" . }}
app.kubernetes.io/component: member
{{- end -}}

{{- define "revgate.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}
{{ include "revgate.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: revgate
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Metadata of an object. Parameters: root, name; optional: component, namespace, labels, annotations. */}}
{{- define "revgate.metadata" -}}
{{- $annotations := merge (dict) (.annotations | default dict) .root.Values.commonAnnotations -}}
name: {{ .name }}
namespace: {{ .namespace | default .root.Release.Namespace }}
labels:
  {{- include "revgate.labels" .root | nindent 2 }}
  {{- with .component }}
  app.kubernetes.io/component: {{ . }}
  {{- end }}
  {{- with .labels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with $annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Security context of all pods. A parent chart cannot rely on null to remove the default ids, so a value does that. */}}
{{- define "revgate.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext -}}
{{- if .Values.platformAssignsUser -}}
{{- range list "runAsUser" "runAsGroup" "fsGroup" -}}
{{- if eq (get ($context | default dict) . | int64) 65532 }}{{ $context = omit $context . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- toYaml $context -}}
{{- end -}}

{{- define "revgate.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "revgate.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{/* Service account of all pods. Parameters: root, annotations (in addition to those in the values). */}}
{{- define "revgate.serviceAccount" -}}
{{- $annotations := merge (dict) .annotations .root.Values.serviceAccount.annotations -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "revgate.metadata" (dict "root" .root "name" (include "revgate.serviceAccountName" .root) "annotations" $annotations) | nindent 2 }}
automountServiceAccountToken: false
{{- end -}}

{{- define "revgate.headlessName" -}}{{ include "revgate.fullname" . }}-headless{{- end -}}

{{- define "revgate.scheme" -}}{{ ternary "https" "http" .Values.tls.client.enabled }}{{- end -}}

{{/*
appProtocol for which a service mesh forwards the bytes unchanged. The client port serves HTTP/1.1 and HTTP/2, so "http" would
break gRPC, and "grpc" would break WebSocket.
*/}}
{{- define "revgate.opaqueAppProtocol" -}}{{ ternary "https" "tcp" .Values.tls.client.enabled }}{{- end -}}

{{/* appProtocol of the client service, or nothing. Gateways can refuse a backend with "tcp". Without a value, a mesh detects the protocol. */}}
{{- define "revgate.serviceAppProtocol" -}}
{{- if kindIs "string" .Values.service.appProtocol -}}
{{- .Values.service.appProtocol -}}
{{- else if or .Values.tls.client.enabled (not (or .Values.ingress.enabled .Values.httpRoute.enabled)) -}}
{{- include "revgate.opaqueAppProtocol" . -}}
{{- end -}}
{{- end -}}

{{/* Not empty if a preStop hook can sleep. An exec hook cannot, because the image has no such program. */}}
{{- define "revgate.canDelayShutdown" -}}
{{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}true{{ end -}}
{{- end -}}

{{/* Seconds between the deletion of a pod and SIGTERM. They count towards the grace period, so the default adapts to a short one. */}}
{{- define "revgate.shutdownDelaySeconds" -}}
{{- if not (kindIs "invalid" .Values.shutdownDelaySeconds) -}}
{{- int .Values.shutdownDelaySeconds -}}
{{- else if include "revgate.canDelayShutdown" . -}}
{{- min 5 (div (sub .Values.terminationGracePeriodSeconds .Values.config.drainTimeoutSeconds) 2) -}}
{{- else -}}
0
{{- end -}}
{{- end -}}

{{/* Parent domain of the members' DNS names. */}}
{{- define "revgate.headlessDomain" -}}
{{- printf "%s.%s.svc.%s" (include "revgate.headlessName" .) .Release.Namespace .Values.clusterDomain -}}
{{- end -}}

{{- define "revgate.serviceHost" -}}
{{- printf "%s.%s.svc.%s" (include "revgate.fullname" .) .Release.Namespace .Values.clusterDomain -}}
{{- end -}}

{{- define "revgate.endpoint" -}}
{{- printf "%s://%s:%d" (include "revgate.scheme" .) (include "revgate.serviceHost" .) (int .Values.service.port) -}}
{{- end -}}

{{- define "revgate.tlsSecretName" -}}
{{- .Values.tls.client.existingSecret | default (printf "%s-tls" (include "revgate.fullname" .)) -}}
{{- end -}}

{{- define "revgate.jobsSecretName" -}}
{{- with .Values.tls.client -}}
{{- if .jobsSecret -}}
{{- .jobsSecret -}}
{{- else if .certManager.enabled -}}
{{- include "revgate.fullname" $ }}-jobs-tls
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Options of revgate that have their own chart value. */}}
{{- define "revgate.configOwn" -}}
{{- with .Values.config -}}
quota-backend-bytes: {{ .quotaBackendBytes | int64 }}
auto-compaction-mode: {{ .autoCompaction.mode }}
auto-compaction-retention: {{ .autoCompaction.retention | quote }}
{{- if .compactBeforeFull }}{{/* false was the default of earlier charts, so it shows no choice. */}}
compact-before-full: true
{{- end }}
snapshot-count: {{ .snapshotCount | int64 }}
max-txn-ops: {{ .maxTxnOps | int64 }}
max-request-bytes: {{ .maxRequestBytes | int64 }}
{{- if ne (int64 .maxConnections) 50000 }}{{/* As an option, the default would not shrink with the memory limit. */}}
max-connections: {{ .maxConnections | int64 }}
{{- end }}
drain-timeout: {{ .drainTimeoutSeconds | int64 }}s
log-level: {{ .logLevel }}
log-format: {{ .logFormat }}
{{- end }}
{{- with .Values.console }}
console: {{ .enabled | ternary (.readOnly | ternary "readonly" "on") "off" | quote }}
console-title: {{ .title | quote }}
{{- end -}}
{{- end -}}

{{/* The complete configuration file. Helm reads numbers as floats, so they are converted to integers. */}}
{{- define "revgate.configFile" -}}
{{- include "revgate.configOwn" . }}
{{- include "revgate.continuousConfig" . }}
{{- include "revgate.followConfig" . }}
{{- range $name, $value := .Values.config.settings }}
{{ $name }}: {{ if kindIs "float64" $value }}{{ $value | int64 }}{{ else }}{{ $value | toJson }}{{ end }}
{{- end }}
{{- end -}}

{{- define "revgate.authSecretName" -}}
{{- .Values.auth.existingSecret | default (printf "%s-auth" (include "revgate.fullname" .)) -}}
{{- end -}}

{{/* Action of a probe. Parameters: root, path. The kubelet has no client certificate; if the port needs one, it only connects. */}}
{{- define "revgate.probeAction" -}}
{{- if .root.Values.metrics.ownPort.enabled -}}
httpGet:
  path: {{ .path }}
  port: metrics
{{- else if .root.Values.tls.client.clientCertAuth -}}
tcpSocket:
  port: client
{{- else -}}
httpGet:
  path: {{ .path }}
  port: client
  scheme: {{ include "revgate.scheme" .root | upper }}
{{- end -}}
{{- end -}}

{{/* Volumes with the CA and the client certificate of the chart's jobs. They are mounted below /etc/revgate. */}}
{{- define "revgate.jobVolumes" -}}
{{- if .Values.tls.client.enabled }}
- name: ca
  secret:
    secretName: {{ include "revgate.tlsSecretName" . }}
    defaultMode: 0440
    items:
      - key: ca.crt
        path: ca.crt
{{- if .Values.tls.client.clientCertAuth }}
- name: jobs-tls
  secret:
    secretName: {{ include "revgate.jobsSecretName" . }}
    defaultMode: 0440
{{- end }}
{{- end }}
{{- end -}}

{{- define "revgate.jobMounts" -}}
{{- if .Values.tls.client.enabled }}
- name: ca
  mountPath: /etc/revgate/ca
  readOnly: true
{{- if .Values.tls.client.clientCertAuth }}
- name: jobs-tls
  mountPath: /etc/revgate/jobs-tls
  readOnly: true
{{- end }}
{{- end }}
{{- end -}}

{{/* Environment of jobs that use curl. */}}
{{- define "revgate.curlEnv" -}}
- name: ENDPOINT
  value: {{ include "revgate.endpoint" . }}
- name: TLS_FLAGS
  value: {{ if .Values.tls.client.enabled -}}
    "--cacert /etc/revgate/ca/ca.crt
    {{- if .Values.tls.client.clientCertAuth }} --cert /etc/revgate/jobs-tls/tls.crt --key /etc/revgate/jobs-tls/tls.key{{ end }}"
  {{- else }}""{{ end }}
{{- if .Values.auth.enabled }}
{{ include "revgate.rootPasswordEnv" . }}
{{- end }}
{{- end -}}

{{- define "revgate.rootPasswordEnv" -}}
- name: ROOT_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "revgate.authSecretName" . }}
      key: {{ .Values.auth.existingSecretKey }}
{{- end -}}

{{/* Start of scripts that use curl. */}}
{{- define "revgate.curlScript" -}}
set -eu
call() {
    # TLS_FLAGS is not quoted, because it contains several arguments.
    curl -sS --fail-with-body --max-time 30 $TLS_FLAGS "$@"
}
{{- if .Values.auth.enabled }}
json_text() { printf '"%s"' "$(printf '%s' "$1" | tr -d '\r' | sed 's/[\\"]/\\&/g')"; }
root() { printf '{"name":"root","password":%s}' "$(json_text "${1:-$ROOT_PASSWORD}")"; }
# Prints a token of root. The optional argument replaces ROOT_PASSWORD.
log_in() {
    answer=$(root "$@" | call "$ENDPOINT/v3/auth/authenticate" -d @-) || return 1
    printf '%s' "$answer" | sed 's/.*"token":"\([^"]*\)".*/\1/'
}
{{- end }}
{{- end -}}

{{/* Label of pods that the network policy allows to connect. */}}
{{- define "revgate.clientLabel" -}}
{{ include "revgate.fullname" . }}-client: "true"
{{- end -}}

{{/* Credentials of jobs that run revgate as a client. */}}
{{- define "revgate.credentialsEnv" -}}
{{- if .Values.auth.enabled }}
- name: REVGATE_USER
  value: root
- name: REVGATE_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "revgate.authSecretName" . }}
      key: {{ .Values.auth.existingSecretKey }}
{{- end }}
{{- if .Values.tls.client.enabled }}
- name: REVGATE_CACERT
  value: /etc/revgate/ca/ca.crt
{{- if .Values.tls.client.clientCertAuth }}
- name: REVGATE_CERT
  value: /etc/revgate/jobs-tls/tls.crt
- name: REVGATE_KEY
  value: /etc/revgate/jobs-tls/tls.key
{{- end }}
{{- end }}
{{- end -}}

{{/* Peer URL of a member. Parameters: root, name. */}}
{{- define "revgate.peerUrl" -}}
https://{{ .name }}.{{ include "revgate.headlessDomain" .root }}:2380
{{- end -}}

{{- define "revgate.peerSecretName" -}}
{{- .Values.tls.peer.existingSecret | default (printf "%s-peer" (include "revgate.fullname" .)) -}}
{{- end -}}

{{/* [::] also accepts IPv4, but is not the default, because it fails on a kernel without IPv6. */}}
{{- define "revgate.listenAddress" -}}
{{- ternary "[::]" "0.0.0.0" (has "IPv6" .Values.ipFamilies) -}}
{{- end -}}

{{- define "revgate.ipFamilies" -}}
{{- with .Values.ipFamilies -}}
ipFamilies: {{ toJson . }}
ipFamilyPolicy: {{ ternary "SingleStack" "RequireDualStack" (eq (len .) 1) }}
{{- end -}}
{{- end -}}

{{/* Specification of a PersistentVolumeClaim. Parameters: accessModes, storageClass, size. */}}
{{- define "revgate.claimSpec" -}}
accessModes:
  {{- toYaml .accessModes | nindent 2 }}
{{- with .storageClass }}
storageClassName: {{ . | quote }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end -}}

{{/* Volume for backups. With S3, it holds only the file that is being transferred. */}}
{{- define "revgate.backupVolume" -}}
- name: backup
  {{- if .Values.backup.s3.bucket }}
  emptyDir:
    sizeLimit: {{ .Values.backup.size }}
  {{- else }}
  persistentVolumeClaim:
    claimName: {{ .Values.backup.existingClaim | default (printf "%s-backup" (include "revgate.fullname" .)) }}
  {{- end }}
{{- end -}}

{{/* Container with rclone, without a name and arguments. REMOTE is the directory of the backups in the bucket. */}}
{{- define "revgate.rcloneContainer" -}}
{{- with .Values.backup.s3 -}}
image: {{ include "revgate.rcloneImage" $ }}
imagePullPolicy: {{ .image.pullPolicy }}
env:
  - name: REMOTE
    value: {{ printf ":s3:%s/%s" .bucket (.prefix | default $.Release.Namespace) | clean | quote }}
  - name: RCLONE_CONFIG
    value: /dev/null
  - name: RCLONE_S3_PROVIDER
    value: {{ ternary "AWS" "Other" (empty .endpoint) }}
  - name: RCLONE_S3_ENDPOINT
    value: {{ .endpoint | quote }}
  - name: RCLONE_S3_REGION
    value: {{ .region | quote }}
  - name: RCLONE_S3_ENV_AUTH
    value: "true"
  # Otherwise, rclone needs the permission to create the bucket.
  - name: RCLONE_S3_NO_CHECK_BUCKET
    value: "true"
{{- with .existingSecret }}
envFrom:
  - secretRef:
      name: {{ . }}
{{- end }}
{{- end }}
securityContext:
  {{- toYaml .Values.containerSecurityContext | nindent 2 }}
{{ include "revgate.backupResources" . }}
volumeMounts:
  - name: backup
    mountPath: /backup
{{- end -}}
