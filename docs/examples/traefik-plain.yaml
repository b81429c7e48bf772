# Traefik on every node: see docs/how-to/traefik.md.
apiVersion: v1
kind: Namespace
metadata: {name: traefik}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik, namespace: traefik}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: traefik-for-nginx}
rules:
- {apiGroups: [""], resources: [configmaps, namespaces, nodes, secrets, services], verbs: [get, list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik-for-nginx}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik-for-nginx}
subjects:
- {kind: ServiceAccount, name: traefik, namespace: traefik}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: traefik, namespace: traefik}
spec:
  selector: {matchLabels: {app: traefik}}
  updateStrategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata: {labels: {app: traefik}}
    spec:
      serviceAccountName: traefik
      terminationGracePeriodSeconds: 300
      nodeSelector: {kubernetes.io/os: linux}
      containers:
      - name: traefik
        image: traefik:v3.7.1
        args:
        - --providers.kubernetesingress.ingressclass=traefik
        - --providers.kubernetesingress.ingressendpoint.publishedservice=traefik/traefik
        # For Gateway API, install its CRDs and traefik-gateway.yaml, and enable these two flags.
        # - --providers.kubernetesgateway.statusaddress.service.namespace=traefik
        # - --providers.kubernetesgateway.statusaddress.service.name=traefik
        - --entrypoints.http.address=:8000
        - --entrypoints.https.address=:8443
        - --entrypoints.https.http.tls=true
        # A terminating Pod accepts connections for 10 s, and then drains for up to 240 s.
        - --entrypoints.http.transport.lifecycle.requestacceptgracetimeout=10s
        - --entrypoints.https.transport.lifecycle.requestacceptgracetimeout=10s
        - --entrypoints.http.transport.lifecycle.gracetimeout=240s
        - --entrypoints.https.transport.lifecycle.gracetimeout=240s
        - --ping
        - --global.checknewversion=false
        - --global.sendanonymoususage=false
        ports:
        - {name: http, containerPort: 8000}
        - {name: https, containerPort: 8443}
        resources:
          requests: {cpu: 100m, memory: 90Mi}
        readinessProbe:
          httpGet: {path: /ping, port: 8080}
          # /ping does not wait for the Ingresses. After a boot they load 30 s late, if Traefik starts before kube-proxy.
          initialDelaySeconds: 35
          periodSeconds: 1
          successThreshold: 3
        securityContext:
          allowPrivilegeEscalation: false
          runAsUser: 65532
          runAsNonRoot: true
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}
---
apiVersion: v1
kind: Service
metadata: {name: traefik, namespace: traefik}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector: {app: traefik}
  ports:
  - {name: http, port: 80, targetPort: http}
  - {name: https, port: 443, targetPort: https}
