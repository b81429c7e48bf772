# MetalLB's alerts under the same names, and more. Runbooks: docs/reference/alerts.md. max() merges the controller's replicas.
# Pools are measured by IP family, because free IPv6 addresses would hide a full IPv4 range.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: metallb, namespace: metallb-system, labels: {app: metallb}}
spec:
  groups:
  - name: metallb.rules
    rules:
    - alert: MetalLBStaleConfig
      expr: metallb_k8s_client_config_stale_bool == 1
      for: 1m
      labels: {severity: warning}
      annotations:
        summary: "{{ $labels.pod }} rejected a configuration change and uses the last valid version"
        description: "{{ $labels.pod }} does not apply an invalid resource. lbctl doctor names it."
    - alert: MetalLBConfigNotLoaded
      expr: metallb_k8s_client_config_loaded_bool == 0
      for: 1m
      labels: {severity: warning}
      annotations:
        summary: "{{ $labels.pod }} has not loaded a configuration"
        description: "{{ $labels.pod }} has had no configuration for a minute, and so serves no Service. See its log."
    - alert: MetalLBServiceWithoutAddress
      expr: max by (namespace) (metallb_controller_waiting_services) > 0
      for: 2m
      labels: {severity: critical}
      annotations:
        summary: "{{ $value }} LoadBalancer Services wait for an external IP"
        description: "Clients cannot reach a Service that has no IP. lbctl doctor names each, and says why it waits."
    - alert: MetalLBAddressPoolExhausted  # A pool may be full on purpose, so this needs a Service that waits.
      expr: >-
        (max by (namespace, pool) (metallb_allocator_ipv4_addresses_in_use_total)
        >= (max by (namespace, pool) (metallb_allocator_ipv4_addresses_total) > 0)
        or max by (namespace, pool) (metallb_allocator_ipv6_addresses_in_use_total)
        >= (max by (namespace, pool) (metallb_allocator_ipv6_addresses_total) > 0)
        or max by (namespace, pool) (metallb_allocator_addresses_total) == 0)
        and on (namespace) metallb_controller_waiting_services > 0
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: "pool {{ $labels.pool }} has no free IPs in an IP family"
        description: "A Service waits for an IP, and pool {{ $labels.pool }} is full. If it needs that pool, add addresses, or free some."
    - alert: MetalLBBGPSessionDown
      expr: metallb_bgp_session_up == 0
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: "{{ $labels.pod }} has no BGP session with {{ $labels.peer }}"
        description: "{{ $labels.pod }} advertises no routes to {{ $labels.peer }}. lbctl peers says why."
    - alert: MetalLBAddressNotAnnounced  # A ServiceMonitor without honorLabels renames `service` to `exported_service`.
      expr: >-
        max by (namespace, service, ip) (label_replace(metallb_controller_service_address, "service", "$1", "exported_service", "(.+)"))
        unless on (service, ip) label_replace(metallb_speaker_announced, "service", "$1", "exported_service", "(.+)")
      for: 2m
      labels: {severity: critical}
      annotations:
        summary: "no speaker announces {{ $labels.ip }} of Service {{ $labels.service }}"
        description: "Clients cannot reach {{ $labels.ip }}. lbctl explain {{ $labels.service }} says why."
    - alert: MetalLBForeignClaim  # The first claim creates the series, so increase() misses it.
      expr: increase(metallb_layer2_foreign_claims[10m]) > 0 or (metallb_layer2_foreign_claims unless metallb_layer2_foreign_claims offset 10m)
      labels: {severity: critical}
      annotations:
        summary: "a foreign host claims {{ $labels.ip }}, seen by {{ $labels.pod }}"
        description: "Clients of {{ $labels.ip }} may reach another host. Remove the IP from that host, or from the pool."
    - alert: MetalLBStaleView
      expr: metallb_k8s_client_view_stale_bool == 1
      for: 1m
      labels: {severity: warning}
      annotations:
        summary: "{{ $labels.pod }} receives no updates of {{ $labels.kind }} objects from the API server"
        description: "{{ $labels.pod }} does not notice changes of {{ $labels.kind }} objects. Check its connection to the API server."
    - alert: MetalLBScrapeFailing  # The Prometheus Operator sets these labels, for PodMonitors and ServiceMonitors alike.
      expr: up{endpoint="metricshttps", container=~"controller|speaker"} == 0
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: "Prometheus cannot scrape {{ $labels.pod }}"
        description: "No other alert can fire for {{ $labels.pod }}. Check its node, and the target's error in Prometheus."
    - alert: MetalLBSpeakerIsolated
      expr: metallb_speaker_isolated_bool == 1
      labels: {severity: critical}
      annotations:
        summary: "{{ $labels.pod }} cannot reach most other speakers or the API server"
        description: "{{ $labels.pod }} may be in a network partition, and takes over no IPs. Check its node's network."
    - alert: MetalLBNoLeader  # absent() has no series to take the namespace from.
      expr: >-
        sum by (namespace) (metallb_controller_leads_bool) == 0
        or label_replace(absent(metallb_controller_leads_bool), "namespace", "metallb-system", "", "")
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: "no controller is leader"
        description: "New Services get no IP until a controller leads. Check the controller's Pods and their Lease."
    - alert: MetalLBCertificateExpires  # It is renewed when 90 days are left.
      expr: min by (namespace) (metallb_controller_webhook_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
      for: 1h
      labels: {severity: warning}
      annotations:
        summary: "the webhook certificate expires in {{ $value | humanizeDuration }} and was not renewed"
        description: "Once the certificate has expired, the API server cannot call the webhooks. See the controller's log."
    - alert: MetalLBBFDSessionDown
      expr: metallb_bfd_session_up == 0
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: "{{ $labels.pod }} has no BFD session with {{ $labels.peer }}"
        description: "Only the BGP hold timer detects a failure between {{ $labels.pod }} and {{ $labels.peer }}. lbctl peers says why."
    - alert: MetalLBNodeUnhealthy
      expr: max by (namespace, node, reason) (metallb_speaker_node_unhealthy{reason!~"NodeDraining|NoInterface"}) == 1
      for: 2m
      labels: {severity: warning}
      annotations:
        summary: "node {{ $labels.node }} cannot serve load balancer traffic ({{ $labels.reason }})"
        description: "Node {{ $labels.node }} fails a health check, so its IPs move to healthy nodes. lbctl members shows the check."
    - alert: MetalLBNodeAvoided
      expr: max by (namespace, node, reason) (metallb_speaker_node_unhealthy{reason=~"NodeDraining|NoInterface"}) == 1
      for: 1h
      labels: {severity: info}
      annotations:
        summary: "node {{ $labels.node }} ranks last in elections ({{ $labels.reason }})"
        description: "Node {{ $labels.node }} has announced only what no other node can for an hour. lbctl members says why."
    - alert: MetalLBPodsMarkedNotReady
      expr: increase(metallb_speaker_fast_failover_pods_marked_total[10m]) > 0
      labels: {severity: warning}
      annotations:
        summary: "{{ $labels.pod }} marked the Pods of a dead node not ready"
        description: "Fast failover on {{ $labels.pod }} found a node dead, and took its Pods out of their Services. Check that node."
    - alert: MetalLBFastFailoverFailing
      expr: increase(metallb_speaker_fast_failover_errors_total[10m]) > 2
      labels: {severity: warning}
      annotations:
        summary: "{{ $labels.pod }} cannot mark the Pods of a dead node not ready"
        description: "Fast failover on {{ $labels.pod }} cannot take a dead node's Pods out of their Services. lbctl doctor says why."
    - alert: MetalLBTrafficSteeringUnavailable  # A node that boots waits for its kube-proxy.
      expr: metallb_speaker_steering_failing_bool == 1
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: "{{ $labels.pod }} cannot steer traffic ({{ $labels.part }}); lbctl doctor says why"
        description: "Connections through the node of {{ $labels.pod }} can break when an IP moves or a node dies."
