# Install with `kubectl apply -k manifests/`, or without Kustomize: `kubectl apply -f manifests/crds -f manifests/base`.
# That needs Kubernetes 1.30. On an older one, or to grant fewer permissions, apply overlays/basic.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- crds/bfdprofiles.yaml
- crds/bgpadvertisements.yaml
- crds/bgppeers.yaml
- crds/communities.yaml
- crds/configurationstates.yaml
- crds/ipaddresspools.yaml
- crds/l2advertisements.yaml
- crds/servicebgpstatuses.yaml
- crds/servicel2statuses.yaml
- base/00-namespace.yaml
- base/10-rbac.yaml
- base/12-fast-failover.yaml
- base/15-reader.yaml
- base/20-configmap.yaml
- base/25-webhooks.yaml
- base/30-controller.yaml
- base/40-speaker.yaml
