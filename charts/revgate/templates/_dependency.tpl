{{/* The path of the chart's values in those of its parents, with a final dot. Empty without a parent. */}}
{{- define "revgate.valuesPrefix" -}}
{{- range .Template.BasePath | trimSuffix "/templates" | splitList "/charts/" | rest }}{{ . }}.{{ end -}}
{{- end -}}

{{/* Not empty if this operation creates the store. An upgrade does so if it enables the chart as a dependency. */}}
{{- define "revgate.isNew" -}}
{{- if .Release.IsInstall -}}
true
{{- else if and (include "revgate.valuesPrefix" .) (lookup "v1" "ServiceAccount" .Release.Namespace "default") -}}
{{- /* The account shows that lookup works. Otherwise, every store would seem to be missing. */ -}}
{{- if not (lookup "v1" "Service" .Release.Namespace (include "revgate.headlessName" .)) }}true{{ end -}}
{{- end -}}
{{- end -}}

{{- define "revgate.validateDependency" -}}
{{- $prefix := include "revgate.valuesPrefix" . -}}
{{- /* Helm does not render a dependency whose condition is false. */ -}}
{{- if eq (toString .Values.enabled) "false" -}}
{{- if $prefix -}}
{{- fail (printf "%senabled is false, but Helm would install the chart. Add `condition: %s.enabled` to the dependency in the parent's Chart.yaml." $prefix .Chart.Name) -}}
{{- end -}}
{{- fail "enabled is false, but only the condition of a parent chart can disable this chart. Remove the value." -}}
{{- end -}}
{{- include "revgate.validateDistinctNames" . -}}
{{- $fullname := include "revgate.fullname" . -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $fullname -}}
{{- $names := list -}}
{{- range .spec.template.spec.containers }}{{ $names = append $names .name }}{{ end -}}
{{- if not (has "revgate" $names) -}}
{{- fail (printf "the StatefulSet %s exists, and does not run revgate. Choose another name with %sfullnameOverride." $fullname $prefix) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Refuses two copies of the chart with the same names or selectors. Renaming one would detach an installed store from its volumes.
The copies register their names in .Release, the only map that Helm shares between them.
*/}}
{{- define "revgate.validateDistinctNames" -}}
{{- $prefix := include "revgate.valuesPrefix" . -}}
{{- if and $prefix (kindIs "map" .Release) -}}
{{- $owners := get .Release "revgateNames" | default dict -}}
{{- $_ := set .Release "revgateNames" $owners -}}
{{- $claims := dict (print "the label app.kubernetes.io/name=" (include "revgate.name" .)) "nameOverride" -}}
{{- range list (include "revgate.fullname" .) (include "revgate.headlessName" .) -}}
{{- $_ := set $claims (print "the name " .) "fullnameOverride" -}}
{{- end -}}
{{- range $claim, $value := $claims -}}
{{- $owner := get $owners $claim | default $prefix -}}
{{- if ne $owner $prefix -}}
{{- fail (printf "two dependencies would both use %s. Set %s%s or %s%s, whichever is not installed yet." $claim $owner $value $prefix $value) -}}
{{- end -}}
{{- $_ := set $owners $claim $prefix -}}
{{- end -}}
{{- end -}}
{{- end -}}
