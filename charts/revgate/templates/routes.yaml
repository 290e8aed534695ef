{{- $fullname := include "revgate.fullname" . }}
{{- with .Values.ingress }}
{{- if .enabled }}
{{- /* By default, nginx ends a stream after 60 s without data, buffers both directions, and limits requests to 1 MiB. */}}
{{- /* It also repeats a PUT or a DELETE whose response is lost, although the first attempt may have written. */}}
{{- $timeout := .idleTimeoutSeconds | int64 | toString }}
{{- $nginx := dict "proxy-read-timeout" $timeout "proxy-send-timeout" $timeout "proxy-buffering" "off" "proxy-request-buffering" "off" "proxy-body-size" "0" "proxy-next-upstream" "off" "backend-protocol" (include "revgate.scheme" $ | upper) }}
{{- $annotations := dict }}
{{- range $name, $value := $nginx }}
{{- $_ := set $annotations (printf "nginx.ingress.kubernetes.io/%s" $name) $value }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "revgate.metadata" (dict "root" $ "name" $fullname "annotations" (mergeOverwrite $annotations .annotations)) | nindent 2 }}
spec:
  {{- with .className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- if .tlsSecret }}
  tls:
    - hosts: [{{ .host | quote }}]
      secretName: {{ .tlsSecret }}
  {{- end }}
  rules:
    - host: {{ .host | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ $fullname }}
                port:
                  name: client
{{- end }}
{{- end }}
{{- with .Values.httpRoute }}
{{- if .enabled }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- include "revgate.metadata" (dict "root" $ "name" $fullname "annotations" .annotations) | nindent 2 }}
spec:
  parentRefs:
    {{- toYaml .parentRefs | nindent 4 }}
  {{- with .hostnames }}
  hostnames:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - backendRefs:
        - name: {{ $fullname }}
          port: {{ $.Values.service.port }}
      timeouts:
        request: {{ .requestTimeout }}
{{- end }}
{{- end }}
