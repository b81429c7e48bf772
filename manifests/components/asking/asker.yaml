# lbctl sends this token to a speaker to start a reachability test. It only allows POST /ask.
apiVersion: v1
kind: ServiceAccount
metadata: {name: network-asker, namespace: metallb-system, labels: {app: metallb}}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "metallb-system:network-asker", labels: {app: metallb}}
rules:
- {nonResourceURLs: [/ask], verbs: [post]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "metallb-system:network-asker", labels: {app: metallb}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "metallb-system:network-asker"}
subjects:
- {kind: ServiceAccount, name: network-asker, namespace: metallb-system}
---
# Bind this, in addition to the reader Role, to users who are not cluster admins.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: asker, namespace: metallb-system, labels: {app: metallb}}
rules:
- {apiGroups: [""], resources: [serviceaccounts/token], resourceNames: [network-asker], verbs: [create]}
