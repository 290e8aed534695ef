{{- if .Values.backup.enabled }}
{{- $fullname := include "revgate.fullname" . }}
{{- /* On a volume, a file gets the name of a backup only after its check. */}}
{{- $suffix := ternary "unchecked" "db" (empty .Values.backup.s3.bucket) }}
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
          {{- include "revgate.jobPodMetadata" (dict "root" $ "component" "backup") | nindent 10 }}
        spec:
          restartPolicy: Never
          serviceAccountName: {{ include "revgate.serviceAccountName" . }}
          {{- include "revgate.jobPod" . | nindent 10 }}
          initContainers:
            {{- if not .Values.backup.s3.bucket }}
            - name: free-space
              image: {{ include "revgate.toolsImage" . }}
              imagePullPolicy: {{ .Values.toolsImage.pullPolicy }}
              command: [/bin/sh, -c]
              args:
                - |
                  {{- include "revgate.curlScript" . | nindent 18 }}
                  call --retry 30 --retry-delay 1 --retry-all-errors "$ENDPOINT/livez"
                  token={{ if .Values.auth.enabled }}$(log_in){{ end }}
                  status=$(call -H "Authorization: $token" "$ENDPOINT/v3/maintenance/status" -d '{}')
                  bytes=$(echo "$status" | sed 's/.*"dbSizeInUse":"\([0-9]*\)".*/\1/')
                  file_bytes=$(echo "$status" | sed 's/.*"dbSize":"\([0-9]*\)".*/\1/')
                  cd /backup
                  rm -f {{ $fullname }}-backup-*.unchecked* .{{ $fullname }}-backup-*.unchecked*
                  free_bytes() { echo $(($(df -Pk . | awk 'END { print $4 }') * 1024)); }
                  has_space() { [ "$(free_bytes)" -gt $((file_bytes + file_bytes / 16)) ]; }
                  is_intact() {
                      sum=$(head -c $(($(wc -c <"$1") - 32)) "$1" | sha256sum | cut -c 1-64)
                      [ "$sum" = "$(tail -c 32 "$1" | od -An -v -tx1 | tr -d ' \n')" ]
                  }
                  has_space && exit
                  # The newest intact backup always stays.
                  last= others= available=$(free_bytes)
                  for file in $(ls -r {{ $fullname }}-backup-*.db); do
                      if [ -z "$last" ] && is_intact "$file"; then last=$file; continue; fi
                      others="$file $others" available=$((available + $(wc -c <"$file")))
                  done
                  if [ "$available" -lt "$bytes" ]; then
                      echo "the volume cannot hold a backup of $bytes bytes beside the last one: enlarge it"
                      exit 1
                  fi
                  for file in $others; do
                      has_space || { echo "deleting $file, because the volume is full" && rm "$file"; }
                  done
              env:
                {{- include "revgate.curlEnv" . | nindent 16 }}
              {{- include "revgate.jobContainer" . | nindent 14 }}
              volumeMounts:
                - name: backup
                  mountPath: /backup
                {{- include "revgate.jobMounts" . | nindent 16 }}
            {{- end }}
            - name: save
              image: {{ include "revgate.serverImage" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              # Job names end with an increasing number, so backups sort by age.
              args: [snapshot, save, /backup/$(JOB_NAME).{{ $suffix }}]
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
              {{- include "revgate.backupResources" . | nindent 14 }}
              volumeMounts:
                - name: backup
                  mountPath: /backup
                {{- include "revgate.jobMounts" . | nindent 16 }}
            - name: check
              image: {{ include "revgate.serverImage" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args: [check, /backup/$(JOB_NAME).{{ $suffix }}]
              env:
                - name: JOB_NAME
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.labels['batch.kubernetes.io/job-name']
              securityContext:
                {{- toYaml .Values.containerSecurityContext | nindent 16 }}
              {{- include "revgate.backupResources" . | nindent 14 }}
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
                  {{- include "revgate.rcloneScript" . | nindent 18 }}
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
                  mv "$JOB_NAME.unchecked" "$JOB_NAME.db"
                  sync .
                  ls {{ $fullname }}-backup-*.db | sort -r | tail -n +{{ add .Values.backup.keep 1 }} | while read -r old; do
                      echo "deleting $old"
                      rm "$old"
                  done
                  ls -l
              env:
                - name: DIRECTORY
                  value: /backup
                - name: JOB_NAME
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.labels['batch.kubernetes.io/job-name']
              {{- include "revgate.jobContainer" $ | nindent 14 }}
              volumeMounts:
                - name: backup
                  mountPath: /backup
            {{- end }}
          volumes:
            {{- include "revgate.backupVolume" . | nindent 12 }}
            {{- include "revgate.jobVolumes" . | nindent 12 }}
{{- end }}
