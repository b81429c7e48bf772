# promtool tests: when each alert in manifests/components/prometheus/alerts.yaml (here rules.yaml) fires, and when it does not.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
- name: all is well
  interval: 1m
  input_series:
  - {series: 'metallb_k8s_client_config_stale_bool{pod="speaker-a"}', values: 0x30}
  - {series: 'metallb_k8s_client_config_loaded_bool{pod="speaker-a"}', values: 1x30}
  - {series: 'metallb_k8s_client_view_stale_bool{pod="speaker-a", kind="Service"}', values: 0x30}
  - {series: 'metallb_speaker_isolated_bool{pod="speaker-a"}', values: 0x30}
  - {series: 'metallb_bgp_session_up{pod="speaker-a", peer="192.0.2.1:179"}', values: 1x30}
  - {series: 'metallb_allocator_ipv4_addresses_total{pod="controller-a", pool="office"}', values: 10x30}
  - {series: 'metallb_allocator_ipv4_addresses_in_use_total{pod="controller-a", pool="office"}', values: 7x30}
  - {series: 'metallb_allocator_ipv6_addresses_total{pod="controller-a", pool="office"}', values: 0x30}
  - {series: 'metallb_allocator_ipv6_addresses_in_use_total{pod="controller-a", pool="office"}', values: 0x30}
  # Another controller waits beside the one that leads.
  - {series: 'metallb_allocator_ipv4_addresses_total{pod="controller-b", pool="office"}', values: 10x30}
  - {series: 'metallb_allocator_ipv4_addresses_in_use_total{pod="controller-b", pool="office"}', values: 7x30}
  - {series: 'metallb_controller_leads_bool{pod="controller-a"}', values: 1x30}
  - {series: 'metallb_controller_waiting_services{pod="controller-a"}', values: 0x18 1 0x10}  # A new Service.
  - {series: 'metallb_controller_leads_bool{pod="controller-b"}', values: 0x30}
  - {series: 'metallb_controller_service_address{pod="controller-a", service="shop/web", ip="192.0.2.200"}', values: 1x30}
  - {series: 'metallb_controller_service_address{pod="controller-b", service="shop/web", ip="192.0.2.200"}', values: 1x30}
  - {series: 'metallb_speaker_announced{pod="speaker-a", service="shop/web", ip="192.0.2.200", protocol="layer2", node="n1"}', values: 1x30}
  - {series: 'metallb_layer2_foreign_claims{pod="speaker-a", ip="192.0.2.200"}', values: 3x30}
  - {series: 'metallb_controller_webhook_certificate_expiry_timestamp_seconds{pod="controller-a"}', values: 9000000x30}
  - {series: 'metallb_bfd_session_up{pod="speaker-a", peer="192.0.2.1"}', values: 1x30}
  - {series: 'metallb_speaker_node_unhealthy{node="n1", reason="NoCarrier"}', values: 0x30}
  - {series: 'metallb_speaker_node_unhealthy{node="n2", reason="NodeDraining"}', values: 1x30}
  - {series: 'metallb_speaker_fast_failover_pods_marked_total{pod="speaker-a"}', values: 3x30}
  - {series: 'metallb_speaker_fast_failover_errors_total{pod="speaker-a"}', values: 0x15 1x15}
  # A node has been booting for eight minutes.
  - {series: 'metallb_speaker_steering_failing_bool{pod="speaker-a", part="connections"}', values: 0x11 1x8 0x10}
  - {series: 'metallb_speaker_steering_failing_bool{pod="speaker-a", part="endpoints"}', values: 0x30}
  # A node has been rebooting for four minutes, and another program's target is down.
  - {series: 'up{pod="speaker-a", container="speaker", endpoint="metricshttps"}', values: 1x15 0x4 1x10}
  - {series: 'up{pod="traefik-a", container="controller", endpoint="metrics"}', values: 0x30}
  alert_rule_test:
  - {eval_time: 20m, alertname: MetalLBScrapeFailing}
  - {eval_time: 20m, alertname: MetalLBStaleConfig}
  - {eval_time: 20m, alertname: MetalLBConfigNotLoaded}
  - {eval_time: 20m, alertname: MetalLBServiceWithoutAddress}
  - {eval_time: 20m, alertname: MetalLBAddressPoolExhausted}
  - {eval_time: 20m, alertname: MetalLBBGPSessionDown}
  - {eval_time: 20m, alertname: MetalLBAddressNotAnnounced}
  - {eval_time: 20m, alertname: MetalLBForeignClaim}
  - {eval_time: 20m, alertname: MetalLBStaleView}
  - {eval_time: 20m, alertname: MetalLBSpeakerIsolated}
  - {eval_time: 20m, alertname: MetalLBNoLeader}
  - {eval_time: 20m, alertname: MetalLBCertificateExpires}
  - {eval_time: 20m, alertname: MetalLBBFDSessionDown}
  - {eval_time: 20m, alertname: MetalLBNodeUnhealthy}
  - {eval_time: 20m, alertname: MetalLBNodeAvoided}
  - {eval_time: 20m, alertname: MetalLBPodsMarkedNotReady}
  - {eval_time: 20m, alertname: MetalLBFastFailoverFailing}
  - {eval_time: 20m, alertname: MetalLBTrafficSteeringUnavailable}

- name: all that can be wrong is wrong
  interval: 1m
  input_series:
  - {series: 'metallb_k8s_client_config_stale_bool{pod="speaker-a"}', values: 1x120}
  - {series: 'metallb_k8s_client_config_loaded_bool{pod="speaker-a"}', values: 0x120}
  - {series: 'metallb_k8s_client_view_stale_bool{pod="speaker-a", kind="Service"}', values: 1x120}
  - {series: 'metallb_speaker_isolated_bool{pod="speaker-a"}', values: 1x120}
  - {series: 'metallb_bgp_session_up{pod="speaker-a", peer="192.0.2.1:179"}', values: 0x120}
  - {series: 'metallb_allocator_ipv4_addresses_total{pod="controller-a", pool="office"}', values: 10x120}
  - {series: 'metallb_allocator_ipv4_addresses_total{pod="controller-b", pool="office"}', values: 10x120}
  - {series: 'metallb_allocator_ipv4_addresses_in_use_total{pod="controller-a", pool="office"}', values: 10x120}
  - {series: 'metallb_allocator_ipv4_addresses_in_use_total{pod="controller-b", pool="office"}', values: 10x120}
  # Free IPv6 addresses do not help an IPv4 Service.
  - {series: 'metallb_allocator_ipv6_addresses_total{pod="controller-a", pool="office"}', values: 256x120}
  - {series: 'metallb_allocator_ipv6_addresses_in_use_total{pod="controller-a", pool="office"}', values: 0x120}
  - {series: 'metallb_allocator_addresses_total{pod="controller-a", pool="office"}', values: 266x120}
  - {series: 'metallb_allocator_addresses_in_use_total{pod="controller-a", pool="office"}', values: 10x120}
  - {series: 'metallb_controller_leads_bool{pod="controller-a"}', values: 0x120}
  - {series: 'metallb_controller_waiting_services{pod="controller-a"}', values: 2x120}
  - {series: 'metallb_controller_service_address{pod="controller-a", service="shop/web", ip="192.0.2.200"}', values: 1x120}
  - {series: 'metallb_controller_service_address{pod="controller-a", service="shop/api", ip="192.0.2.201"}', values: 1x120}
  - {series: 'metallb_speaker_announced{pod="speaker-a", service="shop/api", ip="192.0.2.201", protocol="layer2", node="n1"}', values: 1x120}
  - {series: 'metallb_layer2_foreign_claims{pod="speaker-a", ip="192.0.2.201"}', values: _x85 1x35}
  - {series: 'metallb_controller_webhook_certificate_expiry_timestamp_seconds{pod="controller-a"}', values: 1728000x120}
  - {series: 'metallb_bfd_session_up{pod="speaker-a", peer="192.0.2.1"}', values: 0x120}
  - {series: 'metallb_speaker_node_unhealthy{node="n1", reason="NoCarrier"}', values: 1x120}
  - {series: 'metallb_speaker_node_unhealthy{node="n2", reason="NodeDraining"}', values: 1x120}
  - {series: 'metallb_speaker_node_impaired{node="n2", reason="PacketLoss"}', values: 1x120}
  - {series: 'metallb_speaker_fast_failover_pods_marked_total{pod="speaker-a"}', values: 0x85 3x35}
  - {series: 'metallb_speaker_fast_failover_errors_total{pod="speaker-a"}', values: 0+1x120}
  - {series: 'metallb_speaker_steering_failing_bool{pod="speaker-a", part="connections"}', values: 1x120}
  - {series: 'metallb_speaker_steering_failing_bool{pod="speaker-a", part="endpoints"}', values: 0x120}
  - {series: 'up{pod="speaker-b", container="speaker", endpoint="metricshttps"}', values: 0x120}
  alert_rule_test:
  - eval_time: 90m
    alertname: MetalLBScrapeFailing
    exp_alerts:
    - exp_labels: {severity: warning, pod: speaker-b, container: speaker, endpoint: metricshttps}
      exp_annotations: {summary: Prometheus cannot scrape speaker-b}
  - eval_time: 90m
    alertname: MetalLBStaleConfig
    exp_alerts:
    - exp_labels: {severity: warning, pod: speaker-a}
      exp_annotations: {summary: "speaker-a rejected a configuration change and uses the last valid version"}
  - eval_time: 90m
    alertname: MetalLBConfigNotLoaded
    exp_alerts: [{exp_labels: {severity: warning, pod: speaker-a}, exp_annotations: {summary: speaker-a has not loaded a configuration}}]
  - eval_time: 90m
    alertname: MetalLBServiceWithoutAddress
    exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {summary: 2 LoadBalancer Services wait for an external IP}}]
  - eval_time: 90m
    alertname: MetalLBAddressPoolExhausted
    exp_alerts: [{exp_labels: {severity: critical, pool: office}, exp_annotations: {summary: pool office has no free IPs in an IP family}}]
  - eval_time: 90m
    alertname: MetalLBBGPSessionDown
    exp_alerts:
    - exp_labels: {severity: critical, pod: speaker-a, peer: "192.0.2.1:179"}
      exp_annotations: {summary: "speaker-a has no BGP session with 192.0.2.1:179"}
  - eval_time: 90m
    alertname: MetalLBAddressNotAnnounced
    exp_alerts:
    - exp_labels: {severity: critical, service: shop/web, ip: 192.0.2.200}
      exp_annotations: {summary: no speaker announces 192.0.2.200 of Service shop/web}
  - {eval_time: 80m, alertname: MetalLBForeignClaim}  # Not yet.
  - eval_time: 90m
    alertname: MetalLBForeignClaim
    exp_alerts:
    - exp_labels: {severity: critical, pod: speaker-a, ip: 192.0.2.201}
      exp_annotations: {summary: "a foreign host claims 192.0.2.201, seen by speaker-a"}
  - {eval_time: 110m, alertname: MetalLBForeignClaim}  # No more.
  - eval_time: 90m
    alertname: MetalLBStaleView
    exp_alerts:
    - exp_labels: {severity: warning, pod: speaker-a, kind: Service}
      exp_annotations: {summary: speaker-a receives no updates of Service objects from the API server}
  - eval_time: 90m
    alertname: MetalLBSpeakerIsolated
    exp_alerts:
    - exp_labels: {severity: critical, pod: speaker-a}
      exp_annotations: {summary: speaker-a cannot reach most other speakers or the API server}
  - eval_time: 90m
    alertname: MetalLBNoLeader
    exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {summary: no controller is leader}}]
  - eval_time: 90m
    alertname: MetalLBCertificateExpires
    exp_alerts:
    - exp_labels: {severity: warning}
      exp_annotations: {summary: "the webhook certificate expires in 19d 22h 30m 0s and was not renewed"}
  - eval_time: 90m
    alertname: MetalLBBFDSessionDown
    exp_alerts:
    - exp_labels: {severity: critical, pod: speaker-a, peer: 192.0.2.1}
      exp_annotations: {summary: speaker-a has no BFD session with 192.0.2.1}
  - eval_time: 90m
    alertname: MetalLBNodeUnhealthy
    exp_alerts:
    - exp_labels: {severity: warning, node: n1, reason: NoCarrier}
      exp_annotations: {summary: node n1 cannot serve load balancer traffic (NoCarrier)}
  - eval_time: 90m
    alertname: MetalLBNodeAvoided
    exp_alerts:
    - exp_labels: {severity: info, node: n2, reason: NodeDraining}
      exp_annotations: {summary: node n2 ranks last in elections (NodeDraining)}
  - eval_time: 90m
    alertname: MetalLBPodsMarkedNotReady
    exp_alerts:
    - exp_labels: {severity: warning, pod: speaker-a}
      exp_annotations: {summary: speaker-a marked the Pods of a dead node not ready}
  - eval_time: 90m
    alertname: MetalLBFastFailoverFailing
    exp_alerts:
    - exp_labels: {severity: warning, pod: speaker-a}
      exp_annotations: {summary: speaker-a cannot mark the Pods of a dead node not ready}
  - eval_time: 90m
    alertname: MetalLBTrafficSteeringUnavailable
    exp_alerts:
    - exp_labels: {severity: warning, pod: speaker-a, part: connections}
      exp_annotations: {summary: speaker-a cannot steer traffic (connections); lbctl doctor says why}

- name: there is no controller at all
  interval: 1m
  input_series: []
  alert_rule_test:
  - eval_time: 5m
    alertname: MetalLBNoLeader
    exp_alerts: [{exp_labels: {severity: critical, namespace: metallb-system}, exp_annotations: {summary: no controller is leader}}]

- name: a ServiceMonitor has overwritten the service label
  interval: 1m
  input_series:
  - {series: 'metallb_controller_service_address{service="controller-metrics", exported_service="shop/web", ip="192.0.2.200"}', values: 1x10}
  alert_rule_test:
  - eval_time: 5m
    alertname: MetalLBAddressNotAnnounced
    exp_alerts:
    - exp_labels: {severity: critical, service: shop/web, ip: 192.0.2.200}
      exp_annotations: {summary: no speaker announces 192.0.2.200 of Service shop/web}
