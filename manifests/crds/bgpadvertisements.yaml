# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: bgpadvertisements.metallb.io
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: BGPAdvertisement
    listKind: BGPAdvertisementList
    plural: bgpadvertisements
    singular: bgpadvertisement
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: Advertises the IPs of the selected pools over BGP.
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
            description: What to advertise. An empty spec advertises all Service IPs to all peers.
            properties:
              aggregationLength:
                type: integer
                description: IPv4 prefix length to advertise, up to 32. Shorter prefixes aggregate IPs.
                format: int32
                minimum: 1
                default: 32
              aggregationLengthV6:
                type: integer
                description: IPv6 prefix length to advertise, up to 128. Shorter prefixes aggregate IPs.
                format: int32
                default: 128
              localPref:
                type: integer
                description: LOCAL_PREF for iBGP peers. Must match across advertisements of the same prefix and peer.
                format: int32
              asPathPrepend:
                type: integer
                description: Extra copies of the local ASN in the AS path for eBGP peers, which make the route less preferred.
                  Must match across advertisements of the same prefix and peer.
                minimum: 0
                maximum: 255
              communities:
                type: array
                description: 'Communities to attach: 65000:100, large:65000:1:2, or an alias from a Community.'
                items:
                  type: string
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
                description: 'Advertise from nodes matching any selector. Default: all.'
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
              peers:
                type: array
                description: 'BGPPeers to advertise to, by name. They need not exist yet. Default: all.'
                items:
                  type: string
              serviceSelectors:
                type: array
                description: 'Advertise Services matching any selector. Default: all. Cannot be combined with aggregation.'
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
            x-kubernetes-validations:
            - rule: '!has(self.serviceSelectors) || self.serviceSelectors.size() == 0 || ((!has(self.aggregationLength) ||
                self.aggregationLength == 32) && (!has(self.aggregationLengthV6) || self.aggregationLengthV6 == 128))'
              message: serviceSelectors and aggregationLength are mutually exclusive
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
    - name: Peers
      type: string
      jsonPath: .spec.peers
    - name: Node Selectors
      type: string
      jsonPath: .spec.nodeSelectors
      priority: 10
