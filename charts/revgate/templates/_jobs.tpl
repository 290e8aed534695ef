{{/* The values of jobs with all defaults, as YAML. Reused values can lack the section. */}}
{{- define "revgate.jobs" -}}
{{- $jobs := deepCopy (.Values.jobs | default dict) -}}
{{- $resources := dict "requests" (dict "cpu" "50m" "memory" "32Mi") "limits" (dict "cpu" "1" "memory" "256Mi") -}}
{{- $defaults := dict "resources" $resources "affinity" (pick .Values.affinity "nodeAffinity") "podAnnotations" dict "podLabels" dict -}}
{{- range $name, $default := merge $defaults (pick .Values "nodeSelector" "tolerations" "priorityClassName") -}}
{{- $_ := set $jobs $name (get $jobs $name | default $default) -}}
{{- end -}}
{{- toYaml $jobs -}}
{{- end -}}

{{/* Metadata of the pod of a job. Parameters: root, component. */}}
{{- define "revgate.jobPodMetadata" -}}
{{- $jobs := include "revgate.jobs" .root | fromYaml -}}
labels:
  {{- include "revgate.selectorLabels" .root | nindent 2 }}
  app.kubernetes.io/component: {{ .component }}
  {{- include "revgate.clientLabel" .root | nindent 2 }}
  {{- with merge $jobs.podLabels .root.Values.commonLabels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with merge $jobs.podAnnotations .root.Values.commonAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Pod settings of jobs, without containers and the service account. */}}
{{- define "revgate.jobPod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- include "revgate.podSecurityContext" . | nindent 2 }}
{{- with include "revgate.imagePullSecrets" . }}
{{ . }}
{{- end }}
{{- range $name, $value := pick (include "revgate.jobs" . | fromYaml) "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
{{- if $value }}
{{ toYaml (dict $name $value) }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Settings of every small container of a job. */}}
{{- define "revgate.jobContainer" -}}
securityContext:
  {{- toYaml .Values.containerSecurityContext | nindent 2 }}
resources:
  {{- toYaml (include "revgate.jobs" . | fromYaml).resources | nindent 2 }}
{{- end -}}

{{/* Resources of containers that read a whole backup. They may need as much memory as a member. */}}
{{- define "revgate.backupResources" -}}
{{- $resources := (include "revgate.jobs" . | fromYaml).resources -}}
{{- with dig "limits" "memory" "" (.Values.resources | default dict) -}}
{{- $resources = mergeOverwrite $resources (dict "limits" (dict "memory" .)) -}}
{{- end -}}
resources:
  {{- toYaml (.Values.backup.resources | default $resources) | nindent 2 }}
{{- end -}}

{{/* Start of scripts that use rclone. A secret that was made from a file ends with a line break. */}}
{{- define "revgate.rcloneScript" -}}
set -eu
for name in AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN; do
    eval "value=\${$name:-}"
    [ -z "$value" ] || export "$name=$(printf '%s' "$value" | tr -d '\r')"
done
{{- end -}}
