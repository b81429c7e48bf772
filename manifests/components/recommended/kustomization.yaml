# Changes nothing: the base is the recommended install. Kustomizations written for 0.14 may still list it.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: []
