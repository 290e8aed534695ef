{{- /*
Helm renders nothing for a rollback: it runs these jobs of the earlier revision. They always succeed, because a failed hook
leaves the release pending. Their logs stay for a day.
*/}}
{{- $hasAuth := include "revgate.managesAuth" . }}
{{- range $phase := ternary (list "pre") (list "pre" "post") (not (or $hasAuth .Values.quotas)) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- $hook := dict "helm.sh/hook" (printf "%s-rollback" $phase) "helm.sh/hook-delete-policy" "before-hook-creation" }}
  {{- include "revgate.metadata" (dict "root" $ "name" (printf "%s-%s-rollback" (include "revgate.fullname" $) $phase) "component" "rollback" "annotations" $hook) | nindent 2 }}
spec:
  ttlSecondsAfterFinished: 86400
  # Shorter than Helm's default timeout, so that the job changes nothing after the rollback has failed.
  activeDeadlineSeconds: 240
  template:
    metadata:
      {{- include "revgate.jobPodMetadata" (dict "root" $ "component" "rollback") | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- /* A later revision may have renamed the account of the chart. */}}
      {{- if or (eq $phase "post") (not $.Values.serviceAccount.create) }}
      serviceAccountName: {{ include "revgate.serviceAccountName" $ }}
      {{- end }}
      {{- include "revgate.jobPod" $ | nindent 6 }}
      containers:
        - name: rollback
          {{- include "revgate.hookContainer" $ | nindent 10 }}
          {{- if eq $phase "post" }}
          env:
            {{- if $hasAuth }}
            {{- include "revgate.rootPasswordEnv" $ | replace "secretKeyRef:\n" "secretKeyRef:\n      optional: true\n" | nindent 12 }}
            {{- end }}
            {{- if $.Values.quotas }}
            - name: QUOTAS
              value: {{ toJson $.Values.quotas | replace "$" "$$" | quote }}
            {{- end }}
            {{- if include "revgate.audience" $ }}
            {{- include "revgate.rolesEnv" $ | nindent 12 }}
            {{- end }}
          {{- end }}
          args:
            - |
              {{- include "revgate.hookScript" $ | nindent 14 }}
              {{- if eq $phase "pre" }}
              {{- if not $.Values.auth.enabled }}
              for number in 0 1 2 3 4; do
                  hook "$number" disable-auth || [ "$status" != 503 ] || hook "$number" disable-auth
              done
              {{- end }}
              deadline=0
              if drain; then deadline=$(($(date +%s) + 40)); fi
              hook_any retain "$(for number in $kept; do echo "https://$(host "$number"):2380"; done)" ||
                  echo "WARNING: surplus members may remain. If the pods do not become ready, upgrade to the previous replicaCount."
              {{- else }}
              deadline=$(($(date +%s) + 40))
              {{- if $hasAuth }}
              hook_any root-password "$ROOT_PASSWORD" || echo "WARNING: root keeps the password that it had before the rollback."
              {{- if include "revgate.audience" $ }}
              hook_any roles "$ROLES" || echo "WARNING: the roles are not restored. Run helm upgrade --reuse-values."
              {{- end }}
              {{- end }}
              {{- if $.Values.quotas }}
              hook_any quotas "$QUOTAS" || echo "WARNING: the quotas are not set. Run helm upgrade --reuse-values."
              {{- end }}
              {{- end }}
      volumes:
        {{- include "revgate.hookVolumes" $ | nindent 8 }}
{{- end }}
