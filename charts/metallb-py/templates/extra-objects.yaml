{{- include "metallb-py.init" . }}
{{- range $index, $entry := .Values.extraObjects }}
  {{- $documents := list (toYaml $entry) }}
  {{- if kindIs "string" $entry }}{{ $documents = regexSplit "(?m)^---.*$" (tpl $entry $) -1 }}{{ end }}
  {{- range $documents }}
    {{- $object := fromYaml . }}
    {{- if not $object }}{{ continue }}{{ end }}
    {{- if not (and $object.apiVersion $object.kind (kindIs "map" $object.metadata) $object.metadata.name) }}
      {{- fail (printf "extraObjects[%d] is no Kubernetes object: it needs apiVersion, kind and metadata.name" $index) }}
    {{- end }}
    {{- if hasPrefix "metallb.io/" $object.apiVersion }}
      {{- $object = include "metallb-py.configurationObject" (list $ $object) | fromYaml }}
    {{- end }}
---
{{ toYaml $object }}
  {{- end }}
{{- end }}

{{- /*
(list $ OBJECT): a pool or another resource of ours, which no tool may delete.

Helm rejects an object whose CRD is not installed yet, but it reads a hook only when it runs it. So such an object is created by
a hook, a List around it, and has the marks by which the next upgrade adopts it. Without a deletion policy, Helm would delete a hook's
objects before it creates them. Argo CD, which cannot look at the cluster, applies CRDs first by itself.
*/}}
{{- define "metallb-py.configurationObject" -}}
{{- $root := first . }}
{{- $object := last . }}
{{- $kept := dict "helm.sh/resource-policy" "keep" "kustomize.toolkit.fluxcd.io/prune" "disabled" }}
{{- $_ := merge $object.metadata (dict "namespace" $root.Release.Namespace "annotations" $kept) }}
{{- $syncOptions := get $object.metadata.annotations "argocd.argoproj.io/sync-options" | printf "%s,Prune=false,Delete=false" }}
{{- $_ := set $object.metadata.annotations "argocd.argoproj.io/sync-options" (splitList "," $syncOptions | compact | uniq | join ",") }}
{{- if $root.Running.visible }}
  {{- $owner := dict "meta.helm.sh/release-name" $root.Release.Name "meta.helm.sh/release-namespace" $root.Release.Namespace }}
  {{- $_ := merge $object.metadata (dict "labels" (dict "app.kubernetes.io/managed-by" "Helm") "annotations" $owner) }}
  {{- if not ($root.Capabilities.APIVersions.Has (print $object.apiVersion "/" $object.kind)) }}
    {{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-delete-policy" "never" }}
    {{- $object = dict "apiVersion" "v1" "kind" "List" "metadata" (dict "name" $object.metadata.name "annotations" $hook) "items" (list $object) }}
  {{- end }}
{{- end }}
{{- toYaml $object }}
{{- end }}
