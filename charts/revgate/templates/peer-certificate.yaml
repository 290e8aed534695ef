{{- $name := include "revgate.peerSecretName" . }}
{{- $hosts := printf "*.%s" (include "revgate.headlessDomain" .) }}
{{- with .Values.tls.peer }}
{{- if .certManager.enabled }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "revgate.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec:
  secretName: {{ $name }}
  commonName: {{ $name }}
  duration: {{ .certManager.duration }}
  renewBefore: {{ .certManager.renewBefore }}
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  dnsNames: [{{ $hosts | quote }}]
  issuerRef:
    {{- toYaml .certManager.issuerRef | nindent 4 }}
{{- else if not .existingSecret }}
# Upgrades keep the certificate. The key of its CA is not stored, so the CA cannot sign another certificate.
apiVersion: v1
kind: Secret
metadata:
  {{- include "revgate.metadata" (dict "root" $ "name" $name) | nindent 2 }}
type: kubernetes.io/tls
data:
  {{- with lookup "v1" "Secret" $.Release.Namespace $name }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- $days := 3650 }}
  {{- $authority := genCAWithKey (printf "%s-ca" $name) $days (genPrivateKey "ecdsa") }}
  {{- $certificate := genSignedCertWithKey $name nil (list $hosts) $days $authority (genPrivateKey "ecdsa") }}
  ca.crt: {{ $authority.Cert | b64enc }}
  tls.crt: {{ $certificate.Cert | b64enc }}
  tls.key: {{ $certificate.Key | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
