# What `python -m lab demo` installs: metallb-py with traffic steering.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../files/manifests]
components: [../files/manifests/components/traffic-steering]
