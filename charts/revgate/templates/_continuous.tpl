{{/* The values of continuousBackup with all defaults, as YAML. Reused values can lack the section, or parts of it. */}}
{{- define "revgate.continuous" -}}
{{- $s3 := dict "endpoint" "" "region" "" "existingSecret" "" "metadataService" false "caSecret" "" "egressTo" list -}}
{{- $defaults := dict "url" "" "retention" "" "recipients" list "existingClaim" "" "s3" $s3 -}}
{{- mergeOverwrite $defaults (deepCopy (.Values.continuousBackup | default dict)) | toYaml -}}
{{- end -}}

{{/* Options of `revgate serve`. Empty without a URL, so that the configuration of other releases does not change. */}}
{{- define "revgate.continuousConfig" -}}
{{- $backup := include "revgate.continuous" . | fromYaml -}}
{{- if $backup.url }}
backup-url: {{ $backup.url | quote }}
{{- with $backup.retention }}
backup-retention: {{ . | quote }}
{{- end }}
{{- with $backup.recipients }}
backup-recipient: {{ join "," . | quote }}
{{- end }}
{{- if and $backup.s3.metadataService (hasPrefix "s3://" $backup.url) }}
backup-metadata-service: true
{{- end }}
{{- end -}}
{{- end -}}

{{/*
Settings with which a container reaches a backup, as YAML with the lists env, envFrom, volumeMounts and volumes.
Parameters: root, url; optional: readOnly.
*/}}
{{- define "revgate.continuousAccess" -}}
{{- $backup := include "revgate.continuous" .root | fromYaml -}}
{{- if hasPrefix "file://" .url }}
volumeMounts:
  - name: continuous-backup
    mountPath: /backup
    readOnly: {{ .readOnly | default false }}
volumes:
  - name: continuous-backup
    persistentVolumeClaim:
      claimName: {{ $backup.existingClaim | quote }}
{{- else if .url }}
{{- with $backup.s3 }}
env:
  {{- with .endpoint }}
  - name: AWS_ENDPOINT_URL
    value: {{ . | quote }}
  {{- end }}
  {{- with .region }}
  - name: AWS_REGION
    value: {{ . | quote }}
  {{- end }}
  {{- if .caSecret }}
  - name: AWS_CA_BUNDLE
    value: /etc/revgate/bucket-ca/ca.crt
  {{- end }}
{{- with .existingSecret }}
envFrom:
  - secretRef:
      name: {{ . | quote }}
{{- end }}
{{- with .caSecret }}
volumeMounts:
  - name: bucket-ca
    mountPath: /etc/revgate/bucket-ca
    readOnly: true
volumes:
  - name: bucket-ca
    secret:
      secretName: {{ . | quote }}
      defaultMode: 0440
      items:
        - key: ca.crt
          path: ca.crt
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Egress rules of the members for the bucket and for the source of its credentials. */}}
{{- define "revgate.continuousEgress" -}}
{{- $backup := include "revgate.continuous" . | fromYaml -}}
{{- if hasPrefix "s3://" $backup.url -}}
{{- with $backup.s3 -}}
{{- $endpoint := urlParse .endpoint -}}
{{- $port := regexFind ":[0-9]+$" $endpoint.host | trimPrefix ":" | default (ternary "80" "443" (eq $endpoint.scheme "http")) -}}
- ports:
    - port: {{ atoi $port }}
    {{- /* A web identity gets its credentials from a token service, over HTTPS. */}}
    {{- if not (or .existingSecret .metadataService (eq $port "443")) }}
    - port: 443
    {{- end }}
  {{- with .egressTo }}
  to:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- if .metadataService }}
# The metadata service of EC2, and the agent of EKS Pod Identity.
- ports:
    - port: 80
  to:
    {{- range list "169.254.169.254/32" "fd00:ec2::254/128" "169.254.170.23/32" "fd00:ec2::23/128" }}
    - ipBlock:
        cidr: {{ . }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Checks the values of the continuous backup, and of a restore from it. */}}
{{- define "revgate.validateContinuous" -}}
{{- $backup := include "revgate.continuous" . | fromYaml -}}
{{- $s3 := $backup.s3 -}}
{{- $restore := .Values.restore -}}
{{- $source := $restore.url | default "" -}}
{{- /* An upgrade keeps the values of the restore, but does not repeat it. */ -}}
{{- $restored := and $source (include "revgate.isNew" .) $source -}}
{{- range $name := list "backup-url" "backup-retention" "backup-recipient" "backup-metadata-service" -}}
{{- if hasKey $.Values.config.settings $name -}}
{{- fail (printf "config.settings has %s, which has a separate value in continuousBackup. Set that value instead." $name) -}}
{{- end -}}
{{- end -}}
{{- range $name := list "retention" "recipients" -}}
{{- if and (get $backup $name) (not $backup.url) -}}
{{- fail (printf "continuousBackup.%s is set, but continuousBackup.url is empty: there would be no continuous backup. Set the URL, or remove the value." $name) -}}
{{- end -}}
{{- end -}}
{{- if not (or (hasPrefix "s3://" $backup.url) (hasPrefix "s3://" $source)) -}}
{{- range $name, $value := $s3 -}}
{{- if $value -}}
{{- fail (printf "continuousBackup.s3.%s is set, but neither continuousBackup.url nor restore.url begins with s3://. Set such a URL, or remove the value." $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if and $backup.existingClaim (not (or (hasPrefix "file://" $backup.url) (hasPrefix "file://" $source))) -}}
{{- fail "continuousBackup.existingClaim is set, but neither continuousBackup.url nor restore.url begins with file://. Set such a URL, or remove the value." -}}
{{- end -}}
{{- /* The chart cannot see the annotations of a service account that it does not create. */ -}}
{{- $hasCredentials := or $s3.existingSecret $s3.metadataService .Values.serviceAccount.annotations (not .Values.serviceAccount.create) -}}
{{- $hasVariables := false -}}
{{- range .Values.extraEnv -}}
{{- if has .name (list "AWS_ACCESS_KEY_ID" "AWS_SHARED_CREDENTIALS_FILE" "AWS_WEB_IDENTITY_TOKEN_FILE") }}{{ $hasVariables = true }}{{ end -}}
{{- end -}}
{{- range $name, $url := dict "continuousBackup.url" $backup.url "restore.url" $restored -}}
{{- if hasPrefix "file://" $url -}}
{{- if not (regexMatch "^file:///backup/[^/.]" $url) -}}
{{- fail (printf "%s is %s, but the chart mounts continuousBackup.existingClaim at /backup. Use file:///backup/NAME." $name $url) -}}
{{- end -}}
{{- if not $backup.existingClaim -}}
{{- fail (printf "%s begins with file://, which needs a volume in continuousBackup.existingClaim." $name) -}}
{{- end -}}
{{- /* Only members get extraEnv. */ -}}
{{- else if and $url (not $hasCredentials) (not (and $hasVariables (eq $name "continuousBackup.url"))) -}}
{{- fail (printf "%s needs credentials: set continuousBackup.s3.existingSecret, a role in serviceAccount.annotations, or continuousBackup.s3.metadataService." $name) -}}
{{- end -}}
{{- end -}}
{{- if and $s3.existingSecret $s3.metadataService -}}
{{- fail "continuousBackup.s3.existingSecret and continuousBackup.s3.metadataService are both set, but the credentials come from one of them. Remove the other." -}}
{{- end -}}
{{- if and $s3.caSecret (hasPrefix "http://" $s3.endpoint) -}}
{{- fail "continuousBackup.s3.caSecret is set, but continuousBackup.s3.endpoint uses no TLS. Use https://, or remove the secret." -}}
{{- end -}}
{{- if and $s3.egressTo (not (and .Values.networkPolicy.enabled (hasPrefix "s3://" $backup.url))) -}}
{{- fail "continuousBackup.s3.egressTo needs networkPolicy.enabled, and a continuousBackup.url that begins with s3://." -}}
{{- end -}}
{{- if not $source -}}
{{- range $name := list "at" "revision" "timeline" "identitySecret" -}}
{{- if get $restore $name -}}
{{- fail (printf "restore.%s needs the URL of a continuous backup in restore.url." $name) -}}
{{- end -}}
{{- end -}}
{{- else if $restore.file -}}
{{- fail "restore.file and restore.url are both set. Remove one of them." -}}
{{- else if and $restore.at $restore.revision -}}
{{- fail "restore.at and restore.revision are both set. Remove one of them." -}}
{{- else if not (has (include "revgate.bumpRevision" .) (list "" "0")) -}}
{{- fail "restore.bumpRevision cannot set the size of the jump for restore.url. Remove it, or set it to 0 to keep the revisions." -}}
{{- else if not .Values.persistence.enabled -}}
{{- fail "restore.url needs persistence.enabled." -}}
{{- end -}}
{{- end -}}

{{/* The jump of a restore, or nothing if revgate chooses it. 1000000000 was the default of earlier charts, so it shows no choice. */}}
{{- define "revgate.bumpRevision" -}}
{{- $jump := .Values.restore.bumpRevision -}}
{{- if not (or (kindIs "invalid" $jump) (eq (int64 $jump) 1000000000)) }}{{ int64 $jump }}{{ end -}}
{{- end -}}
