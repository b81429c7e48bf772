# A speaker on each node announces external IPs from the host network.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: speaker, namespace: metallb-system, labels: {app: metallb, component: speaker}}
spec:
  selector: {matchLabels: {app: metallb, component: speaker}}
  template:
    metadata:
      labels: {app: metallb, component: speaker}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9120", prometheus.io/scheme: https}
    spec:
      serviceAccountName: speaker
      hostNetwork: true
      # Enough to leave memberlist, hand over IPs and close BGP sessions.
      terminationGracePeriodSeconds: 10
      priorityClassName: system-node-critical
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:  # Run on every node, like kube-proxy.
      - {operator: Exists, effect: NoSchedule}
      - {operator: Exists, effect: NoExecute}
      containers:
      - name: speaker
        image: localhost/metallb-py:v0.15.0
        terminationMessagePolicy: FallbackToLogsOnError
        args: [speaker, --port=9120, --log-level=info, --traffic-steering, --fast-failover, --fast-failover-scope=All]
        env:
        - {name: METALLB_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: METALLB_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: METALLB_HOST, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        - {name: METALLB_ML_BIND_ADDR, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: METALLB_ML_LABELS, value: "app=metallb,component=speaker"}
        - {name: METALLB_ML_SECRET_KEY_PATH, value: /etc/ml_secret_key}
        - {name: METALLB_BGP_STARTER, value: /run/bgp/starter.sock}
        ports:
        - {name: metricshttps, containerPort: 9120}
        - {name: memberlist-tcp, containerPort: 7946}
        - {name: memberlist-udp, containerPort: 7946, protocol: UDP}
        resources:  # No limits: a throttled speaker misses memberlist probes and triggers a failover.
          requests: {cpu: 50m, memory: 120Mi}
        startupProbe:
          httpGet: {path: /healthz, port: 17472, host: 127.0.0.1}
          periodSeconds: 1
          failureThreshold: 60
        livenessProbe:
          httpGet: {path: /healthz, port: 17472, host: 127.0.0.1}
          periodSeconds: 10
        readinessProbe:
          httpGet: {path: /readyz, port: 17472, host: 127.0.0.1}
          periodSeconds: 2
        securityContext:
          # Packet sockets need NET_RAW, and traffic steering NET_ADMIN. Kubernetes grants added capabilities only to root.
          runAsUser: 0
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL], add: [NET_RAW, NET_ADMIN]}
          seccompProfile: {type: RuntimeDefault}
        volumeMounts:
        - {name: memberlist, mountPath: /etc/ml_secret_key, readOnly: true}
        - {name: excludel2, mountPath: /etc/metallb, readOnly: true}
        - {name: run, mountPath: /run/metallb}
        - {name: bgp, mountPath: /run/bgp, readOnly: true}
      # Runs BGP and BFD for the speaker, without capabilities or API access.
      - name: bgp
        image: localhost/metallb-py:v0.15.0
        args: [bgp, /run/bgp/exabgp, /run/bgp/starter.sock]
        lifecycle:  # Only the kubelet runs this. So the speaker does not take the end of its Pod for a shutdown of the host.
          preStop: {exec: {command: [python3, -IS, -c, "import os; os.unlink('/run/bgp/starter.sock')"]}}
        env:  # On this IP, its TCP port 17478 shows the other speakers that the node's containers run.
        - {name: METALLB_ML_BIND_ADDR, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        resources:
          requests: {cpu: 10m, memory: 40Mi}
        securityContext:
          runAsNonRoot: true
          runAsUser: 65534
          runAsGroup: 65534
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}
        volumeMounts:
        - {name: bgp, mountPath: /run/bgp}
        - {name: no-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
      - name: memberlist
        secret: {secretName: memberlist, defaultMode: 288}
      - name: excludel2
        configMap: {name: metallb-excludel2, defaultMode: 256}
      - name: run
        emptyDir: {}
      - name: bgp  # In memory: it holds the passwords of BGP sessions.
        emptyDir: {medium: Memory}
      - name: no-token  # Masks the ServiceAccount token.
        emptyDir: {}
