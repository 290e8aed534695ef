{{/* Not empty if an image name begins with a registry. As in container runtimes, a host has a dot or a port, or is localhost. */}}
{{- define "revgate.namesRegistry" -}}
{{- if regexMatch "^([^/]*[.:][^/]*|localhost)/" . }}true{{ end -}}
{{- end -}}

{{/* The map global.image, as JSON. A parent may use any global name for a value of another type, which the chart then ignores. */}}
{{- define "revgate.globalImage" -}}
{{- $image := (.Values.global).image -}}
{{- ternary $image dict (kindIs "map" $image) | toJson -}}
{{- end -}}

{{/* The registry in the global values, or nothing. */}}
{{- define "revgate.globalRegistry" -}}
{{- $found := "" -}}
{{- range list (.Values.global).imageRegistry (include "revgate.globalImage" . | fromJson).registry -}}
{{- if and (not $found) (kindIs "string" .) }}{{ $found = trimSuffix "/" . }}{{ end -}}
{{- end -}}
{{- $found -}}
{{- end -}}

{{/*
Decides on the global registry. The headless service records the result for the next upgrade, because the StatefulSet is deleted
when volumes are enlarged. Results:
  used    The images come from it.
  unused  There is none, or the values exclude it.
  kept    The release was installed by a chart that ignored it, so the images may be missing there.
*/}}
{{- define "revgate.globalRegistryState" -}}
{{- if not (include "revgate.globalRegistry" .) -}}
unused
{{- else if kindIs "bool" .Values.useGlobalRegistry -}}
{{- ternary "used" "unused" .Values.useGlobalRegistry -}}
{{- else -}}
{{- $service := lookup "v1" "Service" .Release.Namespace (include "revgate.headlessName" .) -}}
{{- $previous := dig "metadata" "annotations" "revgate/global-registry" "" $service -}}
{{- if eq $previous "used" -}}
used
{{- else if or .Values.image.registry (include "revgate.namesRegistry" .Values.image.repository) -}}
unused
{{- else if and $service (ne $previous "unused") (not (include "revgate.installedWithRegistry" .)) -}}
kept
{{- else -}}
used
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the image of the installed members names a registry. */}}
{{- define "revgate.installedWithRegistry" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "revgate.fullname" .) -}}
{{- range dig "spec" "template" "spec" "containers" list $installed -}}
{{- if eq .name "revgate" }}{{ include "revgate.namesRegistry" .image }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* The registry for an image that names none, or nothing. Parameters: root, name. */}}
{{- define "revgate.registryFor" -}}
{{- if and (not (include "revgate.namesRegistry" .name)) (eq (include "revgate.globalRegistryState" .root) "used") -}}
{{- include "revgate.globalRegistry" .root -}}
{{- end -}}
{{- end -}}

{{/* Image reference. Parameters: root, image, tag (default tag); optional: registry (default registry, which the global one replaces). */}}
{{- define "revgate.image" -}}
{{- $name := .image.repository -}}
{{- $registry := .image.registry -}}
{{- if or (not $registry) (eq $registry (.registry | default "")) -}}
{{- $registry = include "revgate.registryFor" (dict "root" .root "name" $name) | default $registry -}}
{{- end -}}
{{- if $registry }}{{ $name = printf "%s/%s" $registry $name }}{{ end -}}
{{- if .image.digest -}}
{{- printf "%s@%s" $name .image.digest -}}
{{- else -}}
{{- printf "%s:%s" $name (.image.tag | default .tag) -}}
{{- end -}}
{{- end -}}

{{- define "revgate.serverImage" -}}
{{- include "revgate.image" (dict "root" . "image" .Values.image "tag" .Chart.AppVersion) -}}
{{- end -}}

{{- define "revgate.toolsImage" -}}
{{- include "revgate.image" (dict "root" . "image" .Values.toolsImage "tag" "latest" "registry" "docker.io") -}}
{{- end -}}

{{- define "revgate.rcloneImage" -}}
{{- include "revgate.image" (dict "root" . "image" .Values.backup.s3.image "tag" "latest" "registry" "docker.io") -}}
{{- end -}}

{{/* Containers from the values, with the global registry. Parameters: root, containers. */}}
{{- define "revgate.extraContainers" -}}
{{- $containers := deepCopy .containers -}}
{{- range $container := $containers -}}
{{- with and .image (include "revgate.registryFor" (dict "root" $.root "name" (toString .image))) -}}
{{- $_ := set $container "image" (printf "%s/%v" . $container.image) -}}
{{- end -}}
{{- end -}}
{{- toYaml $containers -}}
{{- end -}}

{{/* The field imagePullSecrets of a pod, or nothing. A secret is a name, or a map with a name. */}}
{{- define "revgate.imagePullSecrets" -}}
{{- $secrets := list -}}
{{- range list .Values.image.pullSecrets (.Values.global).imagePullSecrets (include "revgate.globalImage" . | fromJson).pullSecrets -}}
{{- range ternary . (list .) (kindIs "slice" .) -}}
{{- $name := . -}}
{{- if kindIs "map" . }}{{ $name = .name }}{{ end -}}
{{- if and $name (kindIs "string" $name) }}{{ $secrets = append $secrets (dict "name" $name) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- /* Kubernetes gives the secrets of a service account only to pods that list none. The global ones must not displace them. */ -}}
{{- if and $secrets (not .Values.image.pullSecrets) -}}
{{- $account := lookup "v1" "ServiceAccount" .Release.Namespace (include "revgate.serviceAccountName" .) -}}
{{- $secrets = concat $secrets ($account.imagePullSecrets | default list) -}}
{{- end -}}
{{- with uniq $secrets }}{{ toYaml (dict "imagePullSecrets" .) }}{{ end -}}
{{- end -}}
