# Fast failover: speakers set Ready=False on a dead node's Pods, which removes them from their Services. Needs Kubernetes 1.30.
#
# RBAC for pods/status also allows changing labels and Pod IPs. This policy leaves the speaker one write: Ready from True to False.
# Fields are compared by key, which covers those that later Kubernetes versions add.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: metallb-fast-failover, labels: {app: metallb}}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/status]}
  matchConditions:
  - name: speaker  # In any namespace: Kustomize's `namespace` field does not rewrite expressions.
    expression: request.userInfo.username.matches('^system:serviceaccount:[^:]+:speaker$')
  variables:
  - {name: new, expression: dyn(object)}
  - {name: old, expression: dyn(oldObject)}
  - {name: newConditions, expression: "variables.new.status.?conditions.orValue([])"}
  - {name: oldConditions, expression: "variables.old.status.?conditions.orValue([])"}
  validations:
  - message: the speaker may not change a Pod's metadata
    expression: >-
      [variables.new.metadata, variables.old.metadata].all(fields, fields.all(key,
      key == 'managedFields' || variables.new.metadata[?key] == variables.old.metadata[?key]))
  - message: the speaker may change nothing in a Pod's status but the Ready condition
    expression: >-
      [variables.new.status, variables.old.status].all(fields, fields.all(key,
      key == 'conditions' || variables.new.status[?key] == variables.old.status[?key]))
      && variables.newConditions.filter(c, c.type != 'Ready') == variables.oldConditions.filter(c, c.type != 'Ready')
  - message: the speaker may only change a Pod's Ready condition from True to False, with the reason NodeUnreachable
    expression: >-
      variables.oldConditions.filter(c, c.type == 'Ready').map(c, c.status) == ['True']
      && variables.newConditions.filter(c, c.type == 'Ready').map(c, c.status + '/' + c.?reason.orValue('')) == ['False/NodeUnreachable']
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: metallb-fast-failover, labels: {app: metallb}}
spec:
  policyName: metallb-fast-failover
  validationActions: [Deny]
---
# Lets speakers read Pods by name and patch their status. The policy above narrows the patch to one change.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "metallb-system:fast-failover", labels: {app: metallb}}
rules:
- {apiGroups: [""], resources: [pods/status], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "metallb-system:fast-failover", labels: {app: metallb}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "metallb-system:fast-failover"}
subjects:
- {kind: ServiceAccount, name: speaker, namespace: metallb-system}
---
# Lets speakers find the applications behind ingress controllers, to mark their Pods before the others.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "metallb-system:fast-failover-all-services", labels: {app: metallb}}
rules:
- {apiGroups: [networking.k8s.io], resources: [ingresses], verbs: [list]}
- {apiGroups: [gateway.networking.k8s.io], resources: [httproutes], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "metallb-system:fast-failover-all-services", labels: {app: metallb}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "metallb-system:fast-failover-all-services"}
subjects:
- {kind: ServiceAccount, name: speaker, namespace: metallb-system}
