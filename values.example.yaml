# Helm values for metallb-py. The first `make deploy` copies this example to values.yaml, which is yours to edit.
# To change a setting, add it there, and run `make deploy` again. docs/reference/helm-values.md lists all settings.

# Speakers get NET_ADMIN, and may set Pods to not ready. To decline that, uncomment the next line: docs/how-to/least-privilege.md.
#recommended: {enabled: false}

rbac:
  # Lets `lbctl explain` and `lbctl doctor` test your Services from the nodes.
  asking: true
