{{- /* Pods of chart 0.2 read this ConfigMap. It stays unchanged while one of them can exist. Without lookup, one always can. */}}
{{- $name := include "revgate.configName" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "revgate.fullname" .) }}
{{- $isRolledOut := eq (dig "status" "currentRevision" "" $installed) (dig "status" "updateRevision" "" $installed) }}
{{- if not (and $isRolledOut (dig "spec" "template" "metadata" "annotations" "checksum/pod" "" $installed)) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "revgate.metadata" (dict "root" . "name" $name "component" "member") | nindent 2 }}
data:
  {{- (lookup "v1" "ConfigMap" .Release.Namespace $name).data | default (dict "revgate.yaml" (include "revgate.configFile" .)) | toYaml | nindent 2 }}
{{- end }}
