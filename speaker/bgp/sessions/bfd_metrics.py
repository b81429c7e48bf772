"""Prometheus metrics of BFD sessions, with MetalLB's names and FRR's semantics.

Every speaker exports the names, so this module must not load BFD.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from speaker.bgp.sessions.session_metrics import COUNTER, FRR_K8S, GAUGE, SessionName, peer_labels

if TYPE_CHECKING:
    from speaker.bfd.messages import PathName, SessionStatus
    from speaker.bgp.sessions.bfd_watch import PathWatch

SERIES: Final[Mapping[str, tuple[str, Callable[[SessionStatus], int]]]] = {
    "metallb_bfd_session_up": ("1 while the BFD session is up.", lambda session: int(session.state == "up")),
    "metallb_bfd_control_packet_input": ("Control packets received.", lambda session: session.packets_in),
    "metallb_bfd_control_packet_output": ("Control packets sent.", lambda session: session.packets_out),
    "metallb_bfd_echo_packet_input": ("Always 0: echo mode is not supported.", lambda _: 0),
    "metallb_bfd_echo_packet_output": ("Always 0: echo mode is not supported.", lambda _: 0),
    "metallb_bfd_session_up_events": ("Number of times the BFD session came up.", lambda session: session.ups),
    "metallb_bfd_session_down_events": ("Number of times the BFD session went down.", lambda session: session.downs),
    "metallb_bfd_zebra_notifications": ("State changes reported to BGP.", lambda session: session.ups + session.downs),
}
"""MetalLB's names, each with the function that reads its value from a session."""


class PathMetrics(Collector):
    """The metrics of every configured BFD session, at most a second old. `bgp_type` frr-k8s adds the `frrk8s_bfd_*` names.

    `watch` returns None while BFD is not in use.
    """

    def __init__(self, watch: Callable[[], PathWatch | None], bgp_type: str = "") -> None:
        self._watch = watch
        self._series = dict(SERIES)
        if bgp_type == FRR_K8S:
            self._series |= {name.replace("metallb_", "frrk8s_"): series for name, series in SERIES.items()}

    def describe(self) -> Iterator[Metric]:
        """The names, for the registry's check of duplicates."""
        return self.collect()

    def collect(self) -> Iterator[Metric]:
        """Return the current values."""
        watch = self._watch()
        sessions = {} if watch is None else watch.sessions()
        names = []
        statuses = []
        for path, session in sessions.items():
            names.append(SessionName(path.peer, session.peerings[0].vrf, suffix=_our_end(path)))
            statuses.append(session.status)
        label_sets = peer_labels(names)

        for name, (help_text, read) in self._series.items():
            kind = GAUGE if name.endswith("_session_up") else COUNTER
            metric = Metric(name, help_text, kind)
            for labels, status in zip(label_sets, statuses, strict=True):
                value = 0 if status is None else read(status)
                metric.add_sample(name, labels, value)
            yield metric


def _our_end(path: PathName) -> str:
    """Return a label for the local end of a BFD session, to distinguish several sessions to one router."""
    words = [path.local, path.interface]
    if path.multihop:
        words.append("multihop")
    return " ".join(word for word in words if word)
