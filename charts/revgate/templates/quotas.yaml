{{- with .Values.quotas }}
# Sets the quotas. They are part of the replicated data, so a change restarts no pod.
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* The weight places this job after the one that creates the user root. */}}
  {{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-weight" "5" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "revgate.metadata" (dict "root" $ "name" (printf "%s-quotas" (include "revgate.fullname" $)) "component" "quotas" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 10
  activeDeadlineSeconds: 900
  template:
    metadata:
      {{- include "revgate.jobPodMetadata" (dict "root" $ "component" "quotas") | nindent 6 }}
    spec:
      restartPolicy: OnFailure
      serviceAccountName: {{ include "revgate.serviceAccountName" $ }}
      {{- include "revgate.jobPod" $ | nindent 6 }}
      {{- /* The image has no shell, so each quota needs a container. In sequence, only one of them uses up backoffLimit. */}}
      initContainers:
        - name: wait
          image: {{ include "revgate.toolsImage" $ }}
          imagePullPolicy: {{ $.Values.toolsImage.pullPolicy }}
          command: [/bin/sh, -c]
          args:
            - |
              {{- include "revgate.curlScript" $ | nindent 14 }}
              call --retry 120 --retry-delay 1 --retry-all-errors "$ENDPOINT/readyz?exclude=disk_space"
          env:
            {{- include "revgate.curlEnv" $ | nindent 12 }}
          {{- include "revgate.jobContainer" $ | nindent 10 }}
          {{- with include "revgate.jobMounts" $ }}
          volumeMounts:
            {{- . | nindent 12 }}
          {{- end }}
        {{- range $number, $quota := . }}
        - name: set-{{ $number }}
          args: {{ include "revgate.quotaArguments" $quota }}
          {{- include "revgate.quotaContainer" $ | nindent 10 }}
        {{- end }}
      containers:
        - name: list
          args: [quota, ls]
          {{- include "revgate.quotaContainer" $ | nindent 10 }}
      {{- with include "revgate.jobVolumes" $ }}
      volumes:
        {{- . | nindent 8 }}
      {{- end }}
{{- end }}
