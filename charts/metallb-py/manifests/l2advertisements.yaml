# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: l2advertisements.metallb.io
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: L2Advertisement
    listKind: L2AdvertisementList
    plural: l2advertisements
    singular: l2advertisement
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: Announces the IPs of the selected pools with ARP (IPv4) and NDP (IPv6).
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
            description: What to announce and where. An empty advertisement announces every pool from every node on every
              interface.
            properties:
              ipAddressPools:
                type: array
                description: Pools to announce, by name. They need not exist yet.
                items:
                  type: string
              ipAddressPoolSelectors:
                type: array
                description: Additional pools, by label. If neither field is set, all pools.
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
              nodeSelectors:
                type: array
                description: 'Announce from nodes matching any selector. Default: all.'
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
              interfaces:
                type: array
                description: 'Interfaces to announce on, by name or pattern (eth*). Default: all.'
                items:
                  type: string
              serviceSelectors:
                type: array
                description: 'Announce Services matching any selector. Default: all.'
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
              preferredNodeSelectors:
                type: array
                description: Weighted node preferences. Other nodes remain eligible.
                items:
                  type: object
                  description: A weight for the nodes that a selector matches; the node with the highest sum of weights announces.
                  properties:
                    weight:
                      type: integer
                      description: Added to the score of every matching node.
                      format: int32
                      minimum: 1
                      maximum: 100
                    preference:
                      type: object
                      description: Preferred nodes. An empty selector matches all.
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
                  - weight
                  - preference
          status:
            type: object
            description: Always empty.
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: IPAddressPools
      type: string
      jsonPath: .spec.ipAddressPools
    - name: IPAddressPool Selectors
      type: string
      jsonPath: .spec.ipAddressPoolSelectors
    - name: Interfaces
      type: string
      jsonPath: .spec.interfaces
    - name: Node Selectors
      type: string
      jsonPath: .spec.nodeSelectors
      priority: 10
