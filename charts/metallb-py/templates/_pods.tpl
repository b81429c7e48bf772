{{/* What the controller's and the speaker's Pods have in common. Each takes (list $ COMPONENT). */}}

{{- define "metallb-py.podMetadata" -}}
{{- $root := first . }}
{{- $values := get $root.Values (last .) }}
{{- $names := get $root.Names (last .) }}
{{- $scrape := dict }}
{{- if $root.Values.prometheus.scrapeAnnotations }}
  {{- $scrape = dict "prometheus.io/scrape" "true" "prometheus.io/scheme" "https" "prometheus.io/port" $root.Values.prometheus.metricsPort }}
{{- end -}}
labels: {{- include "metallb-py.stringMap" (list $names.labels $values.labels $names.selector) | nindent 2 }}
annotations: {{- include "metallb-py.stringMap" (list $scrape $values.podAnnotations) | nindent 2 }}
{{- end }}

{{- define "metallb-py.podSpec" -}}
{{- $root := first . }}
{{- $values := get $root.Values (last .) -}}
serviceAccountName: {{ (get $root.Names (last .)).serviceAccount | quote }}
priorityClassName: {{ $values.priorityClassName | quote }}
nodeSelector: {{- include "metallb-py.stringMap" (list (dict "kubernetes.io/os" "linux") $values.nodeSelector) | nindent 2 }}
{{- with $root.Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $values.runtimeClassName }}
runtimeClassName: {{ quote . }}
{{- end }}
{{- $affinity := deepCopy $values.affinity }}
{{- if and (eq (last .) "controller") $values.imageNodes (hasPrefix "localhost/" $root.Images.controller.repository) }}
  {{- include "metallb-py.requireNodes" (dict "affinity" $affinity "nodes" $values.imageNodes) }}
{{- end }}
{{- with $affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* Narrows `.affinity` to `.nodes`. Terms are alternatives, and can name only one node, so each is repeated for each node. */}}
{{- define "metallb-py.requireNodes" -}}
{{- $nodeAffinity := .affinity.nodeAffinity | default dict }}
{{- $required := $nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution | default dict }}
{{- $terms := list }}
{{- range $term := $required.nodeSelectorTerms | default (list dict) }}
  {{- range $.nodes }}
    {{- $name := dict "key" "metadata.name" "operator" "In" "values" (list (toString .)) }}
    {{- $terms = append $terms (set (deepCopy $term) "matchFields" (append ($term.matchFields | default list) $name)) }}
  {{- end }}
{{- end }}
{{- $_ := set $nodeAffinity "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" $terms) }}
{{- $_ := set .affinity "nodeAffinity" $nodeAffinity }}
{{- end }}

{{- define "metallb-py.args" -}}
{{- $all := (first .).Values }}
{{- $values := get $all (last .) }}
{{- if not $values.command -}}
- {{ last . }}
{{ end -}}
- --port={{ int $all.prometheus.metricsPort }}
- --log-level={{ $values.logLevel }}
{{- if ne (int $values.livenessProbe.port) 17472 }}
- --health-probe-port={{ int $values.livenessProbe.port }}
{{- end }}
{{- with $all.loadBalancerClass }}
- --lb-class={{ . }}
{{- end }}
{{- with $all.tls.cipherSuites }}
- --tls-cipher-suites={{ . }}
{{- end }}
{{- with $all.tls.curvePreferences }}
- --tls-curve-preferences={{ . }}
{{- end }}
{{- with $all.tls.minVersion }}
- --tls-min-version={{ . }}
{{- end }}
{{- if get $all.tls (print (last .) "MetricsTLSSecret") }}
- --metrics-cert-dir=/etc/metrics
{{- end }}
{{- end }}

{{/* A component's values: the Pod security context without root, with the user's keys over it. */}}
{{- define "metallb-py.unprivileged" -}}
{{- $security := dict "runAsNonRoot" true "runAsUser" 65534 "fsGroup" 65534 "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- range $key, $value := .securityContext }}{{ $_ := set $security $key $value }}{{ end }}
{{- toYaml $security }}
{{- end }}

{{/* A list of environment variables. The API server rejects a value that YAML read as a number or a boolean. */}}
{{- define "metallb-py.env" -}}
{{- range . }}
- {{ merge (include "metallb-py.stringMap" (list (pick . "value")) | fromYaml) . | toJson }}
{{- end }}
{{- end }}

{{/* The variable with memberlist's address, for both containers of a speaker. It takes `speaker.memberlist`. */}}
{{- define "metallb-py.bindAddress" -}}
- name: METALLB_ML_BIND_ADDR
  {{- with .mlBindAddrOverride }}
  value: {{ quote . }}
  {{- else }}
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
  {{- end }}
{{- end }}

{{/* The timing fields that are set in a probe's values. */}}
{{- define "metallb-py.probeTiming" -}}
{{- $timing := dict }}
{{- range $key, $value := pick . "initialDelaySeconds" "periodSeconds" "timeoutSeconds" "successThreshold" "failureThreshold" }}
  {{- if not (kindIs "invalid" $value) }}{{ $_ := set $timing $key (int $value) }}{{ end }}
{{- end }}
{{- toYaml $timing }}
{{- end }}
