{{- $fullname := include "revgate.fullname" . }}
{{- $names := list }}
{{- $members := list }}
{{- range $number := until (int .Values.replicaCount) }}
{{- $name := printf "%s-%d" $fullname $number }}
{{- $names = append $names $name }}
{{- $members = append $members (printf "%s=%s" $name (include "revgate.peerUrl" (dict "root" $ "name" $name))) }}
{{- end }}
# The member list is not part of the pod template, so scaling restarts no pod.
# This hook runs before the job below. A removed member is then no longer listed, and cannot restart and rejoin.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade,pre-rollback" "helm.sh/hook-weight" "-10" "helm.sh/hook-delete-policy" "before-hook-creation" }}
  {{- include "revgate.metadata" (dict "root" . "name" (printf "%s-members" $fullname) "component" "member" "annotations" $hook) | nindent 2 }}
data:
  initial-cluster: {{ join "," $members }}
  # Operators set this key with kubectl. If it were a value of the chart, a rollback could force a new cluster again.
  force-new-cluster: "false"
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $fullname }}
{{- if gt (dig "spec" "replicas" 0 $installed | int) (int .Values.replicaCount) }}
---
# Removes members before Kubernetes deletes their pods. Upgrades that do not scale down skip this job, so they need no quorum.
apiVersion: batch/v1
kind: Job
metadata:
  {{- $hook = dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "revgate.metadata" (dict "root" . "name" (printf "%s-scale-down" $fullname) "component" "scale-down" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 3
  # Shorter than Helm's default timeout, so that the job removes no member after the upgrade has failed.
  activeDeadlineSeconds: 240
  template:
    metadata:
      {{- include "revgate.jobPodMetadata" (dict "root" $ "component" "scale-down") | nindent 6 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "revgate.serviceAccountName" . }}
      {{- include "revgate.jobPod" . | nindent 6 }}
      initContainers:
        - name: drain
          {{- include "revgate.hookContainer" . | nindent 10 }}
          args:
            - |
              {{- include "revgate.hookScript" . | nindent 14 }}
              drain || true
      containers:
        - name: retain
          image: {{ include "revgate.serverImage" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [member, retain, {{ join ", " $names }}]
          env:
            # The client service could select a member that the job removes.
            - name: REVGATE_ENDPOINT
              value: {{ include "revgate.scheme" . }}://{{ first $names }}.{{ include "revgate.headlessDomain" . }}:2379
            {{- include "revgate.credentialsEnv" . | nindent 12 }}
          {{- include "revgate.jobContainer" $ | nindent 10 }}
          {{- with include "revgate.jobMounts" . }}
          volumeMounts:
            {{- . | nindent 12 }}
          {{- end }}
      volumes:
        {{- include "revgate.hookVolumes" . | nindent 8 }}
        {{- include "revgate.jobVolumes" . | nindent 8 }}
{{- end }}
