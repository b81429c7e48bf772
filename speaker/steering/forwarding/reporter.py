"""Shows what connection forwarding does in the log, Events and metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from config.model import IPAddress, NodeName
from metallb_py.kube import node_events
from metallb_py.kube.events import EventRecorder
from metallb_py.telemetry.log import get_logger
from speaker.reporting.metrics import SteeringMetrics

type Forwarded = Mapping[IPAddress, Mapping[NodeName, int | None]]
"""For each IP, the open connections on each of its previous owners; None until they are counted."""


class ForwardingReporter:
    """Tells operators how many connections this node forwards, and to which nodes. `forwarded` keeps that for /status."""

    def __init__(self, me: NodeName, recorder: EventRecorder, metrics: SteeringMetrics) -> None:
        self.forwarded: Forwarded = {}
        self._me = me
        self._recorder = recorder
        self._metrics = metrics
        self._log = get_logger("steering")
        self._forwarded_to: set[NodeName] = set()

    def forwarded_connections(self, forwarded: Forwarded) -> None:
        """Report the open connections that this node forwards to the previous owners of its IPs."""
        totals: Counter[NodeName] = Counter()
        for counts in forwarded.values():
            for node, count in counts.items():
                if count:
                    totals[node] += count
        for node in sorted(totals.keys() - self._forwarded_to):
            self._log.info("connections_forwarded", to=node, connections=totals[node])
            note = f"{self._me} forwards {totals[node]} open connections to this node, which announced their IPs before"
            node_events.inform(self._recorder, node, "ConnectionsForwarded", note)
        for node in sorted(self._forwarded_to - totals.keys()):
            self._log.info("connections_no_longer_forwarded", to=node)
        self.forwarded = forwarded
        self._forwarded_to = set(totals)
        self._metrics.connections.set(totals.total())
