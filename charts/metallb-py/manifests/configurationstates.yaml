# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: configurationstates.metallb.io
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: ConfigurationState
    listKind: ConfigurationStateList
    plural: configurationstates
    singular: configurationstate
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: Reports whether the controller or a speaker considers the configuration valid.
        properties:
          apiVersion:
            type: string
            description: API version of this object.
          kind:
            type: string
            description: Kind of this object.
          metadata:
            type: object
          status:
            type: object
            description: The validation result.
            properties:
              result:
                type: string
                enum:
                - Invalid
                - Unknown
                - Valid
                description: Invalid while any resource is not in effect; Unknown before the first validation.
              errorSummary:
                type: string
                description: Errors, one per line.
              conditions:
                type: array
                description: The result as conditions.
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys:
                - type
                items:
                  type: object
                  description: One aspect of the state (Kubernetes API conventions, "Typical status properties").
                  properties:
                    type:
                      type: string
                      description: Condition type.
                      maxLength: 316
                    status:
                      type: string
                      description: Condition status.
                      enum:
                      - 'False'
                      - 'True'
                      - Unknown
                    lastTransitionTime:
                      type: string
                      description: Time of the last status change.
                      format: date-time
                    reason:
                      type: string
                      description: Machine-readable reason.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                    message:
                      type: string
                      description: Human-readable message.
                      maxLength: 32768
                    observedGeneration:
                      type: integer
                      format: int64
                      minimum: 0
                      description: Generation that the condition is based on.
                  required:
                  - type
                  - status
                  - lastTransitionTime
                  - reason
                  - message
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Result
      type: string
      jsonPath: .status.result
    - name: ErrorSummary
      type: string
      jsonPath: .status.errorSummary
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
