{{/*
Every template starts with this. Once per render it completes .Values and adds to the root context:
  .Running  the release's workloads in the cluster (_migration.tpl)
  .Names    name prefixes and selectors (_names.tpl)
  .Images   the image of each component (_images.tpl)
  .LeftOut  the recommended features that cannot work here (_values.tpl)
  .Ignored  the values that have no effect (_values.tpl)
*/}}
{{- define "metallb-py.init" -}}
{{- if not .Names }}
  {{- include "metallb-py.initValues" . }}
  {{- include "metallb-py.initRunning" . }}
  {{- include "metallb-py.initNames" . }}
  {{- include "metallb-py.initImages" . }}
{{- end }}
{{- end }}

{{/* (list $ PATH): a file of the chart. Rendering without it would make an upgrade delete the objects in it. */}}
{{- define "metallb-py.file" -}}
{{- (first .).Files.Get (last .) | required (printf "%s is missing from the chart: fetch the complete chart again" (last .)) }}
{{- end }}

{{- define "metallb-py.labels" -}}
app: metallb
app.kubernetes.io/name: {{ .Names.app | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ include "metallb-py.labelValue" .Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ include "metallb-py.labelValue" (printf "%s-%s" .Chart.Name .Chart.Version) }}
{{- end }}

{{- define "metallb-py.labelValue" -}}
{{ replace "+" "_" . | trunc 63 | trimAll "-_." | quote }}
{{- end }}

{{/* (list MAP...): merged labels or annotations, with every value a string. Later maps win. */}}
{{- define "metallb-py.stringMap" -}}
{{- $merged := dict }}
{{- range . }}
  {{- range $key, $value := . }}
    {{- if not (kindIs "invalid" $value) }}
      {{- $_ := set $merged $key (kindIs "string" $value | ternary $value (toJson $value)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toYaml $merged }}
{{- end }}

{{/* (list $ MAP...): the common labels plus these. */}}
{{- define "metallb-py.labelsWith" -}}
{{ include "metallb-py.stringMap" (prepend (rest .) (include "metallb-py.labels" (first .) | fromYaml)) }}
{{- end }}

{{/*
The caBundle for tls.webhookCA. It also has the CA that a controller has made, if there is one. During the change, that controller
still runs. It leaves a bundle alone that contains its CA, and would replace any other for good.
*/}}
{{- define "metallb-py.caBundle" -}}
{{- $secret := lookup "v1" "Secret" .Release.Namespace "metallb-webhook-cert" }}
{{- $generated := dig "data" "ca.crt" "" $secret | b64dec }}
{{- list .Values.tls.webhookCA $generated | compact | join "\n" | b64enc }}
{{- end }}
