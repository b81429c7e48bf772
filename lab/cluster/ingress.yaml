# Cluster.deploy_ingress(): Traefik on every node, in front of an application that has only a ClusterIP Service.
apiVersion: apps/v1
kind: Deployment
metadata: {name: backend, namespace: default}
spec:
  replicas: 3
  selector: {matchLabels: {app: backend}}
  template:
    metadata: {labels: {app: backend}}
    spec:
      terminationGracePeriodSeconds: 2
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: backend}}}
      containers:
      - name: web
        image: localhost/web:1
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        resources: {requests: {cpu: 50m}}
        readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 2}
---
apiVersion: v1
kind: Service
metadata: {name: backend, namespace: default}
spec:
  selector: {app: backend}
  ports: [{port: 80}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: backend, namespace: default}
spec:
  rules:
  - http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: backend, port: {number: 80}}}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ingress, namespace: default}
spec:
  replicas: 3
  selector: {matchLabels: {app: ingress}}
  template:
    metadata: {labels: {app: ingress}}
    spec:
      serviceAccountName: ingress
      terminationGracePeriodSeconds: 2
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: ingress}}}
      volumes:  # An image of these 250 MB would take each node seconds to import.
      - {name: program, hostPath: {path: /run/disk/traefik, type: File}}
      containers:
      - name: traefik
        image: localhost/web:1
        command: [/traefik]
        volumeMounts: [{name: program, mountPath: /traefik, readOnly: true}]
        args:
        - --entrypoints.web.address=:80
        - --entrypoints.web.asdefault
        - --entrypoints.tiers.address=:8000  # For lab/harness/two_tiers.py.
        - --entrypoints.web.transport.lifecycle.requestacceptgracetimeout=0s
        - --entrypoints.tiers.transport.lifecycle.requestacceptgracetimeout=0s
        - --providers.kubernetesingress
        - --api.insecure  # lab/cluster/stacked.py reads its list of Pods on port 8080.
        - --global.checknewversion=false
        - --global.sendanonymoususage=false
        resources: {requests: {cpu: 100m}}
        readinessProbe: {tcpSocket: {port: 80}, initialDelaySeconds: 0, periodSeconds: 2}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: ingress, namespace: default}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: ingress}
rules:
- {apiGroups: [""], resources: [services, secrets, configmaps, nodes], verbs: [get, list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ingress}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ingress}
subjects: [{kind: ServiceAccount, name: ingress, namespace: default}]
