"""Shows the connections that this node drains in the log, Events and metrics."""

from __future__ import annotations

from collections.abc import Mapping

from config.model import IPAddress, NodeName
from metallb_py.kube import node_events
from metallb_py.kube.events import EventRecorder
from metallb_py.telemetry.log import get_logger
from speaker.reporting.metrics import SteeringMetrics


class ForwardingReporter:
    """Tells operators how many connections other nodes forward to this one."""

    def __init__(self, me: NodeName, recorder: EventRecorder, metrics: SteeringMetrics) -> None:
        self._me = me
        self._recorder = recorder
        self._metrics = metrics
        self._log = get_logger("steering")
        self._counts: Mapping[IPAddress, int | None] = {}
        self._total = 0

    def draining(self, counts: Mapping[IPAddress, int | None]) -> None:
        """Report the open connections to each IP that has moved away; None if they are not counted yet."""
        self._counts = counts
        if None in counts.values():
            return
        total = sum(filter(None, counts.values()))
        if total and not self._total:
            self._log.info("connections_forwarded", to=self._me, connections=total)
            note = f"{total} open connections still pass through this node, although their IPs have moved"
            node_events.inform(self._recorder, self._me, "ConnectionsForwarded", note)
        elif self._total and not total:
            self._log.info("connections_no_longer_forwarded", to=self._me)
        self._total = total
        self._metrics.connections.set(total)

    def status(self) -> dict[str, dict[str, int | None]]:
        """Return the counts for /status."""
        return {str(ip): {self._me: count} for ip, count in self._counts.items() if count != 0}
