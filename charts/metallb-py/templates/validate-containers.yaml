{{- /* Renders no object. Rejects values with which a container would not start, or a feature would be off without a word. */}}
{{- include "metallb-py.init" . }}
{{- $speaker := .Values.speaker }}
{{- $memberlist := $speaker.memberlist }}

{{- if $speaker.enabled }}
  {{- if and $speaker.layer2 $speaker.securityContext.runAsNonRoot }}
    {{- fail "speaker.securityContext.runAsNonRoot: layer 2 needs root for NET_RAW. Remove the key, or set speaker.layer2=false if you use only BGP" }}
  {{- else if not (or $speaker.layer2 $speaker.bgp) }}
    {{- fail "speaker.layer2 and speaker.bgp are both off, so nothing would be announced: turn one on, or set speaker.enabled=false" }}
  {{- else if and (not $speaker.layer2) .Values.trafficSteering.enabled }}
    {{- fail "speaker.layer2=false runs the speaker without root, which traffic steering needs: turn off trafficSteering.enabled and recommended.enabled" }}
  {{- end }}
  {{- if and $speaker.wanConfig .Values.fastFailover.enabled }}
    {{- fail "speaker.wanConfig takes over 30 s to detect a dead node, which turns fast failover off: remove it, or turn off fastFailover.enabled and recommended.enabled" }}
  {{- else if and (ne $memberlist.profile "auto") (or $speaker.wanConfig (not $memberlist.enabled)) }}
    {{- fail "speaker.memberlist.profile has no effect with speaker.wanConfig or without memberlist: remove one of them" }}
  {{- end }}
  {{- if not (regexMatch "^[0-9]+$" (toString $speaker.gratuitousARPInterval)) }}
    {{- fail "speaker.gratuitousARPInterval: use a number of seconds, such as 60" }}
  {{- end }}
  {{- if and $memberlist.enabled (not (regexMatch `^$|^[0-9.]+$|^[0-9a-fA-F:.]*:[^/]*$|\$\(` $memberlist.mlBindAddrOverride)) }}
    {{- fail "speaker.memberlist.mlBindAddrOverride: use an IP address, or leave it empty for the node's" }}
  {{- end }}
  {{- if and $memberlist.enabled (not .Values.controller.enabled) (not $speaker.secretName) .Running.visible }}
    {{- $secret := lookup "v1" "Secret" .Release.Namespace .Names.memberlistSecret }}
    {{- if or (not $secret) (and .Running.workloads.controller $secret.metadata.ownerReferences) }}
      {{- fail "controller.enabled=false leaves the speakers without their memberlist key: name a Secret of your own in speaker.secretName" }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* These flags need permissions, probes or ports that only their value sets up. */}}
{{- $valueOf := dict
  "controller" (dict "gateway-addresses" "controller.gatewayAddresses" "webhook-mode" "controller.webhookMode" "health-probe-port" "controller.livenessProbe.port" "disable-cert-rotation" "tls.webhookSecret")
  "speaker" (dict "fast-failover" "fastFailover.enabled" "fast-failover-scope" "fastFailover.scope" "traffic-steering" "trafficSteering.enabled" "health-probe-port" "speaker.livenessProbe.port" "ml-wan-config" "speaker.wanConfig") }}
{{- range $component := list "controller" "speaker" }}
  {{- $values := get $.Values $component }}
  {{- if $values.enabled }}
    {{- range $values.extraArgs }}
      {{- with get (get $valueOf $component) (regexFind "[a-z][a-z-]*" (regexFind "^-[a-z-]+" (toString .))) }}
        {{- fail (printf "%s.extraArgs: the flag alone would not work; set %s instead" $component .) }}
      {{- end }}
    {{- end }}
    {{- $security := include "metallb-py.unprivileged" $values | fromYaml }}
    {{- if and (or (eq $component "controller") (not $values.layer2)) $security.runAsNonRoot (eq (toString $security.runAsUser) "0") }}
      {{- fail (printf "%s.securityContext.runAsUser=0 contradicts runAsNonRoot: remove it, or set runAsNonRoot=false" $component) }}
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
      {{- fail (printf "prometheus.metricsPort, %s.livenessProbe.port and %s must be different ports" $component $third) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- with .Values.tls }}
  {{- if and .cipherSuites (ne .minVersion "VersionTLS12") }}
    {{- fail "tls.cipherSuites: the suites of TLS 1.3 are fixed; remove it, or set tls.minVersion=VersionTLS12" }}
  {{- end }}
  {{- range $key, $known := include "metallb-py.file" (list $ "tls.yaml") | fromYaml }}
    {{- range get $.Values.tls $key | default "" | toString | nospace | splitList "," | compact }}
      {{- if not (has . $known) }}{{ fail (printf "tls.%s: %q is not one of %s" $key . (join ", " $known)) }}{{ end }}
    {{- end }}
  {{- end }}
  {{- if ne (empty .webhookSecret) (empty .webhookCA) }}
    {{- fail "tls.webhookSecret and tls.webhookCA: set both, or the API server would not trust the webhooks" }}
  {{- end }}
{{- end }}
