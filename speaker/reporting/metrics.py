"""The speaker's metrics. They have MetalLB's names, so that existing dashboards and alerts keep working.

prometheus_client appends `_total` to counter names, which some of MetalLB's lack; PlainCounter exposes those unchanged.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from config.model import IPAddress, NodeName, ServiceKey
from speaker.health.metrics import HealthMetrics
from speaker.reporting.outages import Outages

LAYER2 = "layer2"
BGP = "bgp"
WITHDRAWN_MAX = 256
"""How many IPs keep their layer 2 counters after this node has stopped announcing them."""
FAILOVER_BUCKETS_S = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.3, 0.5, 0.7, 1.0, 1.5, 2.5, 5.0, 10.0)


class PlainCounter(Collector):
    """A counter with at most one label, exposed without the `_total` suffix."""

    def __init__(self, name: str, text: str, label: str | None, registry: CollectorRegistry) -> None:
        self._name = name
        self._text = text
        self._label = label
        self._values: dict[str, int] = {} if label else {"": 0}
        registry.register(self)

    def remove(self, value: str) -> None:
        """Remove the series of a label value, if it has one."""
        self._values.pop(value, None)

    def increase(self, value: str = "", by: int = 1) -> None:
        """Increase the count of a label value."""
        self._values[value] = self._values.get(value, 0) + by

    def describe(self) -> Iterable[Metric]:
        """Return the name, for the registry's duplicate check."""
        return [Metric(self._name, self._text, "unknown")]

    def collect(self) -> Iterator[Metric]:
        """Return the current values."""
        metric = Metric(self._name, self._text, "unknown")
        for value, counted in self._values.items():
            metric.add_sample(self._name, {self._label: value} if self._label else {}, counted)
        yield metric


class FailoverMetrics:
    """The counters of fast failover. They exist from the start, so that increase() sees the first incident."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.marked = Counter(
            "metallb_speaker_fast_failover_pods_marked_total",
            "Pods of dead nodes that this speaker marked not ready.",
            registry=registry,
        )
        self.errors = Counter(
            "metallb_speaker_fast_failover_errors_total",
            "Attempts to mark the Pods of a dead node in which a request failed.",
            registry=registry,
        )


class SteeringMetrics:
    """The gauges of traffic steering."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.available = Gauge(
            "metallb_speaker_steering_available_bool", "1 if traffic steering is on and works on this node.", registry=registry
        )
        self.failing = Gauge(
            "metallb_speaker_steering_failing_bool",
            "1 if traffic steering is on and a part does not work on this node: keeping `connections`, "
            "or avoiding `endpoints`.",
            ["part"],
            registry=registry,
        )
        self.shares = Gauge(
            "metallb_speaker_direct_server_return_share_ratio",
            "Share of an IP's new connections that a node serves. "
            "Exported by the announcing node, or with BGP by one node per segment. Only for Services with the annotation.",
            ["service", "ip", "serving_node"],
            registry=registry,
        )
        self.connections = Gauge(
            "metallb_speaker_steering_forwarded_connections",
            "Open connections that still pass through this node, although their new ones go to other nodes.",
            registry=registry,
        )
        self.services = Gauge(
            "metallb_speaker_steering_services",
            "Services with an endpoint on an avoided node, by state: steered, or skipped and left to kube-proxy.",
            ["state"],
            registry=registry,
        )


class Metrics:
    """All metrics of a speaker, in one registry."""

    def __init__(self, registry: CollectorRegistry, node: NodeName) -> None:
        self._node = node
        self.fast_failover = FailoverMetrics(registry)
        self.steering = SteeringMetrics(registry)
        self.health = HealthMetrics(registry)
        self._announced = Gauge(
            "metallb_speaker_announced",
            "1 for each Service IP that this node announces.",
            ["service", "protocol", "node", "ip"],
            registry=registry,
        )
        received = "ARP and NDP requests received for IPs that this node announces."
        self._received = PlainCounter("metallb_layer2_requests_received", received, "ip", registry)
        self._responses = PlainCounter("metallb_layer2_responses_sent", "ARP and NDP replies sent.", "ip", registry)
        sent = "Gratuitous announcements sent, per interface and round: up to two ARP frames, or a Neighbor Advertisement."
        self._gratuitous = PlainCounter("metallb_layer2_gratuitous_sent", sent, "ip", registry)
        claimed = (
            "Disputed claims to an IP of this node by a host that is not a speaker (IP conflicts), "
            "counted when the conflict is reported."
        )
        self._foreign = PlainCounter("metallb_layer2_foreign_claims", claimed, "ip", registry)
        self._failover = Histogram(
            "metallb_speaker_failover_seconds",
            "Duration of the failover phases after a node died: detect (first suspicion to declared dead, per node), "
            "decide (declared dead to election, per IP) and announce (election to first announcement, per IP).",
            ["phase"],
            buckets=FAILOVER_BUCKETS_S,
            registry=registry,
        )
        for phase in ("detect", "decide", "announce"):
            self._failover.labels(phase)
        self.bgp_convergence = Histogram(
            "metallb_bgp_convergence_seconds",
            "Time from a route change until ExaBGP has acknowledged all of it.",
            buckets=FAILOVER_BUCKETS_S,
            registry=registry,
        )
        self._failing_over: set[IPAddress] = set()
        self.outages = Outages()
        """The outage of each IP that this node took over. It is in /status only, because it would need a series per IP."""
        updates = "Updates of Kubernetes objects processed."
        self.updates = PlainCounter("metallb_k8s_client_updates_total", updates, None, registry)
        failed = "Failed writes to the API server."
        self.update_errors = PlainCounter("metallb_k8s_client_update_errors_total", failed, None, registry)
        self.config_loaded = Gauge(
            "metallb_k8s_client_config_loaded_bool", "1 once a configuration has been loaded.", registry=registry
        )
        self.config_stale = Gauge(
            "metallb_k8s_client_config_stale_bool",
            "1 while a configuration resource is invalid and its last valid version is still in effect.",
            registry=registry,
        )
        self.isolated = Gauge(
            "metallb_speaker_isolated_bool",
            "1 while this speaker takes over no IPs because it may be in a network partition.",
            registry=registry,
        )
        self._texts: dict[IPAddress, str] = {}
        self._services_on: dict[IPAddress, set[ServiceKey]] = {}
        self._withdrawn: dict[IPAddress, None] = {}
        """The IPs that no Service is announced on any more, oldest first."""

    def announced(self, service: ServiceKey, addresses: Iterable[IPAddress], protocol: str = LAYER2) -> None:
        """Record that this node announces the IPs of a Service."""
        for address in addresses:
            self._announced.labels(service, protocol, self._node, str(address)).set(1)
            if protocol == LAYER2:
                self._services_on.setdefault(address, set()).add(service)
                self._withdrawn.pop(address, None)

    def withdrawn(self, service: ServiceKey, addresses: Iterable[IPAddress], protocol: str = LAYER2) -> None:
        """Remove the series of IPs that this node no longer announces."""
        for address in addresses:
            self._announced.remove(service, protocol, self._node, str(address))
            services = self._services_on.get(address)
            if protocol == LAYER2 and services:
                services.discard(service)
                if not services:
                    del self._services_on[address]
                    self._retire(address)

    def _retire(self, address: IPAddress) -> None:
        """Record that an IP is withdrawn. Beyond WITHDRAWN_MAX, remove the counters of the oldest."""
        self._withdrawn[address] = None
        if len(self._withdrawn) > WITHDRAWN_MAX:
            oldest = next(iter(self._withdrawn))
            del self._withdrawn[oldest]
            text = self._texts.pop(oldest, "")
            for counter in (self._received, self._responses, self._gratuitous, self._foreign):
                counter.remove(text)

    def request_received(self, address: IPAddress) -> None:
        """Count an ARP or NDP request for an IP of this node."""
        self._received.increase(self._text_of(address))

    def response_sent(self, address: IPAddress) -> None:
        """Count a reply."""
        self._responses.increase(self._text_of(address))

    def gratuitous_sent(self, address: IPAddress) -> None:
        """Count a gratuitous announcement."""
        self._gratuitous.increase(self._text_of(address))

    def death_detected(self, took_s: float) -> None:
        """Record the time from a node's first suspicion to its declared death."""
        self.outages.died(time.monotonic(), took_s)
        self._failover.labels("detect").observe(took_s)

    def takeover_decided(self, addresses: Iterable[IPAddress], took_s: float) -> None:
        """Record the time from a node's declared death to the decision that this node takes these addresses."""
        addresses = tuple(addresses)
        self.outages.decided(addresses, time.monotonic() - took_s)
        for address in addresses:
            self._failing_over.add(address)
            self._failover.labels("decide").observe(took_s)

    def first_announced(self, address: IPAddress, took_s: float) -> None:
        """Record the time from the decision to take over an IP to its first announcement."""
        self.outages.announced(address, time.monotonic(), time.time())
        if address in self._failing_over:
            self._failing_over.discard(address)
            self._failover.labels("announce").observe(took_s)

    def handed_over(self, address: IPAddress) -> None:
        """Record that another node took over an IP while this one still answered for it."""
        self.outages.handed_over(address, time.time())

    def foreign_claims(self, address: IPAddress, count: int) -> None:
        """Count a foreign host's claims to an IP of this node."""
        self._foreign.increase(self._text_of(address), count)

    def _text_of(self, address: IPAddress) -> str:
        """Return the address as text, cached because this runs for every packet."""
        text = self._texts.get(address)
        if text is None:
            text = str(address)
            self._texts[address] = text
        return text
