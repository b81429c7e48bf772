{{- range $component, $kind := dict "controller" "Deployment" "speaker" "DaemonSet" }}
{{- $labels := dict "app.kubernetes.io/name" "metallb" "app.kubernetes.io/instance" "metallb" "app.kubernetes.io/component" $component }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: metallb-{{ $component }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "metallb:{{ $component }}"}
rules: [{apiGroups: ["*"], resources: ["*"], verbs: ["*"]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "metallb:{{ $component }}"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "metallb:{{ $component }}"}
subjects: [{kind: ServiceAccount, name: metallb-{{ $component }}, namespace: metallb-system}]
---
apiVersion: apps/v1
kind: {{ $kind }}
metadata: {name: metallb-{{ $component }}, labels: {{ toJson $labels }}}
spec:
  selector: {matchLabels: {{ toJson $labels }}}
  template:
    metadata: {labels: {{ toJson $labels }}}
    spec:
      serviceAccountName: metallb-{{ $component }}
      {{- if eq $component "speaker" }}
      tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}]
      {{- else if $.Values.controller.tolerations }}
      tolerations: {{ toJson $.Values.controller.tolerations }}
      {{- end }}
      containers:
      - name: {{ $component }}
        image: {{ $.Values.standInImage }}
        command: [/{{ $component }}]
        securityContext: {runAsUser: 0}
        # On a busy machine, a BestEffort speaker gets too little CPU to answer ARP while another Pod starts on its node.
        resources: {requests: {cpu: 50m}}
        env:
        - {name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
      {{- if eq $component "controller" }}
        - {name: METALLB_ML_SECRET_NAME, value: metallb-memberlist}
        - {name: METALLB_DEPLOYMENT, value: metallb-controller}
        args: [--webhook-mode=disabled]
      {{- else }}
        - {name: METALLB_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: METALLB_ML_BIND_ADDR, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: METALLB_ML_LABELS, value: "app.kubernetes.io/name=metallb,app.kubernetes.io/component=speaker"}
        - {name: METALLB_ML_SECRET_KEY_PATH, value: /etc/ml_secret_key}
        - {name: METALLB_BGP_TYPE, value: {{ or $.Values.frrk8s.enabled $.Values.frrk8s.external | ternary "frr-k8s" "native" }}}
        {{- if $.Values.frrk8s.external }}
        - {name: FRRK8S_NAMESPACE, value: {{ $.Values.frrk8s.namespace }}}
        {{- end }}
        ports: [{name: memberlist-tcp, containerPort: 7946, protocol: TCP}]
        # It tolerates 30 s, as MetalLB's does. A rollout deletes all old Pods that are not ready at once.
        readinessProbe: {httpGet: {path: /readyz, port: 17472, host: 127.0.0.1}, periodSeconds: 1, failureThreshold: 30}
        volumeMounts: [{name: memberlist, mountPath: /etc/ml_secret_key}]
      hostNetwork: true
      volumes: [{name: memberlist, secret: {secretName: metallb-memberlist}}]
      {{- end }}
{{- end }}
{{- if .Values.frrk8s.enabled }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: addresspools.metallb.io}
spec:
  group: metallb.io
  scope: Namespaced
  names: {kind: AddressPool, plural: addresspools}
  versions: [{name: v1beta1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
{{- end }}
