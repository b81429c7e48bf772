# Helm values for metallb-py. The first `make deploy` copies this example to values.yaml, which is yours to edit.
# To change a setting, add it there, and run `make deploy` again. docs/reference/helm-values.md lists all settings.

recommended:
  # Fast failover and traffic steering: docs/how-to/recommended-install.md. They need Kubernetes 1.30.
  # Fast failover needs at least three nodes, and traffic steering kube-proxy. Speakers get NET_ADMIN, and may set Pods to not ready.
  enabled: true

rbac:
  # Lets `lbctl explain` and `lbctl doctor` test your Services from the nodes.
  asking: true
