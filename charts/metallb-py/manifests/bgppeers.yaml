# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: bgppeers.metallb.io
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: BGPPeer
    listKind: BGPPeerList
    plural: bgppeers
    singular: bgppeer
  versions:
  - name: v1beta1
    served: true
    storage: false
    deprecated: true
    deprecationWarning: v1beta1 is deprecated, please use v1beta2
    schema:
      openAPIV3Schema:
        type: object
        description: A BGP router that speakers peer with (deprecated version).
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
            description: The BGP session parameters (deprecated version).
            properties:
              myASN:
                type: integer
                description: Local AS number.
                format: int64
                minimum: 0
                maximum: 4294967295
              peerASN:
                type: integer
                description: Peer AS number.
                format: int64
                minimum: 0
                maximum: 4294967295
              peerAddress:
                type: string
                description: Peer IP address.
              sourceAddress:
                type: string
                description: 'Source IP of the session. Default: chosen by the kernel.'
              peerPort:
                type: integer
                minimum: 0
                maximum: 16384
                description: Peer TCP port. Unset or 0 means 179.
              holdTime:
                type: string
                description: 'BGP hold time. Default: as in v1beta2.'
              keepaliveTime:
                type: string
                description: 'BGP keepalive interval. Default: as in v1beta2.'
              routerID:
                type: string
                description: 'Local router ID, an IPv4 address. Default: derived from the node''s IP.'
              nodeSelectors:
                type: array
                description: 'Peer from nodes matching any selector. Default: all.'
                items:
                  type: object
                  description: A label query; an empty selector matches every node.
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
                            description: In, NotIn, Exists or DoesNotExist.
                          values:
                            type: array
                            description: The values for In and NotIn.
                            items:
                              type: string
                            minItems: 1
                            x-kubernetes-list-type: atomic
                        required:
                        - key
                        - operator
                        - values
                      x-kubernetes-list-type: atomic
              password:
                type: string
                description: TCP MD5 password.
              bfdProfile:
                type: string
                description: 'BFDProfile for the session. Default: no BFD.'
              ebgpMultiHop:
                type: boolean
                description: The eBGP peer is more than one hop away.
            required:
            - myASN
            - peerASN
            - peerAddress
          status:
            type: object
            description: Always empty.
        required:
        - spec
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Address
      type: string
      jsonPath: .spec.peerAddress
    - name: ASN
      type: string
      jsonPath: .spec.peerASN
    - name: BFD Profile
      type: string
      jsonPath: .spec.bfdProfile
    - name: Multi Hops
      type: string
      jsonPath: .spec.ebgpMultiHop
  - name: v1beta2
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: A BGP router that speakers peer with.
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
            description: The BGP session parameters.
            properties:
              myASN:
                type: integer
                description: Local AS number.
                format: int64
                minimum: 0
                maximum: 4294967295
              peerASN:
                type: integer
                description: Peer AS number. Set either peerASN or dynamicASN.
                format: int64
                minimum: 0
                maximum: 4294967295
              dynamicASN:
                type: string
                enum:
                - external
                - internal
                description: Accept the peer's ASN if it equals the local one (internal) or differs (external).
              peerAddress:
                type: string
                description: Peer IP address. Set either peerAddress or interface.
              interface:
                type: string
                description: Interface for unnumbered peering.
              sourceAddress:
                type: string
                description: 'Source IP of the session. Default: chosen by the kernel.'
              peerPort:
                type: integer
                description: Peer TCP port.
                minimum: 1
                maximum: 16384
                default: 179
              holdTime:
                type: string
                description: 'BGP hold time, at least 3s. Default, also for 0s: three times keepaliveTime if set, otherwise
                  90s.'
              keepaliveTime:
                type: string
                description: 'BGP keepalive interval, at most holdTime. Default: a third of holdTime.'
              connectTime:
                type: string
                description: Interval between connection attempts, such as 10s.
                x-kubernetes-validations:
                - rule: duration(self).getSeconds() >= 1 && duration(self).getSeconds() <= 65535
                  message: connect time should be between 1 seconds to 65535
                - rule: duration(self).getMilliseconds() % 1000 == 0
                  message: connect time should contain a whole number of seconds
              routerID:
                type: string
                description: 'Local router ID, an IPv4 address. Default: derived from the node''s IP.'
              nodeSelectors:
                type: array
                description: 'Peer from nodes matching any selector. Default: all.'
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
              password:
                type: string
                description: TCP MD5 password. Prefer passwordSecret.
              passwordSecret:
                type: object
                description: Secret of type kubernetes.io/basic-auth with the key `password`. Cannot be combined with password.
                properties:
                  name:
                    type: string
                    description: Name of the Secret.
                  namespace:
                    type: string
                    description: 'Ignored: the Secret must be in the peer''s namespace.'
                x-kubernetes-map-type: atomic
              bfdProfile:
                type: string
                description: 'BFDProfile for the session. Default: no BFD.'
              enableGracefulRestart:
                type: boolean
                description: The peer keeps routes while the speaker restarts (RFC 4724).
                x-kubernetes-validations:
                - rule: self == oldSelf
                  message: EnableGracefulRestart cannot be changed after creation
              ebgpMultiHop:
                type: boolean
                description: The eBGP peer is more than one hop away.
              vrf:
                type: string
                description: VRF of the session.
              dualStackAddressFamily:
                type: boolean
                description: Advertise IPv4 and IPv6 over this session.
                default: false
              disableMP:
                type: boolean
                description: 'Deprecated and ignored: a session carries only its own IP family.'
                default: false
              localASN:
                type: integer
                format: int64
                minimum: 1
                maximum: 4294967295
                description: ASN presented to this peer instead of myASN (local-as no-prepend replace-as).
            required:
            - myASN
          status:
            type: object
            description: Always empty.
        required:
        - spec
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Address
      type: string
      jsonPath: .spec.peerAddress
    - name: ASN
      type: string
      jsonPath: .spec.peerASN
    - name: BFD Profile
      type: string
      jsonPath: .spec.bfdProfile
    - name: Multi Hops
      type: string
      jsonPath: .spec.ebgpMultiHop
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions:
      - v1
      - v1beta1
      clientConfig:
        service:
          namespace: metallb-system
          name: metallb-webhook-service
          path: /convert
