# The basic install: speakers get no NET_ADMIN, and may not change Pods. It also runs on Kubernetes before 1.30.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../crds, ../../base]
components: [../../components/without-fast-failover, ../../components/without-traffic-steering]
