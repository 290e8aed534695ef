{{/* Functions for scripts that call the members on their peer port, which no client setting affects. */}}
{{- define "revgate.hookScript" -}}
{{- $probe := .Values.readinessProbe -}}
{{- $drain := add 2 (mul ($probe.periodSeconds | default 10) ($probe.failureThreshold | default 3)) (include "revgate.shutdownDelaySeconds" .) -}}
kept={{ until (int .Values.replicaCount) | join " " | quote }}
host() { echo "{{ include "revgate.fullname" . }}-$1.{{ include "revgate.headlessDomain" . }}"; }
# hook NUMBER NAME [BODY]. Sets status to the HTTP status, or to "absent" if there is no such pod.
hook() {
    answer=$(printf '%s' "${3:-}" | curl -sS --http2 --connect-timeout 2 --max-time 15 --write-out ' %{http_code}' \
        --cacert /etc/revgate/peer/ca.crt --cert /etc/revgate/peer/tls.crt --key /etc/revgate/peer/tls.key \
        --data-binary @- "https://$(host "$1"):2380/hooks/$2") || [ $? != 6 ] || answer=absent
    status=${answer##* }
    echo "$2 on member $1: $answer"
    [ "$status" = 200 ]
}
# Tries the kept members until one succeeds, or until the deadline.
hook_any() {
    while true; do
        for number in $kept; do
            if hook "$number" "$@"; then return; fi
        done
        [ "$(date +%s)" -lt "$deadline" ] || return 1
        sleep 1
    done
}
# Makes the surplus pods unready, and waits until the service has dropped them. Fails if there are none.
drain() {
    has_surplus=
    for number in {{ untilStep (int .Values.replicaCount) 5 1 | join " " }}; do
        hook "$number" leave {{ add $drain 45 }} || true
        [ "$status" = absent ] || has_surplus=1
    done
    [ -n "$has_surplus" ] && sleep {{ $drain }}
}
{{- end -}}

{{/* Container for such a script, without a name and arguments. */}}
{{- define "revgate.hookContainer" -}}
image: {{ include "revgate.toolsImage" . }}
imagePullPolicy: {{ .Values.toolsImage.pullPolicy }}
command: [/bin/sh, -c]
{{ include "revgate.jobContainer" . }}
volumeMounts:
  - name: peer-tls
    mountPath: /etc/revgate/peer
    readOnly: true
{{- end -}}

{{/* Volumes of that container. A rollback runs before the secrets of its revision exist again. */}}
{{- define "revgate.hookVolumes" -}}
- name: peer-tls
  secret:
    secretName: {{ include "revgate.peerSecretName" . }}
    defaultMode: 0440
    optional: true
{{- end -}}
