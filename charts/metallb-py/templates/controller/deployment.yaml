{{- include "metallb-py.init" . }}
{{- $values := .Values.controller }}
{{- $component := list . "controller" }}
{{- $replicated := gt (int $values.replicas) 1 }}
{{- /* An emptyDir stops `kubectl drain`. It exists only for stored values that use the volume `run`, or move the status socket. */}}
{{- $extras := pick $values "extraArgs" "extraEnv" "extraContainers" | toJson }}
{{- $needsRunVolume := regexMatch `/run/metallb|"name":"run"|status-socket|METALLB_STATUS_SOCKET` $extras }}
{{- $hasVolumes := or $needsRunVolume .Values.tls.webhookSecret .Values.tls.controllerMetricsTLSSecret }}
{{- if $values.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Names.controller.name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "metallb-py.labelsWith" (list . $values.labels .Names.controller.labels) | nindent 4 }}
  annotations:
    lb.metallb-py.io/enabled-values: {{ include "metallb-py.objectValues" . | quote }}
spec:
  {{- if $replicated }}
  replicas: {{ int $values.replicas }}
  {{- end }}
  revisionHistoryLimit: {{ int $values.revisionHistoryLimit }}
  {{- with $values.strategy }}
  strategy: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    matchLabels: {{- toYaml .Names.controller.selector | nindent 6 }}
  template:
    metadata: {{- include "metallb-py.podMetadata" $component | nindent 6 }}
    spec:
      {{- include "metallb-py.podSpec" $component | nindent 6 }}
      terminationGracePeriodSeconds: 3
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      {{- with $values.tolerations }}{{ toYaml . | nindent 6 }}{{ end }}
      {{- if $replicated }}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        labelSelector:
          matchLabels: {{- toYaml .Names.controller.selector | nindent 12 }}
        matchLabelKeys: [pod-template-hash]
      {{- end }}
      securityContext: {{- include "metallb-py.unprivileged" $values | nindent 8 }}
      containers:
      - name: controller
        {{- include "metallb-py.image" .Images.controller | nindent 8 }}
        terminationMessagePolicy: FallbackToLogsOnError
        {{- with $values.command }}
        command: [{{ quote . }}]
        {{- end }}
        args:
        {{- include "metallb-py.args" $component | nindent 8 }}
        {{- if ne $values.webhookMode "enabled" }}
        - --webhook-mode={{ $values.webhookMode }}
        {{- end }}
        {{- if $replicated }}
        - --lease-duration=4s
        {{- end }}
        {{- if $values.gatewayAddresses }}
        - --gateway-addresses
        {{- if not (deepEqual $values.gatewayServiceNamespaces .Defaults.controller.gatewayServiceNamespaces) }}
        - --gateway-service-namespaces={{ join "," $values.gatewayServiceNamespaces }}
        {{- end }}
        {{- end }}
        {{- if .Values.tls.webhookSecret }}
        - --disable-cert-rotation
        - --cert-dir=/etc/webhook
        {{- end }}
        {{- range $values.extraArgs }}
        - {{ toString . | quote }}
        {{- end }}
        env:
        - {name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: METALLB_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: METALLB_ML_SECRET_NAME, value: {{ quote .Names.memberlistSecret }}}
        - {name: METALLB_DEPLOYMENT, value: {{ .Names.controller.name }}}
        {{- if not $needsRunVolume }}
        - {name: METALLB_STATUS_SOCKET, value: /dev/shm/controller.sock}
        {{- end }}
        {{- with $values.extraEnv }}{{ include "metallb-py.env" . | trim | nindent 8 }}{{ end }}
        ports:
        - {name: metricshttps, containerPort: {{ int .Values.prometheus.metricsPort }}}
        - {name: webhook-server, containerPort: 9443}
        resources: {{- $values.resources | default (dict "requests" (dict "cpu" "50m" "memory" "100Mi")) | toYaml | nindent 10 }}
        startupProbe:
          httpGet: {path: /healthz, port: {{ int $values.livenessProbe.port }}}
          periodSeconds: 1
          failureThreshold: 60
        {{- if $values.livenessProbe.enabled }}
        livenessProbe:
          httpGet: {path: /healthz, port: {{ int $values.livenessProbe.port }}}
          {{- include "metallb-py.probeTiming" $values.livenessProbe | nindent 10 }}
        {{- end }}
        {{- if and $values.readinessProbe.enabled (ne $values.webhookMode "disabled") }}
        readinessProbe:
          tcpSocket: {port: webhook-server}
          {{- include "metallb-py.probeTiming" $values.readinessProbe | nindent 10 }}
        {{- end }}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:{{ if not $hasVolumes }} []{{ end }}
        {{- if $needsRunVolume }}
        - {name: run, mountPath: /run/metallb}
        {{- end }}
        {{- if .Values.tls.webhookSecret }}
        - {name: webhook-certificate, mountPath: /etc/webhook, readOnly: true}
        {{- end }}
        {{- if .Values.tls.controllerMetricsTLSSecret }}
        - {name: metrics-certificate, mountPath: /etc/metrics, readOnly: true}
        {{- end }}
      {{- with $values.extraContainers }}{{ toYaml . | nindent 6 }}{{ end }}
      volumes:{{ if not $hasVolumes }} []{{ end }}
      {{- if $needsRunVolume }}
      - name: run
        emptyDir: {}
      {{- end }}
      {{- with .Values.tls.webhookSecret }}
      - name: webhook-certificate
        secret: {secretName: {{ quote . }}, defaultMode: 288}
      {{- end }}
      {{- with .Values.tls.controllerMetricsTLSSecret }}
      - name: metrics-certificate
        secret: {secretName: {{ quote . }}, defaultMode: 288}
      {{- end }}
{{- end }}
