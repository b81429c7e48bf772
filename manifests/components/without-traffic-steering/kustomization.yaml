# Removes traffic steering, and with it the speakers' NET_ADMIN.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
- target: {kind: DaemonSet, name: speaker}
  patch: |
    - {op: test, path: /spec/template/spec/containers/0/args/3, value: --traffic-steering}
    - {op: remove, path: /spec/template/spec/containers/0/args/3}
    - {op: remove, path: /spec/template/spec/containers/0/securityContext/capabilities/add/1}
