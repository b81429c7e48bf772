"""Exports a gauge per kind that shows whether its informer cache is stale (see metallb_py/kube/staleness.py)."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector


class StaleViews(Collector):
    """One gauge for every kind, read at each scrape."""

    def __init__(self, stale_seconds: Callable[[], Mapping[str, int]]) -> None:
        self._silent_for = stale_seconds

    def collect(self) -> Iterator[Metric]:
        """Return the current values."""
        help_text = "1 if the cache of this kind is stale: nothing was received for longer than the watch timeout."
        family = GaugeMetricFamily("metallb_k8s_client_view_stale_bool", help_text, labels=["kind"])
        for kind, silent_s in self._silent_for().items():
            family.add_metric([kind], float(silent_s > 0))
        yield family
