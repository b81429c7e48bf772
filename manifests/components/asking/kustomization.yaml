# RBAC for the ARP, NDP and TCP reachability tests that `lbctl doctor` runs through the speakers.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- asker.yaml
