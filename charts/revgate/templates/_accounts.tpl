{{/* The audience of service accounts, or nothing if they are off. The reused values of an earlier chart lack the section. */}}
{{- define "revgate.audience" -}}
{{- if (.Values.auth.serviceAccounts).enabled }}{{ .Values.auth.serviceAccounts.audience | default "revgate" }}{{ end -}}
{{- end -}}

{{/* The variable with the declared roles. The kubelet replaces $$ with $. */}}
{{- define "revgate.rolesEnv" -}}
- name: ROLES
  value: {{ (.Values.auth.serviceAccounts).roles | default dict | toJson | replace "$" "$$" | quote }}
{{- end -}}

{{- define "revgate.validateAccounts" -}}
{{- $audience := include "revgate.audience" . -}}
{{- $roles := (.Values.auth.serviceAccounts).roles | default dict -}}
{{- if and $audience (not .Values.auth.enabled) -}}
{{- fail "auth.serviceAccounts.enabled needs auth.enabled: without it, everybody could write." -}}
{{- else if and $roles (not $audience) -}}
{{- fail "auth.serviceAccounts has roles, but is not enabled. Set auth.serviceAccounts.enabled, or remove the roles." -}}
{{- else if and $roles (include "revgate.followUrls" .) -}}
{{- fail "auth.serviceAccounts.roles and follow.endpoints are both set, but the roles come from etcd. Declare them after the move." -}}
{{- else if hasKey $roles "root" -}}
{{- fail "auth.serviceAccounts.roles has root, which may do everything. Choose another name." -}}
{{- else if regexMatch "^kubernetes$|^(https://)?kubernetes.default.svc" $audience -}}
{{- fail "auth.serviceAccounts.audience is that of the API server. Choose another, such as revgate." -}}
{{- end -}}
{{- range concat (keys (.Values.config.settings | default dict)) (.Values.config.extraArgs | default list) -}}
{{- if and $audience (regexMatch "^-*oidc-" .) -}}
{{- fail (printf "config has %s, but auth.serviceAccounts.enabled sets the issuer. Remove one of them." .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
