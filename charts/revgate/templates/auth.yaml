{{- if .Values.auth.enabled }}
{{- $fullname := include "revgate.fullname" . }}
{{- if not .Values.auth.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  {{- /* A random password must outlast an uninstallation, as the volumes do. */}}
  {{- $kept := ternary dict (dict "helm.sh/resource-policy" "keep") (not (empty .Values.auth.rootPassword)) }}
  {{- include "revgate.metadata" (dict "root" . "name" (include "revgate.authSecretName" .) "annotations" $kept) | nindent 2 }}
type: Opaque
data:
  {{- $stored := (lookup "v1" "Secret" .Release.Namespace (include "revgate.authSecretName" .)).data | default dict }}
  {{- /* After a change of existingSecretKey, the password is still under its earlier key. */}}
  {{- $current := get $stored .Values.auth.existingSecretKey | default (omit $stored "previous-password" | values | first) | default "" }}
  {{- $password := .Values.auth.rootPassword | b64enc | default $current | default (randAlphaNum 32 | b64enc) }}
  {{ .Values.auth.existingSecretKey }}: {{ $password | quote }}
  {{- /* An unchanged password keeps the previous one, so that a failed upgrade can be repeated. */}}
  {{- with ternary (get $stored "previous-password") $current (eq $current $password) }}
  previous-password: {{ . | quote }}
  {{- end }}
---
{{- end }}
{{- if include "revgate.managesAuth" . }}
# Checks or changes the password of root. Also enables authentication, if no member has restarted to do so yet.
apiVersion: batch/v1
kind: Job
metadata:
  {{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "revgate.metadata" (dict "root" . "name" (printf "%s-auth" $fullname) "component" "auth" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 10
  activeDeadlineSeconds: 900
  template:
    metadata:
      {{- include "revgate.jobPodMetadata" (dict "root" $ "component" "auth") | nindent 6 }}
    spec:
      restartPolicy: OnFailure
      serviceAccountName: {{ include "revgate.serviceAccountName" . }}
      {{- include "revgate.jobPod" . | nindent 6 }}
      containers:
        - name: auth
          image: {{ include "revgate.toolsImage" . }}
          imagePullPolicy: {{ .Values.toolsImage.pullPolicy }}
          command: [/bin/sh, -c]
          args:
            - |
              {{- include "revgate.curlScript" . | nindent 14 }}
              call --retry 120 --retry-delay 1 --retry-all-errors "$ENDPOINT/readyz?exclude=disk_space" >&2
              if log_in >/dev/null 2>&1; then
                  echo "authentication is on, and the password is right"
                  exit 0
              fi
              if [ -n "${PREVIOUS_PASSWORD:-}" ] && token=$(log_in "$PREVIOUS_PASSWORD"); then
                  root | call -H "Authorization: $token" "$ENDPOINT/v3/auth/user/changepw" -d @-
                  echo "changed the password of root"
                  exit 0
              fi
              # root may exist from an earlier attempt that failed. In this case, set its password again.
              root | call "$ENDPOINT/v3/auth/user/add" -d @- || root | call "$ENDPOINT/v3/auth/user/changepw" -d @- || {
                  echo "failed to log in as root: store its current password in the key previous-password of the secret,"
                  echo "or replace it by an upgrade with auth.resetRootPassword=true"
                  {{- if not (or .Values.auth.rootPassword .Values.auth.existingSecret) }}
                  echo "with Argo CD or helm template, also set auth.existingSecret: each rendering generates another password"
                  {{- end }}
                  exit 1
              }
              call "$ENDPOINT/v3/auth/user/grant" -d '{"user":"root","role":"root"}'
              call "$ENDPOINT/v3/auth/enable" -d '{}'
              log_in >/dev/null
              echo "authentication is on"
          env:
            {{- include "revgate.curlEnv" . | nindent 12 }}
            - name: PREVIOUS_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ include "revgate.authSecretName" . }}
                  key: previous-password
                  optional: true
          {{- include "revgate.jobContainer" $ | nindent 10 }}
          {{- with include "revgate.jobMounts" . }}
          volumeMounts:
            {{- . | nindent 12 }}
          {{- end }}
      {{- with include "revgate.jobVolumes" . }}
      volumes:
        {{- . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
