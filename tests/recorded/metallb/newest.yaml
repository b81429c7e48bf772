# What MetalLB's newest release takes: tests/repository/test_newest_metallb.py compares it with what is taken here. Flags and their defaults are
# what `speaker --help` and `controller --help` print, variables those that the programs name, fields those of its custom resource
# definitions, values those of its chart; `memberlist` is what `go version -m speaker` says.
version: 0.16.2
memberlist: 0.6.0
flags:
  controller:
    cert-dir: /tmp/k8s-webhook-server/serving-certs
    cert-service-name: metallb-webhook-service
    deployment: ''
    disable-cert-rotation: false
    health-probe-port: 17472
    kubeconfig: ''
    lb-class: ''
    log-level: info
    metrics-cert-dir: ''
    ml-secret-name: ''
    namespace: ''
    pod-name: ''
    port: 9120
    pprof-bind-address: ''
    tls-cipher-suites: ''
    tls-curve-preferences: ''
    tls-min-version: ''
    webhook-http2: false
    webhook-mode: enabled
    webhook-secret: metallb-webhook-cert
  speaker:
    bgp-debounce-timeout: ''
    frrk8s-namespace: ''
    frrk8s-secret-passthrough: false
    gratuitous-arp-interval: 0
    health-probe-port: 17472
    host: ''
    ignore-exclude-lb: false
    kubeconfig: ''
    lb-class: ''
    log-level: info
    metrics-cert-dir: ''
    ml-bindaddr: ''
    ml-bindport: ''
    ml-labels: ''
    ml-secret-key-path: ''
    ml-wan-config: false
    namespace: ''
    node-name: ''
    pod-name: ''
    port: 9120
    pprof-bind-address: ''
    tls-cipher-suites: ''
    tls-curve-preferences: ''
    tls-min-version: ''
variables:
  controller: >-
    METALLB_BGP_TYPE METALLB_DEPLOYMENT METALLB_ML_SECRET_NAME METALLB_NAMESPACE METALLB_POD_NAME
  speaker: >-
    FRRK8S_NAMESPACE FRR_CONFIG_FILE FRR_LOGGING_LEVEL FRR_RELOADER_PID_FILE METALLB_BGP_DEBOUNCE_TIMEOUT METALLB_BGP_TYPE
    METALLB_HOST METALLB_ML_BIND_ADDR METALLB_ML_BIND_PORT METALLB_ML_LABELS METALLB_ML_SECRET_KEY_PATH METALLB_NAMESPACE
    METALLB_NODE_NAME METALLB_POD_NAME
fields:
  BFDProfile/v1beta1: >-
    spec.detectMultiplier spec.echoInterval spec.echoMode spec.minimumTtl spec.passiveMode spec.receiveInterval
    spec.transmitInterval
  BGPAdvertisement/v1beta1: >-
    spec.aggregationLength spec.aggregationLengthV6 spec.asPathPrepend spec.communities spec.ipAddressPoolSelectors spec.ipAddressPools
    spec.localPref spec.nodeSelectors spec.peers spec.serviceSelectors
  BGPPeer/v1beta1: >-
    spec.bfdProfile spec.ebgpMultiHop spec.holdTime spec.keepaliveTime spec.myASN spec.nodeSelectors spec.password spec.peerASN
    spec.peerAddress spec.peerPort spec.routerID spec.sourceAddress
  BGPPeer/v1beta2: >-
    spec.bfdProfile spec.connectTime spec.disableMP spec.dualStackAddressFamily spec.dynamicASN spec.ebgpMultiHop
    spec.enableGracefulRestart spec.holdTime spec.interface spec.keepaliveTime spec.localASN spec.myASN spec.nodeSelectors
    spec.password spec.passwordSecret.name spec.passwordSecret.namespace spec.peerASN spec.peerAddress spec.peerPort spec.routerID
    spec.sourceAddress spec.vrf
  Community/v1beta1: >-
    spec.communities[].name spec.communities[].value
  ConfigurationState/v1beta1: >-
    status.conditions[].lastTransitionTime status.conditions[].message status.conditions[].observedGeneration
    status.conditions[].reason status.conditions[].status status.conditions[].type status.errorSummary status.result
  IPAddressPool/v1beta1: >-
    spec.addresses spec.autoAssign spec.avoidBuggyIPs spec.serviceAllocation.namespaceSelectors spec.serviceAllocation.namespaces
    spec.serviceAllocation.priority spec.serviceAllocation.serviceSelectors status.assignedIPv4 status.assignedIPv6
    status.availableIPv4 status.availableIPv6
  L2Advertisement/v1beta1: >-
    spec.interfaces spec.ipAddressPoolSelectors spec.ipAddressPools spec.nodeSelectors spec.preferredNodeSelectors[].preference
    spec.preferredNodeSelectors[].weight spec.serviceSelectors
  ServiceBGPStatus/v1beta1: >-
    status.node status.peers status.serviceName status.serviceNamespace
  ServiceL2Status/v1beta1: >-
    status.interfaces[].name status.node status.serviceName status.serviceNamespace
values: >-
  controller.affinity controller.enabled controller.extraContainers controller.image.pullPolicy controller.image.repository
  controller.image.tag controller.labels controller.livenessProbe.enabled controller.livenessProbe.failureThreshold
  controller.livenessProbe.initialDelaySeconds controller.livenessProbe.periodSeconds controller.livenessProbe.port
  controller.livenessProbe.successThreshold controller.livenessProbe.timeoutSeconds controller.logLevel controller.nodeSelector
  controller.podAnnotations controller.priorityClassName controller.readinessProbe.enabled
  controller.readinessProbe.failureThreshold controller.readinessProbe.initialDelaySeconds controller.readinessProbe.periodSeconds
  controller.readinessProbe.port controller.readinessProbe.successThreshold controller.readinessProbe.timeoutSeconds
  controller.resources controller.runtimeClassName controller.securityContext.fsGroup controller.securityContext.runAsNonRoot
  controller.securityContext.runAsUser controller.serviceAccount.annotations controller.serviceAccount.create
  controller.serviceAccount.name controller.strategy.type controller.tolerations controller.webhookMode crds.enabled
  crds.validationFailurePolicy frr-k8s.prometheus.serviceMonitor.enabled frrk8s.enabled frrk8s.external frrk8s.namespace
  frrk8s.secretPassthrough fullnameOverride imagePullSecrets loadBalancerClass nameOverride networkpolicies.apiPort
  networkpolicies.defaultDeny networkpolicies.enabled prometheus.metricsPort prometheus.namespace
  prometheus.podMonitor.additionalLabels prometheus.podMonitor.annotations prometheus.podMonitor.enabled
  prometheus.podMonitor.interval prometheus.podMonitor.jobLabel prometheus.podMonitor.metricRelabelings
  prometheus.podMonitor.relabelings prometheus.podMonitor.tlsConfig.insecureSkipVerify prometheus.prometheusRule.additionalLabels
  prometheus.prometheusRule.addressPoolExhausted.enabled prometheus.prometheusRule.addressPoolExhausted.excludePools
  prometheus.prometheusRule.addressPoolExhausted.labels.severity prometheus.prometheusRule.addressPoolUsage.enabled
  prometheus.prometheusRule.addressPoolUsage.excludePools prometheus.prometheusRule.addressPoolUsage.thresholds
  prometheus.prometheusRule.annotations prometheus.prometheusRule.bgpSessionDown.enabled
  prometheus.prometheusRule.bgpSessionDown.labels.severity prometheus.prometheusRule.configNotLoaded.enabled
  prometheus.prometheusRule.configNotLoaded.labels.severity prometheus.prometheusRule.enabled
  prometheus.prometheusRule.extraAlerts prometheus.prometheusRule.staleConfig.enabled
  prometheus.prometheusRule.staleConfig.labels.severity prometheus.rbacPrometheus prometheus.scrapeAnnotations
  prometheus.serviceAccount prometheus.serviceMonitor.controller.additionalLabels prometheus.serviceMonitor.controller.annotations
  prometheus.serviceMonitor.controller.tlsConfig.insecureSkipVerify prometheus.serviceMonitor.enabled
  prometheus.serviceMonitor.interval prometheus.serviceMonitor.jobLabel prometheus.serviceMonitor.metricRelabelings
  prometheus.serviceMonitor.relabelings prometheus.serviceMonitor.speaker.additionalLabels
  prometheus.serviceMonitor.speaker.annotations prometheus.serviceMonitor.speaker.tlsConfig.insecureSkipVerify rbac.create
  speaker.affinity speaker.bgpDebounceTimeout speaker.enabled speaker.excludeInterfaces.enabled speaker.extraContainers
  speaker.frr.enabled speaker.frr.image.pullPolicy speaker.frr.image.repository speaker.frr.image.tag speaker.frr.metricsPort
  speaker.frr.resources speaker.frrMetrics.resources speaker.ignoreExcludeLB speaker.image.pullPolicy speaker.image.repository
  speaker.image.tag speaker.initContainers.cpFrrFiles.resources speaker.initContainers.cpMetrics.resources
  speaker.initContainers.cpReloader.resources speaker.labels speaker.livenessProbe.enabled speaker.livenessProbe.failureThreshold
  speaker.livenessProbe.initialDelaySeconds speaker.livenessProbe.periodSeconds speaker.livenessProbe.port
  speaker.livenessProbe.successThreshold speaker.livenessProbe.timeoutSeconds speaker.logLevel speaker.memberlist.enabled
  speaker.memberlist.mlBindAddrOverride speaker.memberlist.mlBindPort speaker.memberlist.mlSecretKeyPath speaker.nodeSelector
  speaker.podAnnotations speaker.priorityClassName speaker.readinessProbe.enabled speaker.readinessProbe.failureThreshold
  speaker.readinessProbe.initialDelaySeconds speaker.readinessProbe.periodSeconds speaker.readinessProbe.port
  speaker.readinessProbe.successThreshold speaker.readinessProbe.timeoutSeconds speaker.reloader.resources speaker.resources
  speaker.runtimeClassName speaker.securityContext speaker.serviceAccount.annotations speaker.serviceAccount.create
  speaker.serviceAccount.name speaker.startupProbe.enabled speaker.startupProbe.failureThreshold
  speaker.startupProbe.periodSeconds speaker.tolerateMaster speaker.tolerations speaker.updateStrategy.type tls.cipherSuites
  tls.controllerMetricsTLSSecret tls.curvePreferences tls.minVersion tls.speakerMetricsTLSSecret
