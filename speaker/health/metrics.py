"""The metrics of node health. monitor.py sets them."""

from __future__ import annotations

from prometheus_client import CollectorRegistry, Gauge


class HealthMetrics:
    """The gauges of this node's faults and impairments."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.node_unhealthy = Gauge(
            "metallb_speaker_node_unhealthy",
            "1 while this node ranks last in elections because of a failed health check.",
            ["node", "reason"],
            registry=registry,
        )
        self.node_impaired = Gauge(
            "metallb_speaker_node_impaired",
            "1 while this node's link flaps or loses packets, or its speaker is short of CPU.",
            ["node", "reason"],
            registry=registry,
        )
