{{/* The audience of service accounts, or nothing if they are off. Reused values can lack the section. */}}
{{- define "revgate.audience" -}}
{{- if (.Values.auth.serviceAccounts).enabled }}{{ .Values.auth.serviceAccounts.audience | default "revgate" }}{{ end -}}
{{- end -}}

{{- define "revgate.issuer" -}}
{{- (.Values.auth.serviceAccounts).issuer | default "kubernetes" | replace " " "" -}}
{{- end -}}

{{/* Not empty if the members ask the API server for keys. Only then do they get its CA and a token. */}}
{{- define "revgate.asksApiServer" -}}
{{- if and (include "revgate.audience" .) (has "kubernetes" (include "revgate.issuer" . | splitList ",")) }}true{{ end -}}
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
{{- else if and (not $audience) (ne (include "revgate.issuer" .) "kubernetes") -}}
{{- fail "auth.serviceAccounts has an issuer, but is not enabled. Set auth.serviceAccounts.enabled, or remove the issuer." -}}
{{- else if has $audience (include "revgate.issuer" . | splitList "," | concat (list "kubernetes")) -}}
{{- fail "auth.serviceAccounts.audience is that of the API server. Choose another, such as revgate." -}}
{{- else if and .Values.auth.resetRootPassword (not (include "revgate.managesAuth" .)) -}}
{{- fail "auth.resetRootPassword needs auth.enabled, and no follow.endpoints. Remove it." -}}
{{- else if and $roles (include "revgate.followUrls" .) -}}
{{- fail "auth.serviceAccounts.roles and follow.endpoints are both set, but the roles come from etcd. Declare them after the move." -}}
{{- else if hasKey $roles "root" -}}
{{- fail "auth.serviceAccounts.roles has root, which may do everything. Choose another name." -}}
{{- else if regexMatch "^(https://)?kubernetes.default.svc" $audience -}}
{{- fail "auth.serviceAccounts.audience is that of the API server. Choose another, such as revgate." -}}
{{- end -}}
{{- $own := ternary "^-*oidc-" "^-*oidc-(issuer|audience)" (not (empty (include "revgate.asksApiServer" .))) -}}
{{- range concat (keys (.Values.config.settings | default dict)) (.Values.config.extraArgs | default list) -}}
{{- if and $audience (regexMatch $own .) -}}
{{- fail (printf "config has %s, but auth.serviceAccounts.enabled sets the issuer. Remove it: auth.serviceAccounts.issuer names another issuer." .) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Refuses to give root a random password if the installed members have one from another secret. */}}
{{- define "revgate.validateRootSecret" -}}
{{- if and .Values.auth.enabled (not (or .Values.auth.rootPassword .Values.auth.existingSecret .Values.auth.resetRootPassword)) -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "revgate.fullname" .) -}}
{{- range (((($installed).spec).template).spec).volumes -}}
{{- if and (eq .name "root") (ne .secret.secretName (include "revgate.authSecretName" $)) -}}
{{- fail (printf "the password of root is in the secret %s, which the values do not name. Set auth.existingSecret=%s. To replace the password with a random one, set auth.resetRootPassword=true once." .secret.secretName .secret.secretName) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
