{{- if .Values.serviceAccount.create }}
{{ include "revgate.serviceAccount" (dict "root" . "annotations" dict) }}
{{- end }}
