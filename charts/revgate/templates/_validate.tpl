{{/* Checks combinations of values. values.schema.json checks single values. Each error says what to change. */}}
{{- define "revgate.validate" -}}
{{- include "revgate.validateDependency" . -}}
{{- include "revgate.validateInstalledVersion" . -}}
{{- $client := .Values.tls.client -}}
{{- $peer := .Values.tls.peer -}}
{{- if and (gt (int .Values.replicaCount) 1) (eq (toString .Values.podManagementPolicy) "OrderedReady") -}}
{{- fail "podManagementPolicy OrderedReady needs replicaCount 1: no member becomes ready without the others, so all pods must start together. Set it to Parallel. If the release is installed, first delete its StatefulSet with --cascade=orphan." -}}
{{- end -}}
{{- if and $peer.existingSecret $peer.certManager.enabled -}}
{{- fail "tls.peer.existingSecret and tls.peer.certManager.enabled are both set. Remove one of them." -}}
{{- end -}}
{{- if and $peer.certManager.enabled (not $peer.certManager.issuerRef.name) -}}
{{- fail "tls.peer.certManager.enabled needs tls.peer.certManager.issuerRef.name." -}}
{{- end -}}
{{- if and .Values.ingress.enabled (not .Values.ingress.host) -}}
{{- fail "ingress.enabled needs ingress.host." -}}
{{- end -}}
{{- if and .Values.httpRoute.enabled (not .Values.httpRoute.parentRefs) -}}
{{- fail "httpRoute.enabled needs a gateway in httpRoute.parentRefs." -}}
{{- end -}}
{{- if and .Values.backup.s3.bucket .Values.backup.existingClaim -}}
{{- fail "backup.s3.bucket and backup.existingClaim are both set. Remove one of them." -}}
{{- end -}}
{{- if and .Values.restore.file (not .Values.persistence.enabled) -}}
{{- fail "restore.file needs persistence.enabled." -}}
{{- end -}}
{{- include "revgate.validateContinuous" . -}}
{{- include "revgate.validateFollow" . -}}
{{- include "revgate.validateQuotas" . -}}
{{- if le (int .Values.terminationGracePeriodSeconds) (int .Values.config.drainTimeoutSeconds) -}}
{{- fail (printf "terminationGracePeriodSeconds is %d, but config.drainTimeoutSeconds is %d: a member would be killed while it waits for its clients. Make the first longer." (int .Values.terminationGracePeriodSeconds) (int .Values.config.drainTimeoutSeconds)) -}}
{{- end -}}
{{- with int .Values.shutdownDelaySeconds -}}
{{- if not (include "revgate.canDelayShutdown" $) -}}
{{- fail (printf "shutdownDelaySeconds needs Kubernetes 1.30 or later, but the version is %s. Remove the value." $.Capabilities.KubeVersion.Version) -}}
{{- end -}}
{{- $needed := add . $.Values.config.drainTimeoutSeconds -}}
{{- if le (int64 $.Values.terminationGracePeriodSeconds) $needed -}}
{{- fail (printf "terminationGracePeriodSeconds is %d, but shutdownDelaySeconds and config.drainTimeoutSeconds add up to %d: a member would be killed while it waits for its clients. Make the first longer." (int $.Values.terminationGracePeriodSeconds) $needed) -}}
{{- end -}}
{{- end -}}
{{- $set := list "name" "config-file" "data-dir" "listen-client-urls" "advertise-client-urls" "listen-metrics-urls" "listen-peer-urls" "initial-advertise-peer-urls" "initial-cluster" "force-new-cluster" "rejoin" "peer-hooks" "root-password-file" "peer-cert-file" "peer-key-file" "peer-trusted-ca-file" "peer-cert-allowed-hostname" "peer-transport-security" "cert-file" "key-file" "trusted-ca-file" "client-cert-auth" "tls-min-version" "client-transport-security" "auth-token" "auth-token-ttl" -}}
{{- $own := append (keys (include "revgate.configOwn" . | fromYaml)) "max-connections" -}}
{{- range $name, $value := .Values.config.settings -}}
{{- if has $name $set -}}
{{- fail (printf "config.settings has %s, which the chart sets itself from tls, auth, metrics and the pod. Remove it." $name) -}}
{{- else if has $name $own -}}
{{- fail (printf "config.settings has %s, which has a separate value in config or console. Set that value instead." $name) -}}
{{- end -}}
{{- end -}}
{{- if $client.enabled -}}
{{- if and (not $client.existingSecret) (not $client.certManager.enabled) -}}
{{- fail "tls.client.enabled needs a certificate: set tls.client.existingSecret, or tls.client.certManager.enabled." -}}
{{- end -}}
{{- if and $client.existingSecret $client.certManager.enabled -}}
{{- fail "tls.client.existingSecret and tls.client.certManager.enabled are both set, but the certificate comes from one of them. Remove the other." -}}
{{- end -}}
{{- if and $client.certManager.enabled (not $client.certManager.issuerRef.name) -}}
{{- fail "tls.client.certManager.enabled needs tls.client.certManager.issuerRef.name." -}}
{{- end -}}
{{- if $client.clientCertAuth -}}
{{- if not (include "revgate.jobsSecretName" .) -}}
{{- fail "tls.client.clientCertAuth needs tls.client.jobsSecret: the jobs of the chart need a client certificate." -}}
{{- end -}}
{{- if and .Values.metrics.serviceMonitor.enabled (not .Values.metrics.ownPort.enabled) (not .Values.metrics.serviceMonitor.tlsConfig) -}}
{{- fail "tls.client.clientCertAuth with metrics.serviceMonitor.enabled needs metrics.ownPort.enabled, or metrics.serviceMonitor.tlsConfig with a client certificate for Prometheus." -}}
{{- end -}}
{{- end -}}
{{- else if or $client.existingSecret $client.certManager.enabled $client.clientCertAuth $client.jobsSecret -}}
{{- fail "tls.client has a certificate or clientCertAuth, but tls.client.enabled is false: clients would be served without TLS. Set tls.client.enabled to true, or remove the other values." -}}
{{- end -}}
{{- include "revgate.validateAccounts" . -}}
{{- if .Values.auth.enabled -}}
{{- if not (or .Values.auth.rootPassword .Values.auth.existingSecret (include "revgate.managesAuth" .)) -}}
{{- fail "auth.enabled with follow.endpoints needs the password of etcd's root, because the users come from etcd: set auth.rootPassword, or auth.existingSecret." -}}
{{- end -}}
{{- if and .Values.auth.rootPassword .Values.auth.existingSecret -}}
{{- fail "auth.rootPassword and auth.existingSecret are both set, but the password comes from one of them. Remove the other." -}}
{{- end -}}
{{- else if or .Values.auth.rootPassword .Values.auth.existingSecret -}}
{{- fail "auth has a password, but auth.enabled is false: everybody could write. Set auth.enabled to true, or remove the password." -}}
{{- end -}}
{{- include "revgate.validateRootSecret" . -}}
{{- if and (eq .Values.auth.token.type "jwt") (not .Values.auth.token.jwt.existingSecret) -}}
{{- fail "auth.token.type is jwt: set auth.token.jwt.existingSecret to a secret with jwt.pub and jwt.key." -}}
{{- end -}}
{{- if and .Values.metrics.ownPort.enabled (eq (int .Values.metrics.ownPort.port) 2379 2380) -}}
{{- fail (printf "metrics.ownPort.port is %d, which is the client or peer port. Choose another port." (int .Values.metrics.ownPort.port)) -}}
{{- end -}}
{{- if and .Values.service.nodePort (eq .Values.service.type "ClusterIP") -}}
{{- fail "service.nodePort is set, but service.type is ClusterIP, which has no node port. Set service.type to NodePort or LoadBalancer." -}}
{{- end -}}
{{- end -}}
