apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: nginx, labels: {app.kubernetes.io/name: ingress-nginx}}
spec: {controller: k8s.io/ingress-nginx}
---
# nginx settings, as documented for ingress-nginx's ConfigMap.
apiVersion: v1
kind: ConfigMap
metadata: {name: ingress-nginx-controller, namespace: ingress-nginx, labels: {app.kubernetes.io/name: ingress-nginx}}
data: {}
---
# TCP and UDP services, as PORT: NAMESPACE/SERVICE:PORT. Add each port to the Service below too.
apiVersion: v1
kind: ConfigMap
metadata: {name: tcp-services, namespace: ingress-nginx, labels: {app.kubernetes.io/name: ingress-nginx}}
data: {}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: udp-services, namespace: ingress-nginx, labels: {app.kubernetes.io/name: ingress-nginx}}
data: {}
---
# One external IP, assigned by metallb-py, serves all Ingress hosts.
apiVersion: v1
kind: Service
metadata:
  name: ingress-nginx-controller
  namespace: ingress-nginx
  labels: {app.kubernetes.io/name: ingress-nginx, app.kubernetes.io/component: controller}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local  # Preserves client IPs, and sends no traffic to a dead node's Pod.
  selector: {app.kubernetes.io/name: ingress-nginx, app.kubernetes.io/component: controller}
  ports:
  - {name: http, port: 80, protocol: TCP, targetPort: http}
  - {name: https, port: 443, protocol: TCP, targetPort: https}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ingress-nginx-controller
  namespace: ingress-nginx
  labels: {app.kubernetes.io/name: ingress-nginx, app.kubernetes.io/component: controller}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: ingress-nginx, app.kubernetes.io/component: controller}
  # A node's new Pod is ready before its old one stops, so no IP or route moves.
  # With hostPort or hostNetwork, the two cannot share a node: swap the two values.
  updateStrategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ingress-nginx, app.kubernetes.io/component: controller}
    spec:
      serviceAccountName: ingress-nginx
      terminationGracePeriodSeconds: 300  # nginx drains for up to 240 s (worker-shutdown-timeout).
      nodeSelector: {kubernetes.io/os: linux}
      containers:
      - name: controller
        # SUSE's build of the last release, with later security fixes: see README.md.
        image: registry.rancher.com/rancher/nginx-ingress-controller:v1.15.2-prime7@sha256:908547c54f6a93daa0f3a6f2f72e1e88229b51b5f1db72be74d8a79fd7dad9b7
        args:
        - /nginx-ingress-controller
        - --publish-service=$(POD_NAMESPACE)/ingress-nginx-controller
        - --election-id=ingress-nginx-leader
        - --controller-class=k8s.io/ingress-nginx
        - --ingress-class=nginx
        - --configmap=$(POD_NAMESPACE)/ingress-nginx-controller
        - --tcp-services-configmap=$(POD_NAMESPACE)/tcp-services
        - --udp-services-configmap=$(POD_NAMESPACE)/udp-services
        - --shutdown-grace-period=5  # Keep accepting connections until kube-proxy sends them elsewhere.
        env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        ports:
        - {name: http, containerPort: 80}
        - {name: https, containerPort: 443}
        resources:
          requests: {cpu: 100m, memory: 90Mi}
        livenessProbe:
          httpGet: {path: /healthz, port: 10254}
          initialDelaySeconds: 10
          periodSeconds: 10
          failureThreshold: 5
        readinessProbe:
          httpGet: {path: /healthz, port: 10254}
          periodSeconds: 1
          successThreshold: 3  # A new Pod can answer 503 for 2 s after the first success.
        securityContext:
          allowPrivilegeEscalation: false
          runAsUser: 101
          runAsNonRoot: true
          capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}
          seccompProfile: {type: RuntimeDefault}
