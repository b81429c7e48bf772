# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: servicel2statuses.metallb.io
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: ServiceL2Status
    listKind: ServiceL2StatusList
    plural: servicel2statuses
    singular: servicel2status
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: Reports which node announces a Service with ARP or NDP.
        properties:
          apiVersion:
            type: string
            description: API version of this object.
          kind:
            type: string
            description: Kind of this object.
          metadata:
            type: object
          spec:
            type: object
            description: Always empty.
          status:
            type: object
            description: The node, Service and interfaces of an announcement.
            properties:
              node:
                type: string
                description: Announcing node.
                x-kubernetes-validations:
                - rule: self == oldSelf
                  message: Value is immutable
              serviceName:
                type: string
                description: Service name.
                x-kubernetes-validations:
                - rule: self == oldSelf
                  message: Value is immutable
              serviceNamespace:
                type: string
                description: Service namespace.
                x-kubernetes-validations:
                - rule: self == oldSelf
                  message: Value is immutable
              interfaces:
                type: array
                description: Announcing interfaces.
                items:
                  type: object
                  description: An interface of the announcing node.
                  properties:
                    name:
                      type: string
                      description: Interface name.
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Allocated Node
      type: string
      jsonPath: .status.node
    - name: Service Name
      type: string
      jsonPath: .status.serviceName
    - name: Service Namespace
      type: string
      jsonPath: .status.serviceNamespace
