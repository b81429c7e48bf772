# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: bfdprofiles.metallb.io
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: BFDProfile
    listKind: BFDProfileList
    plural: bfdprofiles
    singular: bfdprofile
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: Bidirectional Forwarding Detection (BFD) settings for BGPPeers.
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
            description: Timers and modes of the BFD sessions that use this profile.
            properties:
              receiveInterval:
                type: integer
                format: int32
                minimum: 10
                maximum: 60000
                description: 'Minimum receive interval in milliseconds. Default: 300.'
              transmitInterval:
                type: integer
                format: int32
                minimum: 10
                maximum: 60000
                description: 'Minimum transmit interval in milliseconds. Default: 300.'
              detectMultiplier:
                type: integer
                format: int32
                minimum: 2
                maximum: 255
                description: 'Missed packets before the session goes down. Default: 3.'
              echoInterval:
                type: integer
                format: int32
                minimum: 10
                maximum: 60000
                description: 'Ignored: echo mode is not supported.'
              echoMode:
                type: boolean
                description: 'Not supported: only control packets are used, and the BGPPeer gets a warning.'
              passiveMode:
                type: boolean
                description: Wait for the peer to start the session.
              minimumTtl:
                type: integer
                format: int32
                minimum: 1
                maximum: 254
                description: 'Minimum TTL of received multihop packets. Default: 254.'
          status:
            type: object
            description: Always empty.
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Passive Mode
      type: boolean
      jsonPath: .spec.passiveMode
    - name: Transmit Interval
      type: integer
      jsonPath: .spec.transmitInterval
    - name: Receive Interval
      type: integer
      jsonPath: .spec.receiveInterval
    - name: Multiplier
      type: integer
      jsonPath: .spec.detectMultiplier
