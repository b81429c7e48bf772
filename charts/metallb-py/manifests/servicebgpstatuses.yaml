# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: servicebgpstatuses.metallb.io
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: ServiceBGPStatus
    listKind: ServiceBGPStatusList
    plural: servicebgpstatuses
    singular: servicebgpstatus
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: Reports the BGPPeers that a node advertises a Service to.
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
            description: The node, Service and peers of an advertisement.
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
              peers:
                type: array
                description: BGPPeers that the Service is configured to be advertised to.
                items:
                  type: string
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Node
      type: string
      jsonPath: .status.node
    - name: Service Name
      type: string
      jsonPath: .status.serviceName
    - name: Service Namespace
      type: string
      jsonPath: .status.serviceNamespace
