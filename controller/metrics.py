"""The controller's Prometheus metrics.

Values are read at scrape time, so they cost allocation nothing. controller/reconcile.py and controller/configuration.py
update the counters; pool metrics come from the ledger.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from enum import StrEnum
from types import MappingProxyType

import msgspec
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from config.text import INT64_MAX
from controller.decide.ipam.ledger import Ledger


class Counters(msgspec.Struct):
    """Counters and flags since the process started."""

    updates: int = 0
    update_errors: int = 0
    config_loaded: bool = False
    config_stale: bool = False
    writes: int = 0
    failed_writes: int = 0


class WebhookResult(StrEnum):
    """The result of a webhook request, as in the `verdict` label."""

    ALLOWED = "allowed"
    REFUSED = "refused"
    CONVERTED = "converted"
    MALFORMED = "malformed"
    """The request was not a readable review."""
    UNANSWERED = "unanswered"
    """The existing objects could not be read, so the failurePolicy decided."""


OPERATIONS = frozenset({"CREATE", "UPDATE", "DELETE"})


class WebhookCounters(msgspec.Struct):
    """Webhook requests by kind, operation and result, and the expiry of the serving certificate.

    `certificate_expiry` is in Unix seconds; None while there is no certificate.
    """

    results: Counter[tuple[str, str, WebhookResult]] = msgspec.field(default_factory=Counter)
    certificate_expiry: float | None = None

    def count(self, kind: str, operation: str, answer: WebhookResult) -> None:
        """Count a request. An unknown operation is recorded as empty, so that clients cannot create time series."""
        known = operation in OPERATIONS or answer is WebhookResult.CONVERTED
        operation_label = operation if known else ""
        self.results[kind, operation_label, answer] += 1


class Gauges(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of the reconciler: pending writes, waiting and retained Services, and failed writes by object type."""

    leads: bool = True
    stands_by: bool = False
    """Whether it does not lead, and has read all that it needs. Only the leader compiles the configuration."""
    pending_writes: int = 0
    waiting: int = 0
    retained: int = 0
    failures: Mapping[str, int] = msgspec.field(default_factory=lambda: MappingProxyType({}))


class Metrics(Collector):
    """A Prometheus collector over the counters and the ledger."""

    def __init__(
        self,
        counters: Counters,
        ledger: Callable[[], Ledger],
        gauges: Callable[[], Gauges] = Gauges,
        webhooks: WebhookCounters | None = None,
    ) -> None:
        self._counters = counters
        self._ledger = ledger
        self._gauges = gauges
        self._webhooks = webhooks

    def collect(self) -> Iterator[Metric]:
        """Yield all metric families with their present values."""
        yield from self._client()
        yield from self._state()
        yield from self._pools()
        if self._webhooks is not None:
            yield from self._webhook_results(self._webhooks)

    def _client(self) -> Iterator[Metric]:
        counters = self._counters
        snapshot = self._gauges()
        yield CounterMetricFamily("metallb_k8s_client_updates", "Number of objects reconciled.", counters.updates)
        yield CounterMetricFamily("metallb_k8s_client_update_errors", "Number of failed updates.", counters.update_errors)
        yield GaugeMetricFamily(
            "metallb_k8s_client_config_loaded_bool",
            "1 once a configuration has been loaded.",
            int(counters.config_loaded or snapshot.stands_by),
        )
        yield GaugeMetricFamily(
            "metallb_k8s_client_config_stale_bool",
            "1 while a configuration resource is invalid and not in effect.",
            int(counters.config_stale and snapshot.leads),
        )
        yield CounterMetricFamily("metallb_controller_status_writes", "Number of Service status updates.", counters.writes)

    def _state(self) -> Iterator[Metric]:
        snapshot = self._gauges()
        gauges = (
            ("leads_bool", "1 while this replica is the leader.", int(snapshot.leads)),
            (
                "pending_writes",
                "Service status updates that are queued or being retried.",
                snapshot.pending_writes,
            ),
            ("waiting_services", "Services that have no external IP yet.", snapshot.waiting),
            ("kept_services", "Deleted Services whose IPs are retained.", snapshot.retained),
        )
        for name, text, value in gauges:
            yield GaugeMetricFamily(f"metallb_controller_{name}", text, value)
        failures = CounterMetricFamily(
            "metallb_controller_write_failures", "Number of failed API writes; they are retried.", labels=("object",)
        )
        for object_type, count in snapshot.failures.items():
            failures.add_metric([object_type], count)
        yield failures

    def _webhook_results(self, counters: WebhookCounters) -> Iterator[Metric]:
        results = CounterMetricFamily(
            "metallb_controller_webhook_requests", "Number of webhook requests.", labels=("kind", "operation", "verdict")
        )
        for labels, count in sorted(counters.results.items()):
            results.add_metric(labels, count)
        yield results
        if counters.certificate_expiry is not None:
            yield GaugeMetricFamily(
                "metallb_controller_webhook_certificate_expiry_timestamp_seconds",
                "Expiry time of the webhook serving certificate, in Unix seconds.",
                counters.certificate_expiry,
            )

    def _pools(self) -> Iterator[Metric]:
        """Pools that are larger than an int64 show its maximum, as in MetalLB."""
        ledger = self._ledger()
        for prefix, family, versions in (("", "IP", (4, 6)), ("ipv4_", "IPv4", (4,)), ("ipv6_", "IPv6", (6,))):
            name = f"metallb_allocator_{prefix}addresses"
            usable = GaugeMetricFamily(f"{name}_total", f"Usable {family} addresses in the pool.", labels=("pool",))
            in_use = GaugeMetricFamily(f"{name}_in_use_total", f"Distinct {family} addresses in use.", labels=("pool",))
            for pool in ledger.pools:
                usages = [ledger.usage(pool, version) for version in versions]
                usable.add_metric([pool], min(sum(usage.usable for usage in usages), INT64_MAX))
                in_use.add_metric([pool], sum(usage.in_use for usage in usages))
            yield usable
            yield in_use
        held = GaugeMetricFamily(
            "metallb_controller_service_address", "1 for each IP assigned to a Service.", labels=("service", "ip")
        )
        for service, addresses in ledger.holdings():
            for address in addresses:
                held.add_metric([service, str(address)], 1)
        yield held
