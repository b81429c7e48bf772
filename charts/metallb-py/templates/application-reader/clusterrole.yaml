{{- include "metallb-py.init" . }}
{{- if and .Values.rbac.create .Values.rbac.applicationReader }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Names.clusterPrefix }}application-reader
  labels: {{- include "metallb-py.labels" . | nindent 4 }}
rules:
- {apiGroups: [""], resources: [pods, persistentvolumes], verbs: [list]}
- {apiGroups: [storage.k8s.io], resources: [csidrivers], verbs: [list]}
- {apiGroups: [apps], resources: [deployments], verbs: [list]}
- {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list]}
- {apiGroups: [gateway.networking.k8s.io], resources: [httproutes, gateways, gatewayclasses], verbs: [get, list]}
- {apiGroups: [traefik.io, traefik.containo.us], resources: [ingressroutes], verbs: [get, list]}
# lbctl only names these routes.
- {apiGroups: [gateway.networking.k8s.io], resources: [grpcroutes, tcproutes, tlsroutes, udproutes], verbs: [list]}
- {apiGroups: [traefik.io, traefik.containo.us], resources: [ingressroutetcps, ingressrouteudps], verbs: [list]}
- {apiGroups: [apisix.apache.org], resources: [apisixroutes], verbs: [list]}
- {apiGroups: [configuration.konghq.com], resources: [tcpingresses, udpingresses], verbs: [list]}
- {apiGroups: [gateway.solo.io, networking.istio.io], resources: [virtualservices], verbs: [list]}
- {apiGroups: [getambassador.io], resources: [mappings, tcpmappings], verbs: [list]}
- {apiGroups: [k8s.nginx.org], resources: [transportservers, virtualservers], verbs: [list]}
- {apiGroups: [projectcontour.io], resources: [httpproxies], verbs: [list]}
- {apiGroups: [route.openshift.io], resources: [routes], verbs: [list]}
{{- end }}
