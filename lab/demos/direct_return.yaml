# A Service with direct server return, applied by `python -m lab demo`. Each node has a Pod whose page is the node's name.
apiVersion: v1
kind: Service
metadata:
  name: everywhere
  namespace: default
  annotations: {lb.metallb-py.io/direct-server-return: "true"}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector: {app: everywhere}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: node-names, namespace: default}
data: {n1: n1, n2: n2, n3: n3}
---
apiVersion: v1
kind: Pod
metadata: {name: everywhere-1, namespace: default, labels: {app: everywhere}}
spec:
  nodeName: n1
  containers: [{name: nginx, image: "nginx:latest", volumeMounts: [{name: page, mountPath: /usr/share/nginx/html}]}]
  volumes: [{name: page, configMap: {name: node-names, items: [{key: n1, path: index.html}]}}]
---
apiVersion: v1
kind: Pod
metadata: {name: everywhere-2, namespace: default, labels: {app: everywhere}}
spec:
  nodeName: n2
  containers: [{name: nginx, image: "nginx:latest", volumeMounts: [{name: page, mountPath: /usr/share/nginx/html}]}]
  volumes: [{name: page, configMap: {name: node-names, items: [{key: n2, path: index.html}]}}]
---
apiVersion: v1
kind: Pod
metadata: {name: everywhere-3, namespace: default, labels: {app: everywhere}}
spec:
  nodeName: n3
  containers: [{name: nginx, image: "nginx:latest", volumeMounts: [{name: page, mountPath: /usr/share/nginx/html}]}]
  volumes: [{name: page, configMap: {name: node-names, items: [{key: n3, path: index.html}]}}]
