# RBAC for `lbctl what-if`, and for following a request with `lbctl explain` and `probe`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- role.yaml
