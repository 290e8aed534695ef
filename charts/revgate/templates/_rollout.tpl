{{/* Part of the grace period in which a deleted pod may wait for the other members. 5 s remain for closing the files. */}}
{{- define "revgate.quorumWaitSeconds" -}}
{{- max 0 (sub .Values.terminationGracePeriodSeconds (add 5 .Values.config.drainTimeoutSeconds (include "revgate.shutdownDelaySeconds" .))) -}}
{{- end -}}

{{/* Refuses to skip 1.2, because older members cannot share a cluster with this version. commonLabels can replace the label. */}}
{{- define "revgate.validateInstalledVersion" -}}
{{- $label := "app.kubernetes.io/version" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "revgate.fullname" .) -}}
{{- $version := dig "metadata" "labels" $label "" $installed -}}
{{- if and (has $version (list "0.1.0" "1.0.0" "1.1.0")) (not (hasKey .Values.commonLabels $label)) -}}
{{- fail (printf "the installed release has the chart of revgate %s, but an upgrade to %s starts from 1.2. Upgrade to the chart and the image of 1.2 first." $version .Chart.AppVersion) -}}
{{- end -}}
{{- end -}}

{{/*
Refuses a rollout that would take the quorum. Kubernetes replaces the pods from the highest number down, and waits only for
pods with a higher number. Parameters: root, checksum (of the pod template).
*/}}
{{- define "revgate.validateRollout" -}}
{{- $root := .root -}}
{{- $fullname := include "revgate.fullname" $root -}}
{{- $installed := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $fullname -}}
{{- $count := min (dig "spec" "replicas" 0 $installed) $root.Values.replicaCount | int -}}
{{- $down := list -}}
{{- $stopped := 0 -}}
{{- range $number := until $count -}}
{{- $name := printf "%s-%d" $fullname $number -}}
{{- $pod := lookup "v1" "Pod" $root.Release.Namespace $name -}}
{{- $isReady := false -}}
{{- range dig "status" "conditions" list $pod -}}
{{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}{{ $isReady = true }}{{ end -}}
{{- end -}}
{{- if not $isReady -}}
{{- $down = append $down $name -}}
{{- else if ne (dig "metadata" "annotations" "checksum/pod" "" $pod) $.checksum -}}
{{- $stopped = add1 (len $down) -}}
{{- end -}}
{{- end -}}
{{- $tolerated := div (sub $count 1) 2 -}}
{{- if and (gt (len $down) $tolerated) (gt (dig "spec" "replicas" 0 $installed | int) $count) -}}
{{- fail (printf "this upgrade would scale down while %s is not ready, and the cluster would have no quorum. Wait until the pods are ready." (join " and " $down)) -}}
{{- end -}}
{{- if and $down (le (len $down) $tolerated) (gt $stopped $tolerated) (ne $root.Values.updateStrategy.type "OnDelete") -}}
{{- fail (printf "this upgrade would restart a member while %s is not ready, and the cluster would lose its quorum. Wait until all pods are ready. If this upgrade repairs that pod, add --set updateStrategy.type=OnDelete, delete the pod, and when it is ready, upgrade with --set updateStrategy.type=RollingUpdate." (join " and " $down)) -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the chart enables authentication. Members that follow etcd have its users, and refuse to change them. */}}
{{- define "revgate.managesAuth" -}}
{{- if and .Values.auth.enabled (not (include "revgate.followUrls" .)) }}true{{ end -}}
{{- end -}}

{{/* Refuses to drop auth.enabled, which a forgotten --reuse-values does too. */}}
{{- define "revgate.validateAuthStays" -}}
{{- $fullname := include "revgate.fullname" . -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $fullname -}}
{{- if and (not .Values.auth.enabled) (dig "metadata" "annotations" "revgate/auth" "" $installed) -}}
{{- fail (printf "auth.enabled is false, but the installed release has authentication. Keep the values of auth. To open the store to all clients, first run `revgate auth disable --user root` and `kubectl -n %s annotate statefulset %s revgate/auth-`, and then set auth.allowAnonymous=true." .Release.Namespace $fullname) -}}
{{- end -}}
{{- end -}}
