# MetalLB's alerts under the same names, and more. Runbooks: docs/how-to/monitor.md. max() merges the controller's replicas.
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
      annotations: {summary: "{{ $labels.pod }} rejected a configuration change and uses the last valid version"}
    - alert: MetalLBConfigNotLoaded
      expr: metallb_k8s_client_config_loaded_bool == 0
      for: 1m
      labels: {severity: warning}
      annotations: {summary: "{{ $labels.pod }} has not loaded a configuration"}
    - alert: MetalLBAddressPoolExhausted
      expr: >-
        max by (pool) (metallb_allocator_ipv4_addresses_in_use_total) >= (max by (pool) (metallb_allocator_ipv4_addresses_total) > 0)
        or max by (pool) (metallb_allocator_ipv6_addresses_in_use_total) >= (max by (pool) (metallb_allocator_ipv6_addresses_total) > 0)
        or max by (pool) (metallb_allocator_addresses_total) == 0
      for: 1m
      labels: {severity: critical}
      annotations: {summary: "pool {{ $labels.pool }} has no free IPs in an IP family"}
    - alert: MetalLBAddressPoolUsage75Percent
      expr: >-
        100 * max by (pool) (metallb_allocator_ipv4_addresses_in_use_total) / max by (pool) (metallb_allocator_ipv4_addresses_total) > 75
        or 100 * max by (pool) (metallb_allocator_ipv6_addresses_in_use_total) / max by (pool) (metallb_allocator_ipv6_addresses_total) > 75
      labels: {severity: warning}
      annotations: {summary: "more than 75 % of an IP family of pool {{ $labels.pool }} is in use"}
    - alert: MetalLBAddressPoolUsage85Percent
      expr: >-
        100 * max by (pool) (metallb_allocator_ipv4_addresses_in_use_total) / max by (pool) (metallb_allocator_ipv4_addresses_total) > 85
        or 100 * max by (pool) (metallb_allocator_ipv6_addresses_in_use_total) / max by (pool) (metallb_allocator_ipv6_addresses_total) > 85
      labels: {severity: warning}
      annotations: {summary: "more than 85 % of an IP family of pool {{ $labels.pool }} is in use"}
    - alert: MetalLBAddressPoolUsage95Percent
      expr: >-
        100 * max by (pool) (metallb_allocator_ipv4_addresses_in_use_total) / max by (pool) (metallb_allocator_ipv4_addresses_total) > 95
        or 100 * max by (pool) (metallb_allocator_ipv6_addresses_in_use_total) / max by (pool) (metallb_allocator_ipv6_addresses_total) > 95
      labels: {severity: critical}
      annotations: {summary: "more than 95 % of an IP family of pool {{ $labels.pool }} is in use"}
    - alert: MetalLBBGPSessionDown
      expr: metallb_bgp_session_up == 0
      for: 1m
      labels: {severity: critical}
      annotations: {summary: "{{ $labels.pod }} has no BGP session with {{ $labels.peer }}"}
    - alert: MetalLBAddressNotAnnounced  # A ServiceMonitor without honorLabels renames `service` to `exported_service`.
      expr: >-
        max by (service, ip) (label_replace(metallb_controller_service_address, "service", "$1", "exported_service", "(.+)"))
        unless on (ip) metallb_speaker_announced
      for: 2m
      labels: {severity: critical}
      annotations: {summary: "no speaker announces {{ $labels.ip }} of Service {{ $labels.service }}"}
    - alert: MetalLBForeignClaim  # The first claim creates the series, so increase() misses it.
      expr: increase(metallb_layer2_foreign_claims[10m]) > 0 or (metallb_layer2_foreign_claims unless metallb_layer2_foreign_claims offset 10m)
      labels: {severity: critical}
      annotations: {summary: "a foreign host claims {{ $labels.ip }}, seen by {{ $labels.pod }}"}
    - alert: MetalLBStaleView
      expr: metallb_k8s_client_view_stale_bool == 1
      for: 1m
      labels: {severity: warning}
      annotations: {summary: "{{ $labels.pod }} receives no updates of {{ $labels.kind }} objects from the API server"}
    - alert: MetalLBSpeakerIsolated
      expr: metallb_speaker_isolated_bool == 1
      labels: {severity: critical}
      annotations: {summary: "{{ $labels.pod }} cannot reach most other speakers or the API server"}
    - alert: MetalLBNoLeader
      expr: sum(metallb_controller_leads_bool) == 0 or absent(metallb_controller_leads_bool)
      for: 1m
      labels: {severity: critical}
      annotations: {summary: "no controller is leader"}
    - alert: MetalLBCertificateExpires  # It is renewed when 90 days are left.
      expr: min(metallb_controller_webhook_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
      for: 1h
      labels: {severity: warning}
      annotations: {summary: "the webhook certificate expires in {{ $value | humanizeDuration }} and was not renewed"}
    - alert: MetalLBBFDSessionDown
      expr: metallb_bfd_session_up == 0
      for: 1m
      labels: {severity: critical}
      annotations: {summary: "{{ $labels.pod }} has no BFD session with {{ $labels.peer }}"}
    - alert: MetalLBNodeUnhealthy
      expr: max by (node, reason) (metallb_speaker_node_unhealthy{reason!~"NodeDraining|NoInterface"}) == 1
      for: 2m
      labels: {severity: warning}
      annotations: {summary: "node {{ $labels.node }} cannot serve load balancer traffic ({{ $labels.reason }})"}
    - alert: MetalLBNodeAvoided
      expr: max by (node, reason) (metallb_speaker_node_unhealthy{reason=~"NodeDraining|NoInterface"}) == 1
      for: 1h
      labels: {severity: info}
      annotations: {summary: "node {{ $labels.node }} ranks last in elections ({{ $labels.reason }})"}
    - alert: MetalLBPodsMarkedNotReady
      expr: increase(metallb_speaker_fast_failover_pods_marked_total[10m]) > 0
      labels: {severity: warning}
      annotations: {summary: "{{ $labels.pod }} marked the Pods of a dead node not ready"}
    - alert: MetalLBFastFailoverFailing
      expr: increase(metallb_speaker_fast_failover_errors_total[10m]) > 2
      labels: {severity: warning}
      annotations: {summary: "{{ $labels.pod }} cannot mark the Pods of a dead node not ready"}
    - alert: MetalLBTrafficSteeringUnavailable  # A node that boots waits for its kube-proxy.
      expr: metallb_speaker_steering_failing_bool == 1
      for: 10m
      labels: {severity: warning}
      annotations: {summary: "{{ $labels.pod }} cannot steer traffic ({{ $labels.part }}); lbctl doctor says why"}
