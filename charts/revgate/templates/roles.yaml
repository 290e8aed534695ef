{{- if and (or (include "revgate.audience" .) .Values.auth.resetRootPassword) (include "revgate.managesAuth" .) }}
# Makes the roles of service accounts equal to the values. They are replicated data, so a change restarts no pod.
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* The weight places this job before the one that checks the password of root. */}}
  {{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "revgate.metadata" (dict "root" . "name" (printf "%s-roles" (include "revgate.fullname" .)) "component" "roles" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 1
  activeDeadlineSeconds: 900
  template:
    metadata:
      {{- include "revgate.jobPodMetadata" (dict "root" . "component" "roles") | nindent 6 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "revgate.serviceAccountName" . }}
      {{- include "revgate.jobPod" . | nindent 6 }}
      containers:
        - name: roles
          {{- include "revgate.hookContainer" . | nindent 10 }}
          env:
            {{- include "revgate.rootPasswordEnv" . | nindent 12 }}
            {{- include "revgate.rolesEnv" . | nindent 12 }}
          args:
            - |
              {{- include "revgate.hookScript" . | nindent 14 }}
              # Members may still be starting.
              insist() {
                  while sleep 1; do
                      for number in $kept; do
                          if hook "$number" "$@"; then return; elif [ "$status" = 400 ]; then exit 1; fi
                      done
                  done
              }
              {{- if .Values.auth.resetRootPassword }}
              insist root-password "$ROOT_PASSWORD"
              {{- end }}
              {{- if include "revgate.audience" . }}
              insist roles "$ROLES"
              {{- end }}
      volumes:
        {{- include "revgate.hookVolumes" . | nindent 8 }}
{{- end }}
