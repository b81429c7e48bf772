apiVersion: apps/v1
kind: Deployment
metadata:
  name: nginx-metallb-test
  labels:
    app: nginx-metallb-test
spec:
  replicas: 2
  selector:
    matchLabels:
      app: nginx-metallb-test
  template:
    metadata:
      labels:
        app: nginx-metallb-test
    spec:
      containers:
      - name: nginx
        image: nginx:latest
        ports:
        - name: http
          containerPort: 80
        readinessProbe:
          tcpSocket: {port: http}
        lifecycle:
          preStop:  # Keep serving until every kube-proxy has dropped this Pod.
            exec: {command: [sleep, "14"]}
---
apiVersion: v1
kind: Service
metadata:
  name: nginx-service
spec:
  type: LoadBalancer
  selector:
    app: nginx-metallb-test
  ports:
  - name: http
    port: 80
    targetPort: 80
