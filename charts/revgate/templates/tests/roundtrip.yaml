{{- if .Values.tests.enabled }}
# Writes a key through the client service, reads it back, and deletes it.
apiVersion: v1
kind: Pod
metadata:
  {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- $jobs := include "revgate.jobs" . | fromYaml }}
  {{- $hook = merge $hook $jobs.podAnnotations }}
  {{- $label := merge (include "revgate.clientLabel" . | fromYaml) $jobs.podLabels }}
  {{- include "revgate.metadata" (dict "root" . "name" (printf "%s-test" (include "revgate.fullname" .)) "component" "test" "annotations" $hook "labels" $label) | nindent 2 }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "revgate.serviceAccountName" . }}
  {{- include "revgate.jobPod" . | nindent 2 }}
  containers:
    - name: test
      image: {{ include "revgate.toolsImage" . }}
      imagePullPolicy: {{ .Values.toolsImage.pullPolicy }}
      command: [/bin/sh, -c]
      args:
        - |
          {{- include "revgate.curlScript" . | nindent 10 }}
          # A service forwards to a pod only shortly after the pod has become ready.
          call --retry 60 --retry-delay 1 --retry-all-errors "$ENDPOINT/readyz"
          {{- if .Values.auth.enabled }}
          token=$(log_in)
          {{- end }}
          as_user() {
              call {{ if .Values.auth.enabled }}-H "Authorization: $token" {{ end }}"$@"
          }
          # "revgate-helm-test" and "works" in base64.
          key=cmV2Z2F0ZS1oZWxtLXRlc3Q=
          {{- if include "revgate.followUrls" . }}
          # A write would change etcd, so the test only reads.
          as_user "$ENDPOINT/v3/kv/range" -d "{\"key\":\"$key\"}" | grep '"revision"'
          {{- else }}
          value=d29ya3M=
          as_user "$ENDPOINT/v3/kv/put" -d "{\"key\":\"$key\",\"value\":\"$value\"}"
          as_user "$ENDPOINT/v3/kv/range" -d "{\"key\":\"$key\"}" | grep "\"value\":\"$value\""
          as_user "$ENDPOINT/v3/kv/deleterange" -d "{\"key\":\"$key\"}" | grep '"deleted":"1"'
          {{- end }}
      env:
        {{- include "revgate.curlEnv" . | nindent 8 }}
      {{- include "revgate.jobContainer" $ | nindent 6 }}
      {{- with include "revgate.jobMounts" . }}
      volumeMounts:
        {{- . | nindent 8 }}
      {{- end }}
  {{- with include "revgate.jobVolumes" . }}
  volumes:
    {{- . | nindent 4 }}
  {{- end }}
{{- end }}
