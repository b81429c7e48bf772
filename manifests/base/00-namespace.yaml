# Speakers use the host network, which needs the privileged Pod Security level.
apiVersion: v1
kind: Namespace
metadata:
  name: metallb-system
  annotations:  # The pools and peers would go with it.
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/audit: privileged
    pod-security.kubernetes.io/warn: privileged
