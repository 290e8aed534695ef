{{- include "revgate.validate" . -}}
{{- $fullname := include "revgate.fullname" . -}}
{{- $pod := include "revgate.memberPod" . | fromYaml -}}
{{- with $pod.Error }}{{ fail . }}{{ end -}}
{{- $checksum := toJson $pod | sha256sum -}}
{{- $_ := set $pod.metadata.annotations "checksum/pod" $checksum -}}
{{- include "revgate.validateRollout" (dict "root" . "checksum" $checksum) -}}
{{- include "revgate.validateAuthStays" . -}}
{{- include "revgate.validateAccess" . -}}
{{- $annotations := ternary (dict "revgate/auth" "enabled") (dict) (not (empty (include "revgate.managesAuth" .))) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "revgate.metadata" (dict "root" . "name" $fullname "component" "member" "annotations" $annotations) | nindent 2 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ include "revgate.headlessName" . }}
  {{- /* Reused values can lack this one. */}}
  podManagementPolicy: {{ .Values.podManagementPolicy | default "Parallel" }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  updateStrategy:
    {{- toYaml .Values.updateStrategy | nindent 4 }}
  selector:
    matchLabels:
      {{- include "revgate.memberLabels" . | nindent 6 }}
  {{- if .Values.persistence.enabled }}
  persistentVolumeClaimRetentionPolicy:
    {{- toYaml .Values.persistence.retentionPolicy | nindent 4 }}
  {{- end }}
  template:
    {{- toYaml $pod | nindent 4 }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .Values.persistence.annotations }}
        annotations:
          {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        {{- include "revgate.claimSpec" .Values.persistence | nindent 8 }}
  {{- end }}
