# The recommended install: fast failover for all Services, with traffic steering. Use it instead of these components, not beside them.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
- ../fast-failover
- ../fast-failover-all-services
- ../traffic-steering
