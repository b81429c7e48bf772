# Removes fast failover, with its permissions and its admission policy. List it before without-traffic-steering.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
- target: {kind: DaemonSet, name: speaker}
  patch: |
    - {op: test, path: /spec/template/spec/containers/0/args/4, value: --fast-failover}
    - {op: remove, path: /spec/template/spec/containers/0/args/5}
    - {op: remove, path: /spec/template/spec/containers/0/args/4}
- target: {name: "metallb(-|-system:)fast-failover.*"}
  patch: |
    {$patch: delete, apiVersion: v1, kind: Any, metadata: {name: any}}
