# The controller assigns external IPs, serves the webhooks and creates the memberlist Secret.
apiVersion: apps/v1
kind: Deployment
metadata: {name: controller, namespace: metallb-system, labels: {app: metallb, component: controller}}
spec:
  revisionHistoryLimit: 3
  selector: {matchLabels: {app: metallb, component: controller}}
  template:
    metadata:
      labels: {app: metallb, component: controller}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9120", prometheus.io/scheme: https}
    spec:
      serviceAccountName: controller
      terminationGracePeriodSeconds: 3
      priorityClassName: system-cluster-critical
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:  # Reschedule 30 s after a node failure instead of 5 minutes.
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      # Meets the restricted Pod Security level.
      securityContext: {runAsNonRoot: true, runAsUser: 65534, fsGroup: 65534, seccompProfile: {type: RuntimeDefault}}
      containers:
      - name: controller
        image: localhost/metallb-py:v0.15.0
        terminationMessagePolicy: FallbackToLogsOnError
        args: [controller, --port=9120, --log-level=info]
        env:
        - {name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: METALLB_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: METALLB_ML_SECRET_NAME, value: memberlist}
        - {name: METALLB_DEPLOYMENT, value: controller}
        # Every container can write there. An emptyDir would stop `kubectl drain`.
        - {name: METALLB_STATUS_SOCKET, value: /dev/shm/controller.sock}
        ports:
        - {name: metricshttps, containerPort: 9120}
        - {name: webhook-server, containerPort: 9443}
        resources:  # No limits: throttling or an OOM kill would delay IP allocation.
          requests: {cpu: 50m, memory: 100Mi}
        startupProbe:
          httpGet: {path: /healthz, port: 17472}
          periodSeconds: 1
          failureThreshold: 60
        livenessProbe:
          httpGet: {path: /healthz, port: 17472}
          periodSeconds: 10
        readinessProbe:  # The port opens once the API server trusts the webhook certificate.
          tcpSocket: {port: webhook-server}
          periodSeconds: 2
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts: []  # These two lists let JSON patches append.
      volumes: []
