{{- /* Renders no object. Rejects what would do harm, before anything changes. */}}
{{- include "metallb-py.init" . }}

{{- if .Values.configInline }}
  {{- fail "configInline is not supported: convert it with `lbctl migrate convert values.yaml`, apply the result and remove the key" }}
{{- end }}

{{- if .Values.fastFailover.enabled }}
  {{- if semverCompare "< 1.30.0-0" .Capabilities.KubeVersion.Version }}
    {{- fail "fastFailover.enabled needs ValidatingAdmissionPolicy: upgrade to Kubernetes 1.30 or turn it off" }}
  {{- else if not .Values.speaker.memberlist.enabled }}
    {{- fail "fastFailover.enabled needs memberlist to detect dead nodes: set speaker.memberlist.enabled=true" }}
  {{- end }}
{{- end }}

{{- if and .Values.trafficSteering.enabled (not .Values.speaker.memberlist.enabled) }}
  {{- fail "trafficSteering.enabled needs memberlist to follow the other nodes: set speaker.memberlist.enabled=true" }}
{{- end }}

{{- if and .Running.naming (ne .Running.naming .Names.scheme) }}
  {{- fail (printf "naming: changing it would replace all speakers at once. Set naming=%s, which this release uses" .Running.naming) }}
{{- end }}

{{- range $component, $live := .Running.workloads }}
  {{- $names := get $.Names $component }}
  {{- if and $.Names.metallb (or (ne $live.metadata.name $names.name) (not (deepEqual $live.spec.selector.matchLabels $names.selector))) }}
    {{- fail (printf "these values would change the name or selector of %s. Pass the release's values (--reuse-values), or set fullnameOverride=%s and nameOverride=%s"
          $live.metadata.name (trimSuffix (print "-" $component) $live.metadata.name) (get $live.spec.selector.matchLabels "app.kubernetes.io/name")) }}
  {{- end }}
{{- end }}

{{- if .Running.metallb }}
  {{- with include "metallb-py.liveNames" (list . "metallb.io/v1beta1" "AddressPool") }}
    {{- fail (printf "AddressPools (%s) are not read, so their Services would lose their IPs. Replace them with the output of `lbctl migrate convert` first" .) }}
  {{- end }}
{{- end }}

{{- if not .Values.migration.confirm }}
  {{- with include "metallb-py.losses" . }}
    {{- fail (printf "nothing was changed, because this upgrade has side effects:%s\nSet migration.confirm=true to proceed." .) }}
  {{- end }}
{{- end }}

{{- /* `helm template` and parent charts do not show NOTES.txt. */}}
{{- range $feature, $obstacle := .LeftOut }}
# left out: {{ $feature }}, because {{ $obstacle }}
{{- end }}
{{- range keys .Ignored | sortAlpha }}
# ignored value: {{ . }}
{{- end }}
