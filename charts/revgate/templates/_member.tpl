{{/* Pod template of the members. It contains all their settings, so a pod keeps those of its revision. */}}
{{- define "revgate.memberPod" -}}
{{- $fullname := include "revgate.fullname" . -}}
{{- $domain := include "revgate.headlessDomain" . -}}
{{- $scheme := include "revgate.scheme" . -}}
{{- $address := include "revgate.listenAddress" . -}}
{{- $backupUrl := (include "revgate.continuous" . | fromYaml).url -}}
{{- $backup := include "revgate.continuousAccess" (dict "root" . "url" $backupUrl) | fromYaml -}}
{{- $follow := include "revgate.followAccess" . | fromYaml -}}
metadata:
  labels:
    {{- include "revgate.memberLabels" . | nindent 4 }}
    {{- with merge (dict) .Values.podLabels .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    revgate/config: {{ include "revgate.configFile" . | quote }}
    {{- with merge (dict) .Values.podAnnotations .Values.commonAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  serviceAccountName: {{ include "revgate.serviceAccountName" . }}
  automountServiceAccountToken: false
  # Otherwise, a service named "revgate" or "etcd" would set variables with the prefix of revgate's settings.
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
  securityContext:
    {{- include "revgate.podSecurityContext" . | nindent 4 }}
  {{- with include "revgate.imagePullSecrets" . }}
  {{- . | nindent 2 }}
  {{- end }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ . }}
  {{- end }}
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- $selector := dict "matchLabels" (include "revgate.memberLabels" . | fromYaml) }}
  affinity:
    {{- with .Values.affinity }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- if not (hasKey .Values.affinity "podAntiAffinity") }}
    {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
    podAntiAffinity:
      {{- if eq .Values.separateNodes "required" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        {{- toYaml (list $term) | nindent 8 }}
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            {{- toYaml $term | nindent 12 }}
      {{- end }}
    {{- end }}
  {{- with .Values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- range . }}
    {{- toYaml (list (set (deepCopy .) "labelSelector" (.labelSelector | default $selector))) | nindent 4 }}
    {{- end }}
  {{- end }}
  {{- with .Values.initContainers }}
  initContainers:
    {{- include "revgate.extraContainers" (dict "root" $ "containers" .) | nindent 4 }}
  {{- end }}
  containers:
    - name: revgate
      image: {{ include "revgate.serverImage" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      # Stopping a pod does not remove its member from the cluster. When the pod restarts, it is the same member.
      args:
        - serve
        - --config-file=/etc/revgate/config/revgate.yaml
        - --data-dir=/data
        - --listen-client-urls={{ $scheme }}://{{ $address }}:2379
        - --advertise-client-urls={{ $scheme }}://$(REVGATE_NAME).{{ $domain }}:2379
        - --listen-peer-urls=https://{{ $address }}:2380
        - --initial-advertise-peer-urls={{ include "revgate.peerUrl" (dict "root" . "name" "$(REVGATE_NAME)") }}
        - --peer-cert-file=/etc/revgate/peer/tls.crt
        - --peer-key-file=/etc/revgate/peer/tls.key
        - --peer-trusted-ca-file=/etc/revgate/peer/ca.crt
        # All members share one certificate. Certificates that its CA has signed for other hosts are refused.
        - --peer-cert-allowed-hostname={{ $fullname }}-0.{{ $domain }}
        # Scaling up can reuse the volume of a removed member.
        - --rejoin
        {{- if .Values.metrics.ownPort.enabled }}
        - --listen-metrics-urls=http://{{ $address }}:{{ .Values.metrics.ownPort.port }}
        {{- end }}
        {{- if .Values.tls.client.enabled }}
        - --cert-file=/etc/revgate/tls/tls.crt
        - --key-file=/etc/revgate/tls/tls.key
        - --tls-min-version={{ .Values.tls.client.minVersion }}
        {{- if .Values.tls.client.clientCertAuth }}
        - --client-cert-auth=true
        - --trusted-ca-file=/etc/revgate/tls/ca.crt
        {{- end }}
        {{- end }}
        {{- with .Values.auth.token }}
        {{- if eq .type "jwt" }}
        - --auth-token=jwt,pub-key=/etc/revgate/jwt/jwt.pub,priv-key=/etc/revgate/jwt/jwt.key,sign-method={{ .jwt.signMethod }},ttl={{ .ttlSeconds }}s
        {{- else }}
        - --auth-token=simple
        - --auth-token-ttl={{ .ttlSeconds }}
        {{- end }}
        {{- end }}
        {{- with include "revgate.audience" . }}
        - {{ print "--oidc-issuer=" (include "revgate.issuer" $) | quote }}
        - {{ print "--oidc-audience=" . | quote }}
        {{- end }}
        {{- if include "revgate.asksApiServer" . }}
        - --oidc-ca-file=/etc/revgate/issuer/ca.crt
        - --oidc-token-file=/etc/revgate/issuer/token
        {{- end }}
        {{- range .Values.config.extraArgs }}
        - {{ . | quote }}
        {{- end }}
      env:
        - name: REVGATE_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: REVGATE_INITIAL_CLUSTER
          valueFrom:
            configMapKeyRef:
              name: {{ $fullname }}-members
              key: initial-cluster
        - name: REVGATE_FORCE_NEW_CLUSTER
          valueFrom:
            configMapKeyRef:
              name: {{ $fullname }}-members
              key: force-new-cluster
        - name: REVGATE_PEER_HOOKS
          value: "true"
        {{- if not (hasKey .Values.config.settings "quorum-wait") }}
        - name: REVGATE_QUORUM_WAIT
          value: {{ include "revgate.quorumWaitSeconds" . }}s
        {{- end }}
        {{- /* The API server refuses a duplicate name in server-side apply. */}}
        {{- if and (include "revgate.isOpen" .) (not (has "REVGATE_ALLOW_ANONYMOUS" (include "revgate.givenVariables" . | fromJsonArray))) }}
        - name: REVGATE_ALLOW_ANONYMOUS
          value: "true"
        {{- end }}
        {{- if include "revgate.managesAuth" . }}
        - name: REVGATE_ROOT_PASSWORD_FILE
          value: /etc/revgate/root/password
        {{- end }}
        {{- with $backup.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with $follow.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $backup.envFrom }}
      envFrom:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      ports:
        - name: client
          containerPort: 2379
        - name: peer
          containerPort: 2380
        {{- if .Values.metrics.ownPort.enabled }}
        - name: metrics
          containerPort: {{ .Values.metrics.ownPort.port }}
        {{- end }}
      startupProbe:
        {{- include "revgate.probeAction" (dict "root" . "path" "/livez") | nindent 8 }}
        {{- toYaml .Values.startupProbe | nindent 8 }}
      livenessProbe:
        {{- include "revgate.probeAction" (dict "root" . "path" "/livez") | nindent 8 }}
        {{- toYaml .Values.livenessProbe | nindent 8 }}
      readinessProbe:
        {{- include "revgate.probeAction" (dict "root" . "path" "/readyz?exclude=disk_space") | nindent 8 }}
        {{- toYaml .Values.readinessProbe | nindent 8 }}
      {{- with int (include "revgate.shutdownDelaySeconds" .) }}
      # Nodes and proxies still send new connections to a deleted pod until they have removed its endpoint.
      lifecycle:
        preStop:
          sleep:
            seconds: {{ . }}
      {{- end }}
      securityContext:
        {{- toYaml .Values.containerSecurityContext | nindent 8 }}
      {{- with .Values.resources }}
      resources:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      volumeMounts:
        - name: data
          mountPath: /data
        - name: peer-tls
          mountPath: /etc/revgate/peer
          readOnly: true
        - name: config
          mountPath: /etc/revgate/config
          readOnly: true
        {{- if include "revgate.managesAuth" . }}
        - name: root
          mountPath: /etc/revgate/root
          readOnly: true
        {{- end }}
        {{- if .Values.tls.client.enabled }}
        - name: tls
          mountPath: /etc/revgate/tls
          readOnly: true
        {{- end }}
        {{- if include "revgate.asksApiServer" . }}
        - name: issuer
          mountPath: /etc/revgate/issuer
          readOnly: true
        {{- end }}
        {{- if eq .Values.auth.token.type "jwt" }}
        - name: jwt
          mountPath: /etc/revgate/jwt
          readOnly: true
        {{- end }}
        {{- with $backup.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with $follow.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with .Values.sidecars }}
    {{- include "revgate.extraContainers" (dict "root" $ "containers" .) | nindent 4 }}
    {{- end }}
  volumes:
    - name: peer-tls
      secret:
        secretName: {{ include "revgate.peerSecretName" . }}
        defaultMode: 0440
    - name: config
      downwardAPI:
        items:
          - path: revgate.yaml
            fieldRef:
              fieldPath: metadata.annotations['revgate/config']
    {{- if include "revgate.managesAuth" . }}
    - name: root
      secret:
        secretName: {{ include "revgate.authSecretName" . }}
        defaultMode: 0440
        items:
          - key: {{ .Values.auth.existingSecretKey }}
            path: password
    {{- end }}
    {{- if not .Values.persistence.enabled }}
    - name: data
      emptyDir: {}
    {{- end }}
    {{- if .Values.tls.client.enabled }}
    - name: tls
      secret:
        secretName: {{ include "revgate.tlsSecretName" . }}
        defaultMode: 0440
    {{- end }}
    {{- if include "revgate.asksApiServer" . }}
    - name: issuer
      projected:
        sources:
          - serviceAccountToken: {path: token, expirationSeconds: 3600}
          - configMap: {name: kube-root-ca.crt}
    {{- end }}
    {{- if eq .Values.auth.token.type "jwt" }}
    - name: jwt
      secret:
        secretName: {{ .Values.auth.token.jwt.existingSecret }}
        defaultMode: 0440
    {{- end }}
    {{- with $backup.volumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- with $follow.volumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}
