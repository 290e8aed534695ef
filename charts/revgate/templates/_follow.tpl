{{/* The values of follow with all defaults, as YAML. Reused values can lack the section, or parts of it. */}}
{{- define "revgate.follow" -}}
{{- $defaults := dict "endpoints" list "readOnly" false "tlsSecret" "" "clientCertificate" false "userSecret" "" "egressTo" list -}}
{{- mergeOverwrite $defaults (deepCopy (.Values.follow | default dict)) | toYaml -}}
{{- end -}}

{{/* The URLs of etcd, separated by commas. Empty if the members do not follow. */}}
{{- define "revgate.followUrls" -}}
{{- join "," (include "revgate.follow" . | fromYaml).endpoints -}}
{{- end -}}

{{/* Options of `revgate serve`. Empty without endpoints, so that the configuration of other releases does not change. */}}
{{- define "revgate.followConfig" -}}
{{- $follow := include "revgate.follow" . | fromYaml -}}
{{- with include "revgate.followUrls" . }}
follow: {{ . | quote }}
{{- if $follow.readOnly }}
follow-read-only: true
{{- end }}
{{- if $follow.tlsSecret }}
follow-cacert: /etc/revgate/follow/ca.crt
{{- end }}
{{- if $follow.clientCertificate }}
follow-cert: /etc/revgate/follow/tls.crt
follow-key: /etc/revgate/follow/tls.key
{{- end }}
{{- end -}}
{{- end -}}

{{/* Credentials of the members for etcd, as YAML with the lists env, volumeMounts and volumes. */}}
{{- define "revgate.followAccess" -}}
{{- $follow := include "revgate.follow" . | fromYaml -}}
{{- with $follow.userSecret }}
env:
  {{- range $name, $key := dict "REVGATE_FOLLOW_USER" "username" "REVGATE_FOLLOW_PASSWORD" "password" }}
  - name: {{ $name }}
    valueFrom:
      secretKeyRef:
        name: {{ $follow.userSecret | quote }}
        key: {{ $key }}
  {{- end }}
{{- end }}
{{- with $follow.tlsSecret }}
volumeMounts:
  - name: follow-tls
    mountPath: /etc/revgate/follow
    readOnly: true
volumes:
  - name: follow-tls
    secret:
      secretName: {{ . | quote }}
      defaultMode: 0440
      items:
        {{- range ternary (list "ca.crt" "tls.crt" "tls.key") (list "ca.crt") $follow.clientCertificate }}
        - key: {{ . }}
          path: {{ . }}
        {{- end }}
{{- end }}
{{- end -}}

{{/* Egress rule of the members for etcd. */}}
{{- define "revgate.followEgress" -}}
{{- $follow := include "revgate.follow" . | fromYaml -}}
{{- $ports := list -}}
{{- range $follow.endpoints -}}
{{- $ports = append $ports (regexFind "[0-9]+$" . | atoi) -}}
{{- end -}}
{{- if $ports -}}
- ports:
    {{- range uniq $ports }}
    - port: {{ . }}
    {{- end }}
  {{- with $follow.egressTo }}
  to:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end -}}
{{- end -}}

{{/* Checks the values of follow. */}}
{{- define "revgate.validateFollow" -}}
{{- $follow := include "revgate.follow" . | fromYaml -}}
{{- $urls := include "revgate.followUrls" . -}}
{{- range $name := list "follow" "follow-read-only" "follow-cacert" "follow-cert" "follow-key" "follow-user" "follow-password" -}}
{{- if hasKey $.Values.config.settings $name -}}
{{- fail (printf "config.settings has %s, which has a separate value in follow. Set that value instead." $name) -}}
{{- end -}}
{{- end -}}
{{- if not $urls -}}
{{- range $name, $value := $follow -}}
{{- if $value -}}
{{- fail (printf "follow.%s is set, but follow.endpoints is empty: the members would not follow etcd. Set the endpoints, or remove the value." $name) -}}
{{- end -}}
{{- end -}}
{{- else if and (contains "http://" $urls) (contains "https://" $urls) -}}
{{- fail "follow.endpoints mixes http:// and https://. Use one of them for all URLs." -}}
{{- else if and $follow.tlsSecret (contains "http://" $urls) -}}
{{- fail "follow.tlsSecret is set, but follow.endpoints uses no TLS. Use https://, or remove the secret." -}}
{{- else if and $follow.clientCertificate (not $follow.tlsSecret) -}}
{{- fail "follow.clientCertificate needs a secret with ca.crt, tls.crt and tls.key in follow.tlsSecret." -}}
{{- else if and $follow.egressTo (not .Values.networkPolicy.enabled) -}}
{{- fail "follow.egressTo needs networkPolicy.enabled." -}}
{{- else if or .Values.restore.file .Values.restore.url -}}
{{- fail "follow.endpoints and restore are both set, but only an empty store can follow etcd. Remove one of them." -}}
{{- else if and .Values.auth.enabled (not (or $follow.userSecret $follow.clientCertificate)) -}}
{{- fail "auth.enabled is set, but the members have no login for etcd. While they follow, authentication is on only if it is on in etcd. Set follow.userSecret or follow.clientCertificate. If etcd has no users, set tls.client.clientCertAuth or auth.allowAnonymous instead, and auth.enabled after the move." -}}
{{- end -}}
{{- end -}}
