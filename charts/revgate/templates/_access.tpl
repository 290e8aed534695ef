{{/* Not empty if clients need a login or a certificate. */}}
{{- define "revgate.needsCredentials" -}}
{{- if or .Values.auth.enabled .Values.tls.client.clientCertAuth }}true{{ end -}}
{{- end -}}

{{/* Not empty if the members serve everybody. Enabling credentials closes the store, even if auth.allowAnonymous is still set. */}}
{{- define "revgate.isOpen" -}}
{{- if and .Values.auth.allowAnonymous (not (include "revgate.needsCredentials" .)) }}true{{ end -}}
{{- end -}}

{{/*
Refuses values that do not say who may use the store. A default would not do: helm upgrade --reuse-values ignores it, and other
upgrades would lock out the clients of an open release.
*/}}
{{- define "revgate.validateAccess" -}}
{{- $prefix := include "revgate.valuesPrefix" . -}}
{{- if hasKey .Values.config.settings "allow-anonymous" -}}
{{- fail (printf "config.settings has allow-anonymous, which has a separate value. Set %sauth.allowAnonymous instead." $prefix) -}}
{{- else if not (or (include "revgate.needsCredentials" .) .Values.auth.allowAnonymous) -}}
{{- $login := "To require a login, set %[1]sauth.enabled=true: the chart then generates the password of root." -}}
{{- if include "revgate.followUrls" . -}}
{{- $login = "If etcd requires a login, set %[1]sauth.enabled=true, and name the password of its root in %[1]sauth.existingSecret." -}}
{{- end -}}
{{- $certificate := "To require client certificates, set %[1]stls.client.clientCertAuth=true." -}}
{{- $open := "To let every client that reaches the store read and change all keys, set %[1]sauth.allowAnonymous=true." -}}
{{- $choices := list $login $certificate $open -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace (include "revgate.fullname" .) -}}
{{- $choices = append $choices "If the installed release serves clients without credentials, only that last value keeps them working." -}}
{{- end -}}
{{- fail (printf (print "the values do not say who may use the store. " (join " " $choices)) $prefix) -}}
{{- end -}}
{{- end -}}
