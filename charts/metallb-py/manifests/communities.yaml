# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: communities.metallb.io
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: Community
    listKind: CommunityList
    plural: communities
    singular: community
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: Defines aliases for BGP communities.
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
            description: The aliases that this object defines.
            properties:
              communities:
                type: array
                description: List of aliases.
                items:
                  type: object
                  description: An alias for a community.
                  properties:
                    name:
                      type: string
                      description: Alias, unique across all Community objects.
                    value:
                      type: string
                      description: Standard (65000:100, RFC 1997) or large (large:65000:1:2, RFC 8092) community.
          status:
            type: object
            description: Always empty.
    subresources:
      status: {}
