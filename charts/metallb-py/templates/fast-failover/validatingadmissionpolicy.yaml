{{- include "metallb-py.init" . }}
{{- if and .Values.speaker.enabled .Values.fastFailover.enabled }}
{{- $policy := include "metallb-py.file" (list . "manifests/12-fast-failover.yaml") | splitList "\n---" | first | fromYaml }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ default "metallb" .Names.fullname }}-fast-failover
  labels: {{- include "metallb-py.labels" . | nindent 4 }}
spec:
  matchConditions:
  - name: speaker
    expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ .Names.speaker.serviceAccount }}'
  {{- omit $policy.spec "matchConditions" | toYaml | nindent 2 }}
{{- end }}
