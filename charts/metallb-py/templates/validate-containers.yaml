{{- /* Renders no object. Rejects values with which a container would not start, or could not do its work. */}}
{{- include "metallb-py.init" . }}
{{- $speaker := .Values.speaker }}

{{- with include "metallb-py.startProblems" . }}
  {{- if or $.Release.IsInstall $.Running.metallb }}{{ fail . }}{{ end }}
{{- end }}

{{- if $speaker.enabled }}
  {{- if not (or $speaker.layer2 $speaker.bgp) }}
    {{- fail "speaker.layer2 and speaker.bgp are both off, so nothing would be announced: turn one on, or set speaker.enabled=false" }}
  {{- else if and (not $speaker.layer2) .Values.trafficSteering.enabled }}
    {{- fail "speaker.layer2=false runs the speaker without root, which traffic steering needs: turn off trafficSteering.enabled" }}
  {{- end }}
  {{- if not (regexMatch "^[0-9]+$" (toString $speaker.gratuitousARPInterval)) }}
    {{- fail "speaker.gratuitousARPInterval: use a number of seconds, such as 60" }}
  {{- end }}
  {{- if or (not (regexMatch "^[0-9]+$" (toString $speaker.preemptDelay))) (gt (int $speaker.preemptDelay) 3600) }}
    {{- fail "speaker.preemptDelay: use a number of seconds from 0 to 3600, such as 35" }}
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
  {{- end }}
{{- end }}

{{- with .Values.tls }}
  {{- if ne (empty .webhookSecret) (empty .webhookCA) }}
    {{- fail "tls.webhookSecret and tls.webhookCA: set both, or the API server would not trust the webhooks" }}
  {{- end }}
{{- end }}
