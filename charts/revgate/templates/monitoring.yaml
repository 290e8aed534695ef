{{- $fullname := include "revgate.fullname" . -}}
{{- /* Releases with the same name can share a namespace for monitoring, so names in another namespace end in the release's own. */ -}}
{{- $suffixes := dict -}}
{{- range $kind := list "serviceMonitor" "prometheusRule" "dashboards" -}}
{{- $namespace := get (get $.Values.metrics $kind | default dict) "namespace" | default $.Release.Namespace -}}
{{- $_ := set $suffixes $kind (ternary "" (printf ".%s" $.Release.Namespace) (eq $namespace $.Release.Namespace)) -}}
{{- end -}}
{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "revgate.metadata" (dict "root" $ "name" (print $fullname $suffixes.serviceMonitor) "namespace" .namespace "labels" .labels) | nindent 2 }}
spec:
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace }}]
  selector:
    matchLabels:
      {{- include "revgate.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: {{ ternary "metrics" "client" $.Values.metrics.ownPort.enabled }}
      path: /metrics
      interval: {{ .interval }}
      scrapeTimeout: {{ .scrapeTimeout }}
      {{- if and $.Values.tls.client.enabled (not $.Values.metrics.ownPort.enabled) }}
      scheme: https
      tlsConfig:
        {{- if .tlsConfig }}
        {{- toYaml .tlsConfig | nindent 8 }}
        {{- else }}
        ca:
          secret:
            name: {{ include "revgate.tlsSecretName" $ }}
            key: ca.crt
        serverName: {{ include "revgate.serviceHost" $ }}
        {{- end }}
      {{- end }}
      relabelings:
        # Fixed job name for the rules, and an instance name that does not change when a pod restarts.
        - targetLabel: job
          replacement: {{ $fullname }}
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
        {{- with .relabelings }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .metricRelabelings }}
      metricRelabelings:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
{{- with .Values.metrics.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "revgate.metadata" (dict "root" $ "name" (print $fullname $suffixes.prometheusRule) "namespace" .namespace "labels" .labels) | nindent 2 }}
spec:
  groups:
    {{- $this := printf "job=\"%s\", namespace=\"%s\"" $fullname $.Release.Namespace }}
    {{- $backup := printf "cronjob=\"%s-backup\", namespace=\"%s\"" $fullname $.Release.Namespace }}
    {{- $sections := dict }}
    {{- range $.Files.Get "files/runbook.md" | splitList "\n## " }}
    {{- $section := splitn "\n" 2 . }}
    {{- $_ := set $sections $section._0 (trim $section._1) }}
    {{- end }}
    {{- range $file := list "files/recording.rules.yaml" "files/alerts.rules.yaml" }}
    {{- $text := $.Files.Get $file | replace "job=~\".*revgate.*\"" $this | replace "grafana/runbook.md#" (printf "%s#" $.Values.metrics.prometheusRule.runbookUrl) }}
    {{- $text = $text | replace "cronjob=~\".*revgate.*-backup\"" $backup | replace "> 26 * 3600" (printf "> %d * 3600" (int $.Values.backup.alertAfterHours)) }}
    {{- $text = $text | replace "cronjob=~\".*revgate.*-verify\"" (printf "cronjob=\"%s-verify\", namespace=\"%s\"" $fullname $.Release.Namespace) }}
    {{- range $group := (fromYaml $text).groups }}
    - name: {{ printf "%s.%s.%s" $.Release.Namespace $fullname $group.name }}
      rules:
        {{- range $rule := $group.rules }}
        {{- /* Recorded series keep their labels, so alerts on them are limited to this release too. */}}
        {{- if not (has (get $rule "alert") $.Values.metrics.prometheusRule.disabled) }}
        {{- $expression := $rule.expr }}
        {{- if $rule.alert }}
        {{- $expression = regexReplaceAll "\\b(instance(?:_type)?:\\w+:\\w+)" $expression (printf "${1}{%s}" $this) }}
        {{- if not $.Values.metrics.prometheusRule.runbookUrl }}
        {{- $_ := set (unset $rule.annotations "runbook_url") "runbook" (get $sections $rule.alert) }}
        {{- end }}
        {{- end }}
        - {{- toYaml (set $rule "expr" $expression) | nindent 10 }}
        {{- end }}
        {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- with .Values.metrics.dashboards }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "revgate.metadata" (dict "root" $ "name" (print $fullname "-dashboard" $suffixes.dashboards) "namespace" .namespace "labels" (dict .label .labelValue) "annotations" .annotations) | nindent 2 }}
data:
  {{- /* Grafana stops saving all dashboards of a provider if two have the same uid or title. A uid has at most 40 characters. */}}
  {{- $release := printf "%s/%s" $.Release.Namespace $fullname }}
  {{- $dashboard := $.Files.Get "files/dashboard.json" | mustFromJson }}
  {{- $_ := set $dashboard "uid" (printf "revgate-%s" (sha256sum $release | trunc 32)) }}
  {{- $_ := set $dashboard "title" (printf "revgate %s" $release) }}
  {{- $selected := dict "job" $fullname "namespace" $.Release.Namespace }}
  {{- range $variable := $dashboard.templating.list }}
  {{- with get $selected $variable.name }}
  {{- $_ := set $variable "current" (dict "selected" true "text" (list .) "value" (list .)) }}
  {{- end }}
  {{- end }}
  {{- /* The sidecar writes the files of all namespaces into one directory. */}}
  {{ $.Release.Namespace }}_{{ $fullname }}.json: |-
    {{- mustToRawJson $dashboard | nindent 4 }}
{{- end }}
{{- end }}
