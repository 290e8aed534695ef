{{- $backup := include "revgate.continuous" . | fromYaml }}
{{- if and $backup.verifyIdentitySecret (not $backup.verifySchedule) }}
{{- fail "continuousBackup.verifyIdentitySecret needs continuousBackup.verifySchedule." }}
{{- end }}
{{- if $backup.verifySchedule }}
{{- if not $backup.url }}
{{- fail "continuousBackup.verifySchedule needs continuousBackup.url." }}
{{- else if and $backup.recipients (not $backup.verifyIdentitySecret) }}
{{- fail "continuousBackup.verifySchedule needs the private key of an encrypted backup: set continuousBackup.verifyIdentitySecret." }}
{{- end }}
{{- $access := include "revgate.continuousAccess" (dict "root" . "url" $backup.url "readOnly" true) | fromYaml }}
# Restores the continuous backup into a temporary directory, and compares it with the digest of the leader.
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "revgate.metadata" (dict "root" . "name" (printf "%s-verify" (include "revgate.fullname" .)) "component" "verify") | nindent 2 }}
spec:
  schedule: {{ $backup.verifySchedule | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 0
      activeDeadlineSeconds: {{ .Values.backup.activeDeadlineSeconds }}
      template:
        metadata:
          {{- include "revgate.jobPodMetadata" (dict "root" . "component" "verify") | nindent 10 }}
        spec:
          restartPolicy: Never
          serviceAccountName: {{ include "revgate.serviceAccountName" . }}
          {{- include "revgate.jobPod" . | nindent 10 }}
          containers:
            - name: verify
              image: {{ include "revgate.serverImage" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args:
                - backup
                - verify
                - {{ $backup.url | quote }}
                - --restore
                - --max-age={{ add .Values.backup.activeDeadlineSeconds 300 }}s
                {{- if $backup.verifyIdentitySecret }}
                - --identity=/etc/revgate/identity/identity
                {{- end }}
                {{- if and (hasPrefix "s3://" $backup.url) $backup.s3.metadataService }}
                - --metadata-service
                {{- end }}
              {{- range $name, $value := pick $access "env" "envFrom" }}
              {{- if $value }}
              {{- toYaml (dict $name $value) | nindent 14 }}
              {{- end }}
              {{- end }}
              securityContext:
                {{- toYaml .Values.containerSecurityContext | nindent 16 }}
              {{- include "revgate.backupResources" . | nindent 14 }}
              volumeMounts:
                - name: tmp
                  mountPath: /tmp
                {{- with $access.volumeMounts }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
                {{- if $backup.verifyIdentitySecret }}
                - name: identity
                  mountPath: /etc/revgate/identity
                  readOnly: true
                {{- end }}
          volumes:
            - name: tmp
              emptyDir:
                sizeLimit: {{ .Values.persistence.size }}
            {{- with $access.volumes }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            {{- with $backup.verifyIdentitySecret }}
            - name: identity
              secret:
                secretName: {{ . | quote }}
                defaultMode: 0440
            {{- end }}
{{- end }}
