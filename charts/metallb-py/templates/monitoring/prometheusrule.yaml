{{- include "metallb-py.init" . }}
{{- $values := .Values.prometheus.prometheusRule }}
{{- if $values.enabled }}
{{- $name := .Names.metallb | ternary .Names.fullname (print .Names.prefix "metallb") }}
{{- $shipped := include "metallb-py.file" (list . "manifests/alerts.yaml") | fromYaml }}
{{- $settingsByAlert := dict
      "MetalLBStaleConfig" $values.staleConfig
      "MetalLBConfigNotLoaded" $values.configNotLoaded
      "MetalLBAddressPoolExhausted" $values.addressPoolExhausted
      "MetalLBBGPSessionDown" $values.bgpSessionDown }}
{{- /* These would fire for ever without the component that they watch. */}}
{{- $allocates := and .Values.controller.enabled (ne .Values.controller.webhookMode "onlywebhook") }}
{{- $withoutSubject := dict "MetalLBNoLeader" (not $allocates) "MetalLBAddressNotAnnounced" (not .Values.speaker.enabled) }}
{{- $rules := list }}
{{- range $rule := (first $shipped.spec.groups).rules }}
  {{- $_ := set $rule "expr" (replace `"metallb-system"` (quote $.Release.Namespace) $rule.expr) }}
  {{- $settings := get $settingsByAlert $rule.alert | default $values.otherAlerts }}
  {{- if and $settings.enabled (not (get $withoutSubject $rule.alert)) }}
    {{- $rules = append $rules (dict "rule" $rule "labels" (list $rule.labels $settings.labels) "excludePools" $settings.excludePools) }}
  {{- end }}
{{- end }}
{{- /* A pool that fills up hurts nobody yet, so these alerts are only for those who set one of their values. */}}
{{- $usage := $values.addressPoolUsage }}
{{- if kindIs "invalid" $usage.enabled | ternary (or $usage.thresholds $usage.excludePools) $usage.enabled }}
  {{- $asMetalLB := list (dict "percent" 75 "labels" (dict "severity" "warning")) (dict "percent" 85 "labels" (dict "severity" "warning")) (dict "percent" 95 "labels" (dict "severity" "critical")) }}
  {{- range $usage.thresholds | default $asMetalLB }}
    {{- $rule := include "metallb-py.usageAlert" .percent | fromYaml }}
    {{- $rules = append $rules (dict "rule" $rule "labels" (list .labels) "excludePools" $usage.excludePools) }}
  {{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "metallb-py.labelsWith" (list . $values.additionalLabels) | nindent 4 }}
  annotations: {{- include "metallb-py.stringMap" (list $values.annotations) | nindent 4 }}
spec:
  groups:
  - name: {{ $name }}.rules
    rules:
    {{- range $rules }}
    - alert: {{ .rule.alert }}
      {{- if .excludePools }}
      expr: {{ .rule.expr | replace "_total)" (printf "_total{pool!~%q})" .excludePools) | quote }}
      {{- else }}
      expr: {{ quote .rule.expr }}
      {{- end }}
      labels: {{- include "metallb-py.stringMap" .labels | nindent 8 }}
      {{- omit .rule "alert" "expr" "labels" | toYaml | nindent 6 }}
    {{- end }}
    {{- with $values.extraAlerts }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}

{{- define "metallb-py.usageAlert" -}}
alert: MetalLBAddressPoolUsage{{ . }}Percent
expr: >-
  100 * max by (namespace, pool) (metallb_allocator_ipv4_addresses_in_use_total)
  / max by (namespace, pool) (metallb_allocator_ipv4_addresses_total) > {{ . }}
  or 100 * max by (namespace, pool) (metallb_allocator_ipv6_addresses_in_use_total)
  / max by (namespace, pool) (metallb_allocator_ipv6_addresses_total) > {{ . }}
annotations:
  summary: "more than {{ . }} % of an IP family of pool {{`{{ $labels.pool }}`}} is in use"
  description: "Pool {{`{{ $labels.pool }}`}} is more than {{ . }} % full in an IP family. Add addresses before it runs out."
{{- end }}
