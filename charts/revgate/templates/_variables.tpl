{{/* The chart's value for each setting of revgate that has one, as YAML. */}}
{{- define "revgate.valuesOfSettings" -}}
quota-backend-bytes: config.quotaBackendBytes
auto-compaction-mode: config.autoCompaction.mode
auto-compaction-retention: config.autoCompaction.retention
compact-before-full: config.compactBeforeFull
snapshot-count: config.snapshotCount
max-txn-ops: config.maxTxnOps
max-request-bytes: config.maxRequestBytes
max-connections: config.maxConnections
drain-timeout: config.drainTimeoutSeconds
log-level: config.logLevel
log-format: config.logFormat
console: console.enabled or console.readOnly
console-title: console.title
config-file: config.settings
quorum-wait: config.settings.quorum-wait
initial-cluster: replicaCount
listen-metrics-urls: metrics.ownPort
allow-anonymous: auth.allowAnonymous
auth-token: auth.token
auth-token-ttl: auth.token.ttlSeconds
root-password-file: auth.existingSecret
oidc-issuer: auth.serviceAccounts.issuer
oidc-audience: auth.serviceAccounts.audience
cert-file: tls.client.existingSecret
key-file: tls.client.existingSecret
trusted-ca-file: tls.client.existingSecret
client-cert-auth: tls.client.clientCertAuth
tls-min-version: tls.client.minVersion
peer-cert-file: tls.peer.existingSecret
peer-key-file: tls.peer.existingSecret
peer-trusted-ca-file: tls.peer.existingSecret
backup-url: continuousBackup.url
backup-retention: continuousBackup.retention
backup-recipient: continuousBackup.recipients
backup-metadata-service: continuousBackup.s3.metadataService
follow: follow.endpoints
follow-read-only: follow.readOnly
follow-cacert: follow.tlsSecret
follow-cert: follow.tlsSecret
follow-key: follow.tlsSecret
follow-user: follow.userSecret
follow-password: follow.userSecret
{{- end -}}

{{/* The current name of the setting in a flag, a variable, or a key of the configuration file. */}}
{{- define "revgate.settingName" -}}
{{- $name := regexReplaceAll "^(--|ETCD_|REVGATE_)|=(?s:.*)" . "" | lower | replace "_" "-" | trimPrefix "experimental-" -}}
{{- ternary "log-outputs" $name (eq $name "log-output") -}}
{{- end -}}

{{/* Names of the variables that the operator gives the members, as a JSON list. revgate treats an empty one as unset. */}}
{{- define "revgate.givenVariables" -}}
{{- $names := list -}}
{{- range .Values.extraEnv -}}
{{- if or .value .valueFrom }}{{ $names = append $names (toString .name) }}{{ end -}}
{{- end -}}
{{- $backup := include "revgate.continuous" . | fromYaml -}}
{{- if and $backup.s3.existingSecret (hasPrefix "s3://" $backup.url) -}}
{{- $secret := lookup "v1" "Secret" .Release.Namespace $backup.s3.existingSecret -}}
{{- $names = concat $names (keys ($secret.data | default dict) | sortAlpha) -}}
{{- end -}}
{{- uniq $names | toJson -}}
{{- end -}}

{{/*
One line for each of these variables that has no effect, with the remedy. revgate prefers a flag to a REVGATE_* variable, that
to the configuration file, and the file to an ETCD_* variable.
*/}}
{{- define "revgate.overriddenVariables" -}}
{{- $given := include "revgate.givenVariables" . | fromJsonArray -}}
{{- if $given -}}
{{- $container := first (include "revgate.memberPod" . | fromYaml).spec.containers -}}
{{- $values := include "revgate.valuesOfSettings" . | fromYaml -}}
{{- $prefix := include "revgate.valuesPrefix" . -}}
{{- /* Each source of the pod, in rising precedence, with the remedy if the operator has set it directly. */ -}}
{{- $sources := list -}}
{{- range $name, $_ := include "revgate.configFile" . | fromYaml -}}
{{- $remedy := ternary (printf "set %sconfig.settings.%s" $prefix $name) "" (hasKey $.Values.config.settings $name) -}}
{{- $sources = append $sources (dict "text" $name "remedy" $remedy) -}}
{{- end -}}
{{- range $container.env -}}
{{- if and (hasPrefix "REVGATE_" (toString .name)) (or .value .valueFrom) -}}
{{- $sources = append $sources (dict "text" .name "remedy" (ternary (print "set " .name) "" (has .name $given))) -}}
{{- end -}}
{{- end -}}
{{- range $container.args -}}
{{- $remedy := ternary (printf "change the flag in %sconfig.extraArgs" $prefix) "" (has . ($.Values.config.extraArgs | default list)) -}}
{{- $sources = append $sources (dict "text" . "remedy" $remedy) -}}
{{- end -}}
{{- $winners := dict -}}
{{- range $sources }}{{ $_ := set $winners (include "revgate.settingName" .text) . }}{{ end -}}
{{- range $variable := $given -}}
{{- $setting := include "revgate.settingName" $variable -}}
{{- $winner := get $winners $setting -}}
{{- if and $winner (regexMatch "^(ETCD|REVGATE)_[A-Z0-9_]+$" $variable) -}}
{{- if or (hasPrefix "ETCD_" $variable) (hasPrefix "--" $winner.text) -}}
{{- $remedy := ternary (print "set " $prefix (get $values $setting)) "remove it, because the chart must set this itself" (hasKey $values $setting) }}
  {{ $variable }}: {{ $winner.remedy | default $remedy }}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
