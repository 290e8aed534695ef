{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "revgate.metadata" (dict "root" . "name" (include "revgate.fullname" .) "component" "member") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "revgate.memberLabels" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - port: client
      {{- if not .Values.networkPolicy.allowExternal }}
      from:
        - podSelector:
            matchLabels:
              {{- include "revgate.clientLabel" . | nindent 14 }}
        - podSelector:
            matchLabels:
              {{- include "revgate.memberLabels" . | nindent 14 }}
      {{- end }}
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              {{- include "revgate.memberLabels" . | nindent 14 }}
        - podSelector:
            matchLabels:
              {{- include "revgate.selectorLabels" . | nindent 14 }}
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [scale-down, rollback, roles]}
    {{- if .Values.metrics.ownPort.enabled }}
    - ports:
        - port: metrics
    {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  egress:
    # DNS. A policy sees the port of the DNS pod, not that of its service. On OpenShift, this is 5353.
    - ports:
        {{- range list 53 5353 }}
        - port: {{ . }}
          protocol: UDP
        - port: {{ . }}
          protocol: TCP
        {{- end }}
    - ports:
        - port: client
        - port: peer
      to:
        - podSelector:
            matchLabels:
              {{- include "revgate.memberLabels" . | nindent 14 }}
    {{- if include "revgate.audience" . }}
    # The usual ports of the API server and of a public issuer, which have the keys of service accounts.
    - ports: [{port: 443}, {port: 6443}, {port: 8443}]
    {{- end }}
    {{- with include "revgate.continuousEgress" . }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- with include "revgate.followEgress" . }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- with .Values.networkPolicy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
