apiVersion: v1
kind: Service
metadata:
  {{- include "revgate.metadata" (dict "root" . "name" (include "revgate.fullname" .) "component" "client" "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- include "revgate.ipFamilies" . | nindent 2 }}
  {{- with .Values.service.loadBalancerClass }}
  loadBalancerClass: {{ . }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.service.externalTrafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  selector:
    {{- include "revgate.memberLabels" . | nindent 4 }}
  ports:
    - name: client
      port: {{ .Values.service.port }}
      targetPort: client
      {{- with include "revgate.serviceAppProtocol" . }}
      appProtocol: {{ . | quote }}
      {{- end }}
      {{- with .Values.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
---
# DNS names of the members. Includes members that are not ready, because members need each other to become ready.
apiVersion: v1
kind: Service
metadata:
  {{- $annotations := merge (dict "revgate/global-registry" (include "revgate.globalRegistryState" .)) (.Values.headlessService.annotations | default dict) }}
  {{- include "revgate.metadata" (dict "root" . "name" (include "revgate.headlessName" .) "component" "headless" "annotations" $annotations) | nindent 2 }}
spec:
  clusterIP: None
  {{- include "revgate.ipFamilies" . | nindent 2 }}
  publishNotReadyAddresses: true
  selector:
    {{- include "revgate.memberLabels" . | nindent 4 }}
  ports:
    - name: client
      port: 2379
      targetPort: client
      appProtocol: {{ include "revgate.opaqueAppProtocol" . }}
    - name: peer
      port: 2380
      targetPort: peer
      appProtocol: https
    {{- if .Values.metrics.ownPort.enabled }}
    - name: metrics
      port: {{ .Values.metrics.ownPort.port }}
      targetPort: metrics
      appProtocol: http
    {{- end }}
