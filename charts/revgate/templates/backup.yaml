{{- if .Values.backup.enabled }}
{{- $fullname := include "revgate.fullname" . }}
{{- if not (or .Values.backup.existingClaim .Values.backup.s3.bucket) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "revgate.metadata" (dict "root" . "name" (printf "%s-backup" $fullname) "component" "backup" "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
spec:
  {{- include "revgate.claimSpec" .Values.backup | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "revgate.metadata" (dict "root" . "name" (printf "%s-backup" $fullname) "component" "backup") | nindent 2 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      # The backup file is named after the job and must not exist, so a failed job is not retried. The next one runs on schedule.
      backoffLimit: 0
      activeDeadlineSeconds: {{ .Values.backup.activeDeadlineSeconds }}
      template:
        metadata:
          labels:
            {{- include "revgate.selectorLabels" . | nindent 12 }}
            app.kubernetes.io/component: backup
            {{- include "revgate.clientLabel" . | nindent 12 }}
        spec:
          restartPolicy: Never
          serviceAccountName: {{ include "revgate.serviceAccountName" . }}
          {{- include "revgate.jobPod" . | nindent 10 }}
          initContainers:
            - name: save
              image: {{ include "revgate.serverImage" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              # Job names end with an increasing number, so backups sort by age.
              args: [snapshot, save, /backup/$(JOB_NAME).db]
              env:
                - name: JOB_NAME
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.labels['batch.kubernetes.io/job-name']
                - name: REVGATE_ENDPOINT
                  value: {{ include "revgate.endpoint" . }}
                {{- include "revgate.credentialsEnv" . | nindent 16 }}
              securityContext:
                {{- toYaml .Values.containerSecurityContext | nindent 16 }}
              {{- with .Values.backup.resources }}
              resources:
                {{- toYaml . | nindent 16 }}
              {{- end }}
              volumeMounts:
                - name: backup
                  mountPath: /backup
                {{- include "revgate.jobMounts" . | nindent 16 }}
            - name: check
              image: {{ include "revgate.serverImage" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args: [check, /backup/$(JOB_NAME).db]
              env:
                - name: JOB_NAME
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.labels['batch.kubernetes.io/job-name']
              securityContext:
                {{- toYaml .Values.containerSecurityContext | nindent 16 }}
              {{- with .Values.backup.resources }}
              resources:
                {{- toYaml . | nindent 16 }}
              {{- end }}
              volumeMounts:
                - name: backup
                  mountPath: /backup
          containers:
            # Runs only if the check of the new backup succeeded.
            {{- if .Values.backup.s3.bucket }}
            - name: upload
              {{- include "revgate.rcloneContainer" . | nindent 14 }}
              command: [/bin/sh, -c]
              args:
                - |
                  set -eu
                  rclone copy /backup "$REMOTE"
                  backups=$(rclone lsf --files-only --include '{{ $fullname }}-backup-[0-9]*.db' "$REMOTE")
                  echo "$backups" | sort -r | tail -n +{{ add .Values.backup.keep 1 }} | while read -r old; do
                      echo "deleting $old"
                      rclone deletefile "$REMOTE/$old"
                  done
                  rclone lsl --max-depth 1 "$REMOTE"
            {{- else }}
            - name: prune
              image: {{ include "revgate.toolsImage" . }}
              imagePullPolicy: {{ .Values.toolsImage.pullPolicy }}
              command: [/bin/sh, -c]
              args:
                - |
                  set -eu
                  cd "$DIRECTORY"
                  ls {{ $fullname }}-backup-*.db | sort -r | tail -n +{{ add .Values.backup.keep 1 }} | while read -r old; do
                      echo "deleting $old"
                      rm "$old"
                  done
                  ls -l
              env:
                - name: DIRECTORY
                  value: /backup
              securityContext:
                {{- toYaml .Values.containerSecurityContext | nindent 16 }}
              volumeMounts:
                - name: backup
                  mountPath: /backup
            {{- end }}
          volumes:
            {{- include "revgate.backupVolume" . | nindent 12 }}
            {{- include "revgate.jobVolumes" . | nindent 12 }}
{{- end }}
