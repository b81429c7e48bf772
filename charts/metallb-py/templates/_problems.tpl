{{/*
One line for each value with which a container would not start. A release may have stored one, and must stay upgradable, so an
upgrade only warns of them (NOTES.txt). A new installation and a migration from MetalLB stop (validate-containers.yaml).
*/}}
{{- define "metallb-py.startProblems" -}}
{{- $speaker := .Values.speaker }}
{{- $memberlist := $speaker.memberlist }}
{{- $found := list }}

{{- if and $speaker.enabled $speaker.layer2 $speaker.securityContext.runAsNonRoot }}
  {{- $found = append $found "speaker.securityContext.runAsNonRoot: layer 2 needs root for NET_RAW. Remove the key, or set speaker.layer2=false if you use only BGP" }}
{{- end }}
{{- if and $speaker.enabled $memberlist.enabled }}
  {{- if not (regexMatch `^$|^[0-9.]+$|^[0-9a-fA-F:.]*:[^/]*$|\$\(` $memberlist.mlBindAddrOverride) }}
    {{- $found = append $found "speaker.memberlist.mlBindAddrOverride: use an IP address, or leave it empty for the node's" }}
  {{- end }}
  {{- if and (not .Values.controller.enabled) (not $speaker.secretName) .Running.visible }}
    {{- $secret := lookup "v1" "Secret" .Release.Namespace .Names.memberlistSecret }}
    {{- if or (not $secret) (and .Running.workloads.controller $secret.metadata.ownerReferences) }}
      {{- $problem := "controller.enabled=false leaves the speakers without their memberlist key: name a Secret of your own in speaker.secretName" }}
      {{- /* With a running controller the value is new, and a warning would come after the key is deleted. */}}
      {{- if .Running.workloads.controller }}{{ fail $problem }}{{ end }}
      {{- $found = append $found $problem }}
    {{- end }}
  {{- end }}
{{- end }}

{{- range $component := list "controller" "speaker" }}
  {{- $values := get $.Values $component }}
  {{- if $values.enabled }}
    {{- $security := include "metallb-py.unprivileged" $values | fromYaml }}
    {{- if and (or (eq $component "controller") (not $values.layer2)) $security.runAsNonRoot (eq (toString $security.runAsUser) "0") }}
      {{- $found = append $found (printf "%s.securityContext.runAsUser=0 contradicts runAsNonRoot: remove it, or set runAsNonRoot=false" $component) }}
    {{- end }}
    {{- $ports := list (int $.Values.prometheus.metricsPort) (int $values.livenessProbe.port) }}
    {{- $third := "speaker.memberlist.mlBindPort" }}
    {{- if eq $component "controller" }}
      {{- $third = "the webhooks' 9443" }}
      {{- if ne $values.webhookMode "disabled" }}{{ $ports = append $ports 9443 }}{{ end }}
    {{- else if $memberlist.enabled }}
      {{- $ports = append $ports (int $memberlist.mlBindPort) }}
    {{- end }}
    {{- if ne (len $ports) (len (uniq $ports)) }}
      {{- $found = append $found (printf "prometheus.metricsPort, %s.livenessProbe.port and %s must be different ports" $component $third) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- with .Values.tls }}
  {{- if and .cipherSuites (ne .minVersion "VersionTLS12") }}
    {{- $found = append $found "tls.cipherSuites: the suites of TLS 1.3 are fixed; remove it, or set tls.minVersion=VersionTLS12" }}
  {{- end }}
  {{- range $key, $known := include "metallb-py.file" (list $ "tls.yaml") | fromYaml }}
    {{- range get $.Values.tls $key | default "" | toString | nospace | splitList "," | compact }}
      {{- if not (has . $known) }}{{ $found = append $found (printf "tls.%s: %q is not one of %s" $key . (join ", " $known)) }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- join "\n" $found }}
{{- end }}
