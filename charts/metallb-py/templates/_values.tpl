{{/*
`helm upgrade --reuse-values` replaces values.yaml with the previous chart's, and an empty section deletes its defaults. So defaults
are filled in again from defaults.yaml, a generated copy: templates cannot read values.yaml.
*/}}
{{- define "metallb-py.initValues" -}}
{{- $_ := set . "Defaults" (include "metallb-py.file" (list . "defaults.yaml") | fromYaml) }}
{{- $_ := set . "Values" (omit .Values "enabled" | deepCopy) }}
{{- $_ := set . "Ignored" dict }}
{{- include "metallb-py.fillDefaults" (dict "values" .Values "defaults" .Defaults "path" "" "ignored" .Ignored) }}
{{- include "metallb-py.translateValues" . }}
{{- include "metallb-py.applyRecommended" . }}
{{- end }}

{{/*
Turns the recommended features on. While recommended.enabled is unset, a feature's own values win, so that whoever has turned one
off does not get its permissions. `.Overridden` gets the values that `true` changes, and `.LeftOut` the obstacles, both by feature.
*/}}
{{- define "metallb-py.applyRecommended" -}}
{{- $_ := set . "Overridden" dict }}
{{- $_ := set . "LeftOut" dict }}
{{- $recommended := .Values.recommended }}
{{- range $feature, $wanted := dict "fastFailover" (dict "enabled" true "scope" "All") "trafficSteering" (dict "enabled" true) }}
  {{- $own := get $.Values $feature }}
  {{- $isDeclined := has false (list $recommended.enabled (get $recommended $feature) ($recommended.enabled | default $own.enabled)) }}
  {{- $obstacle := include "metallb-py.obstacle" (list $ $feature) }}
  {{- if $isDeclined }}
  {{- else if $obstacle }}
    {{- if not $own.enabled }}{{ $_ := set $.LeftOut $feature $obstacle }}{{ end }}
  {{- else }}
    {{- $changed := list }}
    {{- range $key, $value := $wanted }}
      {{- if has (index $own $key) (list nil "") }}
        {{- $_ := set $own $key $value }}
      {{- else if and $recommended.enabled (ne (toString $value) (toString (index $own $key))) }}
        {{- $changed = append $changed (printf "%s.%s=%v" $feature $key $value) }}
        {{- $_ := set $own $key $value }}
      {{- end }}
    {{- end }}
    {{- if $changed }}{{ $_ := set $.Overridden $feature $changed }}{{ end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* (list $ FEATURE): why a recommended feature is left out; empty if it is not. */}}
{{- define "metallb-py.obstacle" -}}
{{- $values := (first .).Values }}
{{- $cluster := (first .).Capabilities }}
{{- if not $values.speaker.memberlist.enabled }}speaker.memberlist.enabled is false
{{- else if and ($cluster.APIVersions.Has "security.openshift.io/v1") (not $values.recommended.enabled) }}this is OpenShift
{{- else if eq (last .) "trafficSteering" }}
  {{- if not $values.speaker.layer2 }}it needs root, which speaker.layer2=false takes away{{ end }}
{{- else if semverCompare "< 1.30.0-0" $cluster.KubeVersion.Version }}it needs Kubernetes 1.30, and this is {{ $cluster.KubeVersion.Version }}
{{- else if $values.speaker.wanConfig }}speaker.wanConfig takes over 30 s to detect a dead node
{{- else if not (or $values.rbac.create $values.recommended.enabled) }}rbac.create is false, so the speakers would lack its permissions
{{- end }}
{{- end }}

{{/* Fills in missing values, and records the keys that are not in values.yaml. Free-form maps are left alone. */}}
{{- define "metallb-py.fillDefaults" -}}
{{- $optional := list "global" }}
{{- if hasSuffix "Probe." .path }}{{ $optional = include "metallb-py.probeTiming" .values | fromYaml | keys }}{{ end }}
{{- range $key, $value := .values }}
  {{- if and (not (hasKey $.defaults $key)) (not (has $key $optional)) (or $value (kindIs "bool" $value)) }}
    {{- $_ := set $.ignored (print $.path $key) true }}
  {{- end }}
{{- end }}
{{- range $key, $default := .defaults }}
  {{- $value := index $.values $key }}
  {{- $structured := or (has (kindOf $default) (list "map" "slice")) (has (kindOf $value) (list "map" "slice")) }}
  {{- if or (kindIs "invalid" $value) (and $structured (ne (kindOf $value) (kindOf $default))) }}
    {{- if or $value (kindIs "bool" $value) }}{{ $_ := set $.ignored (print $.path $key) true }}{{ end }}
    {{- $_ := set $.values $key $default }}
  {{- else if kindIs "string" $default }}
    {{- $_ := set $.values $key (default $default $value | toString) }}
  {{- else if and (kindIs "map" $default) $default (not (has $key (list "labels" "tlsConfig"))) }}
    {{- include "metallb-py.fillDefaults" (dict "values" $value "defaults" $default "path" (print $.path $key ".") "ignored" $.ignored) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Values of MetalLB's charts that go by another name here. */}}
{{- define "metallb-py.translateValues" -}}
{{- $tls := .Values.tls }}
{{- $prometheus := .Values.prometheus }}
{{- range $key := list "controllerMetricsTLSSecret" "speakerMetricsTLSSecret" }}
  {{- if not (get $tls $key) }}
    {{- $_ := set $tls $key (get $prometheus $key) }}
    {{- $_ := unset $.Ignored (print "prometheus." $key) }}
  {{- end }}
{{- end }}
{{- with .Values.controller }}
  {{- if and (not $tls.minVersion) (or .tlsMinVersion .tlsCipherSuites) }}
    {{- $_ := set $tls "minVersion" (eq (toString .tlsMinVersion) "VersionTLS13" | ternary "VersionTLS13" "VersionTLS12") }}
    {{- $_ := unset $.Ignored "controller.tlsMinVersion" }}
  {{- end }}
  {{- if and (not $tls.cipherSuites) (eq $tls.minVersion "VersionTLS12") }}
    {{- $_ := set $tls "cipherSuites" .tlsCipherSuites }}
    {{- $_ := unset $.Ignored "controller.tlsCipherSuites" }}
  {{- end }}
{{- end }}
{{- /* The speakers now export what frr-k8s did, so its ServiceMonitor is replaced by ours. */}}
{{- with (get .Values "frr-k8s").prometheus }}
  {{- if and .serviceMonitor.enabled (not $prometheus.podMonitor.enabled) (not $prometheus.serviceMonitor.enabled) }}
    {{- $_ := set $prometheus.serviceMonitor "enabled" true }}
    {{- $_ := merge $prometheus.serviceMonitor.speaker.additionalLabels .serviceMonitor.additionalLabels }}
    {{- $_ := merge $prometheus (pick . "serviceAccount" "namespace") }}
  {{- end }}
{{- end }}
{{- /* One port serves all probes. */}}
{{- range $component := list "controller" "speaker" }}
  {{- with get $.Values $component }}
    {{- if eq (int .readinessProbe.port) (int .livenessProbe.port) }}
      {{- $_ := unset $.Ignored (print $component ".readinessProbe.port") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
