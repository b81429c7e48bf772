{{- include "metallb-py.init" . }}
{{- $values := .Values.prometheus.prometheusRule }}
{{- if $values.enabled }}
{{- $name := .Names.metallb | ternary .Names.fullname (print .Names.prefix "metallb") }}
{{- $shipped := include "metallb-py.file" (list . "manifests/alerts.yaml") | fromYaml }}
{{- $settingsByAlert := dict
      "MetalLBStaleConfig" $values.staleConfig
      "MetalLBConfigNotLoaded" $values.configNotLoaded
      "MetalLBAddressPoolExhausted" $values.addressPoolExhausted
      "MetalLBAddressPoolUsage75Percent" $values.addressPoolUsage
      "MetalLBBGPSessionDown" $values.bgpSessionDown }}
{{- /* These would fire for ever without the component that they watch. */}}
{{- $allocates := and .Values.controller.enabled (ne .Values.controller.webhookMode "onlywebhook") }}
{{- $withoutSubject := dict "MetalLBNoLeader" (not $allocates) "MetalLBAddressNotAnnounced" (not .Values.speaker.enabled) }}
{{- $rules := list }}
{{- range $rule := (first $shipped.spec.groups).rules }}
  {{- $_ := set $rule "expr" (replace `"metallb-system"` (quote $.Release.Namespace) $rule.expr) }}
  {{- $settings := get $settingsByAlert $rule.alert | default $values.otherAlerts }}
  {{- if or (not $settings.enabled) (get $withoutSubject $rule.alert) }}
  {{- else if eq $rule.alert "MetalLBAddressPoolUsage75Percent" }}
    {{- /* The pattern for every configured threshold. */}}
    {{- range $settings.thresholds }}
      {{- $copy := toYaml $rule | replace "75" (toString .percent) | fromYaml }}
      {{- $rules = append $rules (dict "rule" $copy "labels" (list .labels) "excludePools" $settings.excludePools) }}
    {{- end }}
  {{- else if not (hasPrefix "MetalLBAddressPoolUsage" $rule.alert) }}
    {{- $rules = append $rules (dict "rule" $rule "labels" (list $rule.labels $settings.labels) "excludePools" $settings.excludePools) }}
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
