# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: ipaddresspools.metallb.io
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: IPAddressPool
    listKind: IPAddressPoolList
    plural: ipaddresspools
    singular: ipaddresspool
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: IP addresses to allocate to LoadBalancer Services.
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
            description: The pool's IP ranges and allocation rules.
            properties:
              addresses:
                type: array
                description: CIDRs (192.0.2.0/24) or ranges (192.0.2.10-192.0.2.20), allocated in list order, lowest IP first.
                  Ranges must not overlap, within or across pools.
                items:
                  type: string
                  pattern: ^([0-9A-Fa-f:.]+/[0-9]{1,3}|\s*[0-9A-Fa-f:.]+\s*-\s*[0-9A-Fa-f:.]+\s*)$
              autoAssign:
                type: boolean
                description: Allocate to Services that request no specific pool or IP.
                default: true
              avoidBuggyIPs:
                type: boolean
                description: Skip IPv4 addresses ending in .0 or .255, which some old devices drop.
                default: false
              serviceAllocation:
                type: object
                description: 'Restricts the pool to some namespaces and Services. Default: unrestricted.'
                properties:
                  priority:
                    type: integer
                    description: 'Order among matching restricted pools: lowest positive value first; unset, 0 and negative
                      last.'
                  namespaces:
                    type: array
                    description: Namespaces that may use the pool.
                    items:
                      type: string
                  namespaceSelectors:
                    type: array
                    description: Additional namespaces, by label.
                    items:
                      type: object
                      description: A label query; an empty selector matches every object.
                      properties:
                        matchLabels:
                          type: object
                          description: Required labels and their values.
                          additionalProperties:
                            type: string
                        matchExpressions:
                          type: array
                          description: Requirements that must all match.
                          items:
                            type: object
                            description: A requirement on one label.
                            properties:
                              key:
                                type: string
                                description: Label key.
                              operator:
                                type: string
                                description: In and NotIn compare with values; Exists and DoesNotExist take none.
                                enum:
                                - DoesNotExist
                                - Exists
                                - In
                                - NotIn
                              values:
                                type: array
                                description: The values for In and NotIn.
                                items:
                                  type: string
                                x-kubernetes-list-type: atomic
                            required:
                            - key
                            - operator
                          x-kubernetes-list-type: atomic
                      x-kubernetes-map-type: atomic
                  serviceSelectors:
                    type: array
                    description: Only Services matching any selector may use the pool.
                    items:
                      type: object
                      description: A label query; an empty selector matches every object.
                      properties:
                        matchLabels:
                          type: object
                          description: Required labels and their values.
                          additionalProperties:
                            type: string
                        matchExpressions:
                          type: array
                          description: Requirements that must all match.
                          items:
                            type: object
                            description: A requirement on one label.
                            properties:
                              key:
                                type: string
                                description: Label key.
                              operator:
                                type: string
                                description: In and NotIn compare with values; Exists and DoesNotExist take none.
                                enum:
                                - DoesNotExist
                                - Exists
                                - In
                                - NotIn
                              values:
                                type: array
                                description: The values for In and NotIn.
                                items:
                                  type: string
                                x-kubernetes-list-type: atomic
                            required:
                            - key
                            - operator
                          x-kubernetes-list-type: atomic
                      x-kubernetes-map-type: atomic
            required:
            - addresses
          status:
            type: object
            description: Pool usage, written by the controller.
            properties:
              assignedIPv4:
                type: integer
                description: IPv4 addresses in use.
                format: int64
              assignedIPv6:
                type: integer
                description: IPv6 addresses in use.
                format: int64
              availableIPv4:
                type: integer
                description: Free IPv4 addresses.
                format: int64
              availableIPv6:
                type: integer
                description: Free IPv6 addresses.
                format: int64
            required:
            - assignedIPv4
            - assignedIPv6
            - availableIPv4
            - availableIPv6
        required:
        - spec
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Auto Assign
      type: boolean
      jsonPath: .spec.autoAssign
    - name: Avoid Buggy IPs
      type: boolean
      jsonPath: .spec.avoidBuggyIPs
    - name: Addresses
      type: string
      jsonPath: .spec.addresses
