{{- include "metallb-py.init" . }}
{{- $values := .Values.speaker }}
{{- $memberlist := $values.memberlist }}
{{- $component := list . "speaker" }}
{{- if $values.enabled }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Names.speaker.name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "metallb-py.labelsWith" (list . $values.labels .Names.speaker.labels) | nindent 4 }}
  annotations:
    lb.metallb-py.io/enabled-values: {{ include "metallb-py.objectValues" . | quote }}
spec:
  {{- if ne (int $values.revisionHistoryLimit) 10 }}
  revisionHistoryLimit: {{ int $values.revisionHistoryLimit }}
  {{- end }}
  {{- with $values.updateStrategy }}
  updateStrategy: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    matchLabels: {{- toYaml .Names.speaker.selector | nindent 6 }}
  template:
    metadata: {{- include "metallb-py.podMetadata" $component | nindent 6 }}
    spec:
      {{- include "metallb-py.podSpec" $component | nindent 6 }}
      hostNetwork: true
      terminationGracePeriodSeconds: 10
      tolerations:
      {{- if and $values.tolerateMaster .Names.metallb }}{{/* The same nodes as before the migration. */}}
      - {key: node-role.kubernetes.io/master, operator: Exists, effect: NoSchedule}
      - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
      {{- else if $values.tolerateMaster }}
      - {operator: Exists, effect: NoSchedule}
      - {operator: Exists, effect: NoExecute}
      {{- end }}
      {{- with $values.tolerations }}{{ toYaml . | nindent 6 }}{{ end }}
      {{- if not $values.layer2 }}
      securityContext: {{- include "metallb-py.unprivileged" $values | nindent 8 }}
      {{- else if $values.securityContext }}
      securityContext: {{- toYaml $values.securityContext | nindent 8 }}
      {{- end }}
      containers:
      - name: speaker
        {{- include "metallb-py.image" .Images.speaker | nindent 8 }}
        terminationMessagePolicy: FallbackToLogsOnError
        {{- with $values.command }}
        command: [{{ quote . }}]
        {{- end }}
        args:
        {{- include "metallb-py.args" $component | nindent 8 }}
        {{- if $values.ignoreExcludeLB }}
        - --ignore-exclude-lb
        {{- end }}
        {{- if $values.wanConfig }}
        - --ml-wan-config
        {{- end }}
        {{- if not $values.nodeHealth.enabled }}
        - --disable-node-health
        {{- end }}
        {{- if ne (int $values.returnPath.markShift) 0 }}
        - --return-path-mark-shift={{ int $values.returnPath.markShift }}
        {{- end }}
        {{- if ne (int $values.returnPath.priority) 4700 }}
        - --return-path-priority={{ int $values.returnPath.priority }}
        {{- end }}
        {{- if ne (int $values.returnPath.table) 4700 }}
        - --return-path-table={{ int $values.returnPath.table }}
        {{- end }}
        {{- if ne (int $values.preemptDelay) 35 }}
        - --preempt-delay={{ int $values.preemptDelay }}
        {{- end }}
        {{- if .Values.fastFailover.enabled }}
        - --fast-failover
        {{- if eq .Values.fastFailover.scope "All" }}
        - --fast-failover-scope=All
        {{- end }}
        {{- end }}
        {{- if .Values.trafficSteering.enabled }}
        - --traffic-steering
        {{- end }}
        {{- if ne $memberlist.profile "auto" }}
        - --ml-profile={{ $memberlist.profile }}
        {{- end }}
        {{- with int $values.gratuitousARPInterval }}
        - --gratuitous-arp-interval={{ . }}
        {{- end }}
        {{- range $values.extraArgs }}
        - {{ toString . | quote }}
        {{- end }}
        env:
        - {name: METALLB_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: METALLB_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: METALLB_HOST, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        {{- if $memberlist.enabled }}
        {{- include "metallb-py.bindAddress" $memberlist | nindent 8 }}
        - name: METALLB_ML_LABELS
          {{- if .Names.metallb }}
          value: app.kubernetes.io/name={{ .Names.app }},app.kubernetes.io/component=speaker
          {{- else }}
          value: app=metallb,component=speaker
          {{- end }}
        - {name: METALLB_ML_SECRET_KEY_PATH, value: {{ quote $memberlist.mlSecretKeyPath }}}
        {{- if ne (int $memberlist.mlBindPort) 7946 }}
        - {name: METALLB_ML_BIND_PORT, value: {{ int $memberlist.mlBindPort | quote }}}
        {{- end }}
        {{- end }}
        - {name: METALLB_BGP_STARTER, value: /run/bgp/starter.sock}
        {{- with include "metallb-py.bgpType" . }}
        - {name: METALLB_BGP_TYPE, value: {{ . }}}
        {{- end }}
        {{- with $values.extraEnv }}{{ include "metallb-py.env" . | trim | nindent 8 }}{{ end }}
        ports:
        - {name: metricshttps, containerPort: {{ int .Values.prometheus.metricsPort }}}
        {{- if $memberlist.enabled }}
        - {name: memberlist-tcp, containerPort: {{ int $memberlist.mlBindPort }}{{ if .Names.metallb }}, protocol: TCP{{ end }}}
        - {name: memberlist-udp, containerPort: {{ int $memberlist.mlBindPort }}, protocol: UDP}
        {{- end }}
        resources: {{- $values.resources | default (dict "requests" (dict "cpu" "50m" "memory" "120Mi")) | toYaml | nindent 10 }}
        {{- range $probe, $path := dict "startupProbe" "/healthz" "livenessProbe" "/healthz" "readinessProbe" "/readyz" }}
        {{- if (get $values $probe).enabled }}
        {{ $probe }}:
          httpGet: {path: {{ $path }}, port: {{ int $values.livenessProbe.port }}, host: 127.0.0.1}
          {{- include "metallb-py.probeTiming" (get $values $probe) | nindent 10 }}
        {{- end }}
        {{- end }}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          {{- if $values.layer2 }}
          runAsUser: 0
          capabilities: {drop: [ALL], add: [NET_RAW{{ if .Values.trafficSteering.enabled }}, NET_ADMIN{{ end }}]}
          {{- else }}
          capabilities: {drop: [ALL]}
          {{- end }}
          seccompProfile: {type: RuntimeDefault}
        volumeMounts:
        {{- if $memberlist.enabled }}
        - {name: memberlist, mountPath: {{ quote $memberlist.mlSecretKeyPath }}, readOnly: true}
        {{- end }}
        {{- if $values.excludeInterfaces.enabled }}
        - {name: excludel2, mountPath: /etc/metallb, readOnly: true}
        {{- end }}
        {{- if .Names.metallb }}
        - {name: memberlist-config, mountPath: /etc/metallb/memberlist, readOnly: true}
        {{- end }}
        - {name: run, mountPath: /run/metallb}
        - {name: bgp, mountPath: /run/bgp, readOnly: true}
        {{- if .Values.tls.speakerMetricsTLSSecret }}
        - {name: metrics-certificate, mountPath: /etc/metrics, readOnly: true}
        {{- end }}
      {{- if $values.bgp }}
      - name: bgp
        {{- include "metallb-py.image" .Images.speaker | nindent 8 }}
        args: [bgp, /run/bgp/exabgp, /run/bgp/starter.sock]
        lifecycle:  # Only the kubelet runs this. So the speaker does not take the end of its Pod for a shutdown of the host.
          preStop: {exec: {command: [python3, -IS, -c, "import os; os.unlink('/run/bgp/starter.sock')"]}}
        {{- if $memberlist.enabled }}
        env:
        {{- include "metallb-py.bindAddress" $memberlist | nindent 8 }}
        {{- end }}
        resources: {{- include "metallb-py.bgpResources" . | nindent 10 }}
        securityContext:
          runAsNonRoot: true
          {{- /* It serves only root and its own user, and ExaBGP refuses to run in group 0. */}}
          {{- if or $values.layer2 (eq (toString $values.securityContext.runAsUser) "0") }}
          runAsUser: 65534
          {{- end }}
          runAsGroup: 65534
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}
        volumeMounts:
        - {name: bgp, mountPath: /run/bgp}
        - {name: no-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      {{- end }}
      {{- with $values.extraContainers }}{{ toYaml . | nindent 6 }}{{ end }}
      volumes:
      {{- if $memberlist.enabled }}
      - name: memberlist
        secret: {secretName: {{ quote .Names.memberlistSecret }}, defaultMode: 288}
      {{- end }}
      {{- if $values.excludeInterfaces.enabled }}
      - name: excludel2
        configMap: {name: metallb-excludel2, defaultMode: 256}
      {{- end }}
      {{- if .Names.metallb }}
      - name: memberlist-config
        configMap: {name: metallb-memberlist-config, optional: true}
      {{- end }}
      - name: run
        emptyDir: {}
      - name: bgp
        emptyDir: {medium: Memory}
      - name: no-token
        emptyDir: {}
      {{- with .Values.tls.speakerMetricsTLSSecret }}
      - name: metrics-certificate
        secret: {secretName: {{ quote . }}, defaultMode: 288}
      {{- end }}
{{- end }}
