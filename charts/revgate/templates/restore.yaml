{{- /*
Restores a backup into the volume of the first member, before any pod exists. The other members then join that member.
The restore is not part of the pod template, so a pod that is replaced or added later never repeats it.
*/}}
{{- if and (or .Values.restore.file .Values.restore.url) (include "revgate.isNew" .) }}
{{- $phase := ternary "pre-install" "pre-upgrade" .Release.IsInstall }}
{{- $url := .Values.restore.url | default "" }}
{{- $value := ternary "restore.file" "restore.url" (empty $url) }}
{{- $access := include "revgate.continuousAccess" (dict "root" . "url" $url "readOnly" true) | fromYaml }}
{{- $fullname := include "revgate.fullname" . }}
{{- $member := printf "%s-0" $fullname }}
{{- /* Helm deletes an existing object before it creates a hook. These two checks prevent the deletion of a volume with data. */}}
{{- if not (lookup "v1" "ServiceAccount" .Release.Namespace "default") }}
{{- fail (printf "%s is set, but the chart cannot look for existing volumes. Use helm install in an existing namespace, not helm template." $value) }}
{{- end }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if regexMatch (printf "^data-%s-[0-9]+$" $fullname) .metadata.name }}
{{- fail (printf "%s is set, but the volume %s exists. Delete the volumes of all members, use another release name, or remove %s." $value .metadata.name $value) }}
{{- end }}
{{- end }}
{{- if .Values.serviceAccount.create }}
{{- /*
Cloud providers grant access to the bucket by the name of the service account, but Helm creates the account only after this job.
A temporary copy fills the gap. It names its release, so that a copy left by a failed restore does not block the next installation.
*/}}
{{- $copy := dict "helm.sh/hook" $phase "helm.sh/hook-weight" "-5" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $owner := dict "meta.helm.sh/release-name" .Release.Name "meta.helm.sh/release-namespace" .Release.Namespace }}
{{ include "revgate.serviceAccount" (dict "root" . "annotations" (merge $copy $owner)) }}
---
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- $hook := merge (dict "helm.sh/hook" $phase "helm.sh/hook-weight" "-5") .Values.persistence.annotations }}
  {{- include "revgate.metadata" (dict "root" . "name" (printf "data-%s" $member) "component" "member" "annotations" $hook) | nindent 2 }}
spec:
  {{- include "revgate.claimSpec" .Values.persistence | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- $hook = dict "helm.sh/hook" $phase "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "revgate.metadata" (dict "root" . "name" (printf "%s-restore" $fullname) "component" "restore" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "revgate.jobPodMetadata" (dict "root" $ "component" "restore") | nindent 6 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "revgate.serviceAccountName" . }}
      {{- /* The job decides where the volume of the first member is created, so it has the placement of the members. */}}
      {{- $jobs := omit (.Values.jobs | default dict) "nodeSelector" "tolerations" "affinity" }}
      {{- include "revgate.jobPod" (dict "Chart" .Chart "Release" .Release "Values" (set (omit .Values "jobs") "jobs" $jobs)) | nindent 6 }}
      initContainers:
        {{- if and .Values.restore.file .Values.backup.s3.bucket }}
        - name: download
          {{- include "revgate.rcloneContainer" . | nindent 10 }}
          command: [/bin/sh, -c]
          args:
            - |
              {{- include "revgate.rcloneScript" . | nindent 14 }}
              rclone copyto --error-on-no-transfer "$REMOTE/$0" "/backup/$0"
            - {{ .Values.restore.file | quote }}
        {{- end }}
        - name: restore
          image: {{ include "revgate.serverImage" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            {{- if $url }}
            - backup
            - restore
            - {{ $url | quote }}
            {{- with .Values.restore.at }}
            - {{ printf "--at=%s" . | quote }}
            {{- end }}
            {{- with .Values.restore.revision }}
            - --revision={{ . | int64 }}
            {{- end }}
            {{- with .Values.restore.timeline }}
            - {{ printf "--timeline=%s" . | quote }}
            {{- end }}
            {{- if .Values.restore.identitySecret }}
            - --identity=/etc/revgate/identity/identity
            {{- end }}
            {{- if and (hasPrefix "s3://" $url) (include "revgate.continuous" . | fromYaml).s3.metadataService }}
            - --metadata-service
            {{- end }}
            {{- else }}
            - snapshot
            - restore
            - /backup/{{ .Values.restore.file }}
            {{- end }}
            {{- with include "revgate.bumpRevision" . }}
            {{- if eq . "0" }}
            - --keep-revision
            {{- else }}
            - --bump-revision={{ . }}
            - --mark-compacted
            {{- end }}
            {{- end }}
            # The directory must be empty, but a new volume can contain lost+found.
            - --data-dir=/data/restored
            - --name={{ $member }}
            - --initial-advertise-peer-urls={{ include "revgate.peerUrl" (dict "root" . "name" $member) }}
            {{- with get .Values.config.settings "initial-cluster-token" }}
            - --initial-cluster-token={{ . }}
            {{- end }}
          {{- with $access.env }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with $access.envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            {{- toYaml .Values.containerSecurityContext | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /data
            {{- if .Values.restore.file }}
            - name: backup
              mountPath: /backup
              readOnly: true
            {{- end }}
            {{- with $access.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            {{- if .Values.restore.identitySecret }}
            - name: identity
              mountPath: /etc/revgate/identity
              readOnly: true
            {{- end }}
      containers:
        - name: move
          image: {{ include "revgate.toolsImage" . }}
          imagePullPolicy: {{ .Values.toolsImage.pullPolicy }}
          command: [/bin/sh, -ec]
          args: ["mv /data/restored/member /data/member; rmdir /data/restored; sync /data"]
          {{- include "revgate.jobContainer" $ | nindent 10 }}
          volumeMounts:
            - name: data
              mountPath: /data
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: data-{{ $member }}
        {{- if .Values.restore.file }}
        {{- include "revgate.backupVolume" . | nindent 8 }}
        {{- end }}
        {{- with $access.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with .Values.restore.identitySecret }}
        - name: identity
          secret:
            secretName: {{ . | quote }}
            defaultMode: 0440
            items:
              - key: identity
                path: identity
        {{- end }}
{{- end }}
