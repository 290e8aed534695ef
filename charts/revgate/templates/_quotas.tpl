{{/* Arguments that set one quota, as JSON. Helm reads numbers as floats, so they are converted to integers. */}}
{{- define "revgate.quotaArguments" -}}
{{- $arguments := list "quota" "set" -}}
{{- range $name, $flag := dict "keys" "keys" "bytes" "bytes" "writeRate" "write-rate" -}}
{{- if hasKey $ $name -}}
{{- $limits := get $ $name -}}
{{- range ternary $limits (list $limits) (kindIs "slice" $limits) -}}
{{- $arguments = append $arguments (printf "--%s=%v" $flag (ternary . (int64 .) (kindIs "string" .))) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if .eachChild }}{{ $arguments = append $arguments "--each-child" }}{{ end -}}
{{- if .reportOnly }}{{ $arguments = append $arguments "--report-only" }}{{ end -}}
{{- /* The kubelet replaces $(NAME) with a variable, and $$ with $. */ -}}
{{- concat $arguments (list "--" (replace "$" "$$" .prefix)) | toJson -}}
{{- end -}}

{{/* Container that runs revgate as a client, without a name and arguments. */}}
{{- define "revgate.quotaContainer" -}}
image: {{ include "revgate.serverImage" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
env:
  - name: REVGATE_ENDPOINT
    value: {{ include "revgate.endpoint" . }}
  {{- include "revgate.credentialsEnv" . | nindent 2 }}
{{- include "revgate.jobContainer" $ | nindent 0 }}
{{- with include "revgate.jobMounts" . }}
volumeMounts:
  {{- . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "revgate.validateQuotas" -}}
{{- if and .Values.quotas (include "revgate.followUrls" .) -}}
{{- fail "quotas and follow.endpoints are both set, but members that follow etcd refuse quotas. Set the quotas after the move." -}}
{{- end -}}
{{- $seen := dict -}}
{{- range $quota := .Values.quotas -}}
{{- if hasKey $seen .prefix -}}
{{- fail (printf "quotas has the prefix %q twice, but a prefix has only one quota. Merge the entries." .prefix) -}}
{{- end -}}
{{- $_ := set $seen .prefix true -}}
{{- if not (pick $quota "keys" "bytes" "writeRate") -}}
{{- fail (printf "the quota for %q has no limit. Set keys, bytes or writeRate." .prefix) -}}
{{- end -}}
{{- if and .eachChild .prefix (not (hasSuffix "/" .prefix)) -}}
{{- fail (printf "the quota for %q has eachChild, which needs a folder. End the prefix with a slash." .prefix) -}}
{{- end -}}
{{- if and (kindIs "slice" .writeRate) (eq (len .writeRate) 2) -}}
{{- $counts := "^[0-9.e+]+(/s)?$" -}}
{{- if eq (regexMatch $counts (toString (first .writeRate))) (regexMatch $counts (toString (last .writeRate))) -}}
{{- fail (printf "the quota for %q has two rates of the same kind. Give one number of writes, and one size with a unit." .prefix) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
