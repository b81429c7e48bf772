"""Prometheus metrics of BGP sessions, read from the sessions at each scrape.

Names and labels follow the MetalLB backend named by METALLB_BGP_TYPE: `frr` adds the label `vrf`, and `frr-k8s` also exports
the `frrk8s_bgp_*` series.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from speaker.bgp.announcer import Announcer
from speaker.bgp.model import Neighbor
from speaker.bgp.notifications import meaning
from speaker.bgp.peers.model import Peering
from speaker.bgp.state import NeighborState

Labels = dict[str, str]

FRR: Final = "frr"
FRR_K8S: Final = "frr-k8s"
DEFAULT_VRF: Final = "default"
GAUGE: Final = "gauge"
COUNTER: Final = "unknown"
"""The Prometheus type of our counters. With "counter", prometheus_client would add `_total` to MetalLB's names."""


class Series(NamedTuple):
    """A metric, with the function that reads its value from a session."""

    kind: str
    help_text: str
    read: Callable[[NeighborState], int]


class SessionName(NamedTuple):
    """The values from which a session's metric labels are built."""

    address: str
    vrf: str | None
    """The value of the label `vrf`; None omits it."""
    suffix: str
    """Appended to the address if another session has the same address and VRF. For BGP, the BGPPeer's name."""


def _messages(prefix: str, help_text: str) -> Series:
    """Return a counter of the BGP messages whose names in NeighborState.messages start with `prefix`."""

    def total(state: NeighborState) -> int:
        return sum(count for name, count in state.messages.items() if name.startswith(prefix))

    return Series(COUNTER, help_text, total)


def _advertised_prefixes(state: NeighborState) -> int:
    return len(state.sent) if state.up else 0


def _flaps(state: NeighborState) -> int:
    """Return how often a BGP session has been lost: once for each time that it came up, except the current one."""
    return state.established - int(state.up)


# Exported under both prefixes, metallb_bgp_ and frrk8s_bgp_.
_COMMON: Final[Mapping[str, Series]] = {
    "session_up": Series(GAUGE, "1 while the session is established.", lambda state: int(state.up)),
    "announced_prefixes_total": Series(GAUGE, "Prefixes advertised to the peer.", _advertised_prefixes),
    "opens_sent": _messages("send-open", "OPEN messages sent."),
    "opens_received": _messages("receive-open", "OPEN messages received."),
    "notifications_sent": _messages("send-notification", "NOTIFICATION messages sent."),
    "updates_total_received": _messages("receive-update", "UPDATE messages received."),
    "keepalives_sent": _messages("send-keepalive", "KEEPALIVE messages sent."),
    "keepalives_received": _messages("receive-keepalive", "KEEPALIVE messages received."),
    "route_refresh_sent": _messages("send-refresh", "ROUTE-REFRESH messages sent."),
    "total_sent": _messages("send-", "BGP messages sent."),
    "total_received": _messages("receive-", "BGP messages received."),
}
SERIES: Final[Mapping[str, Series]] = {
    **{f"metallb_bgp_{name}": series for name, series in _COMMON.items()},
    "metallb_bgp_pending_prefixes_total": Series(
        GAUGE, "Prefixes that should be advertised.", lambda state: len(state.desired)
    ),
    "metallb_bgp_updates_total": Series(COUNTER, "Prefix advertisements and withdrawals sent.", lambda state: state.updates),
    "metallb_bgp_session_flaps_total": Series(COUNTER, "Established sessions lost.", _flaps),
}
FRR_K8S_SERIES: Final[Mapping[str, Series]] = {
    **{f"frrk8s_bgp_{name}": series for name, series in _COMMON.items()},
    "frrk8s_bgp_updates_total": _messages("send-update", "UPDATE messages sent."),
    "frrk8s_bgp_received_prefixes_total": Series(GAUGE, "Always 0: routes from peers are not accepted.", lambda _: 0),
}
ACKNOWLEDGED: Final = "metallb_bgp_acknowledged_prefixes_total"
NOTIFICATION: Final = "metallb_bgp_last_notification"
EXTRA_GAUGES: Final[Mapping[str, str]] = {
    ACKNOWLEDGED: "Advertised prefixes that ExaBGP has acknowledged.",
    NOTIFICATION: "1 for the last NOTIFICATION received from the peer, with its code and meaning.",
}
"""The help texts of the gauges that do not fit a Series: one needs the announcer, and the other has extra labels."""
EXTRA_LABELS: Final[Mapping[str, tuple[str, ...]]] = {NOTIFICATION: ("code", "meaning")}
"""The further labels of some metrics, for the generated reference."""


class SessionMetrics(Collector):
    """The Prometheus collector for this node's BGP sessions."""

    def __init__(self, announcer: Announcer, bgp_type: str = "") -> None:
        self._announcer = announcer
        self._bgp_type = bgp_type

    def describe(self) -> Iterator[Metric]:
        """Return the names, for the registry's check of duplicates."""
        return self.collect()

    def collect(self) -> Iterator[Metric]:
        """Return the current values."""
        peerings = self._announcer.peering_set.peerings
        states = [self._announcer.state_of(peering) for peering in peerings]
        label_sets = peer_labels([self._metallb_name(peering) for peering in peerings])
        yield from _collect(SERIES, label_sets, states)
        yield self._acknowledged(label_sets, peerings)
        yield _last_notifications(label_sets, states)
        if self._bgp_type == FRR_K8S:
            frr_k8s_label_sets = peer_labels([_frr_k8s_name(peering) for peering in peerings])
            yield from _collect(FRR_K8S_SERIES, frr_k8s_label_sets, states)

    def _metallb_name(self, peering: Peering) -> SessionName:
        vrf = peering.vrf if self._bgp_type in {FRR, FRR_K8S} else None
        endpoint = _endpoint(peering.neighbor, brackets=self._bgp_type != FRR)
        return SessionName(endpoint, vrf, suffix=peering.peer)

    def _acknowledged(self, label_sets: Sequence[Labels], peerings: Sequence[Peering]) -> Metric:
        metric = Metric(ACKNOWLEDGED, EXTRA_GAUGES[ACKNOWLEDGED], GAUGE)
        for labels, peering in zip(label_sets, peerings, strict=True):
            metric.add_sample(ACKNOWLEDGED, labels, self._announcer.acknowledged(peering))
        return metric


def _frr_k8s_name(peering: Peering) -> SessionName:
    return SessionName(str(peering.neighbor.peer), peering.vrf, suffix=peering.peer)


def _collect(
    series_by_name: Mapping[str, Series], label_sets: Sequence[Labels], states: Sequence[NeighborState | None]
) -> Iterator[Metric]:
    for name, series in series_by_name.items():
        metric = Metric(name, series.help_text, series.kind)
        for labels, state in zip(label_sets, states, strict=True):
            value = 0 if state is None else series.read(state)
            metric.add_sample(name, labels, value)
        yield metric


def _last_notifications(label_sets: Sequence[Labels], states: Sequence[NeighborState | None]) -> Metric:
    metric = Metric(NOTIFICATION, EXTRA_GAUGES[NOTIFICATION], GAUGE)
    for labels, state in zip(label_sets, states, strict=True):
        if state is None or state.notification is None:
            continue
        code = state.notification.code
        subcode = state.notification.subcode
        details = {"code": f"{code}/{subcode}", "meaning": meaning(code, subcode)}
        metric.add_sample(NOTIFICATION, labels | details, 1)
    return metric


def peer_labels(sessions: Sequence[SessionName]) -> list[Labels]:
    """Return a unique set of labels for each session.

    `peer` is normally the address, such as `10.0.0.1:179`. If that is ambiguous, it becomes `10.0.0.1:179 tor-1`.
    """
    occurrences = Counter((session.address, session.vrf) for session in sessions)
    label_sets = []
    for session in sessions:
        labels = {"peer": session.address}
        if occurrences[session.address, session.vrf] > 1:
            labels["peer"] += f" {session.suffix}"
        if session.vrf is not None:
            labels["vrf"] = session.vrf or DEFAULT_VRF
        label_sets.append(labels)
    return label_sets


def _endpoint(neighbor: Neighbor, *, brackets: bool) -> str:
    """Format a neighbor's address and port for a metric label.

    FRR's exporter appends the port to an IPv6 address without brackets.
    """
    if neighbor.peer.version == 4 or not brackets:
        return f"{neighbor.peer}:{neighbor.port}"
    return f"[{neighbor.peer}]:{neighbor.port}"
