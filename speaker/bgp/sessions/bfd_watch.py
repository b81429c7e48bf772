"""Runs bfd_gate.py between the BFD process and the ExaBGP supervisor.

It configures a BFD session for each peer with a BFDProfile, and tells the supervisor which BGP sessions to block. BFD state
is exposed in /status, and as metrics with FRR's semantics.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

import msgspec
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from config.model import PeerName
from metallb_kernel.timer import Timer
from speaker.bfd.child import BfdProcess
from speaker.bfd.hub import MULTIHOP_PORT, SINGLE_HOP_PORT
from speaker.bfd.messages import Fault, Notification, PathName, SessionStatus, StateChanged, Status
from speaker.bgp.model import Neighbor, NeighborKey
from speaker.bgp.peers.neighbors import Peering
from speaker.bgp.sessions.bfd_gate import PROBE_INTERVAL_S, BfdGate
from speaker.bgp.sessions.health import REPORT_INTERVAL_S, ConnectResult
from speaker.bgp.sessions.probe import connect
from speaker.bgp.sessions.session_metrics import COUNTER, FRR_K8S, GAUGE, SessionName, peer_labels
from speaker.processes.child import Spawner
from telemetry.log_protocol import Logger


class BgpSessions(Protocol):
    """Controls the BGP sessions: ExaBGP's supervisor."""

    def block(self, keys: Collection[NeighborKey]) -> None:
        """Block exactly these BGP sessions."""
        ...


class WatchedPath(NamedTuple):
    """A configured BFD session. `status` is None while the BFD process reports none."""

    peerings: list[Peering]
    status: SessionStatus | None


class PathWatch:
    """Monitors the peers passed to want() with BFD, and blocks their BGP sessions."""

    def __init__(
        self, log: Logger, bgp: BgpSessions, spawner: Spawner, on_down: Callable[[PeerName, str], None] = lambda *_: None
    ) -> None:
        """`on_down` gets each peer whose BFD session stays down, with the likely cause, and again every REPORT_INTERVAL_S."""
        self._on_down = on_down
        self._down_causes: dict[PeerName, str] = {}
        """The likely cause for each peer whose BFD session stays down."""
        self._next_report_at: dict[PeerName, float] = {}
        self._log = log
        self._bgp = bgp
        self._gate = BfdGate()
        self._blocked: frozenset[NeighborKey] = frozenset()
        self._timer = Timer(self._tick)
        self._due_probes = asyncio.Queue[tuple[PathName, Neighbor]]()
        self._process = BfdProcess(log, self._on_notification, spawner)
        self.status = Status(sessions=(), refused={})
        """The latest status of the BFD process, which is polled every second."""
        self.leave = self._process.leave

    async def run(self) -> None:
        """Run the BFD process and the probes of failed paths until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._process.run(), name="bfd: process")
            while True:
                name, neighbor = await self._due_probes.get()
                group.create_task(self._probe(name, neighbor), name=f"bfd: probe of {name.peer}")

    async def _probe(self, name: PathName, neighbor: Neighbor) -> None:
        if await connect(neighbor, PROBE_INTERVAL_S) is ConnectResult.ACCEPTED:
            self._gate.reached(name, asyncio.get_running_loop().time())
            self._apply_gate()

    def want(self, peerings: Sequence[Peering]) -> None:
        """Watch the paths to those of these peers that have a BFD profile."""
        bfd_sessions = self._gate.want(peerings)
        self._process.want(bfd_sessions)
        self._apply_gate()

    def _on_notification(self, notification: Notification) -> None:
        match notification:
            case Status():
                self.status = notification
                self._report_down()
                return
            case Fault(path=path, problem=problem):
                self._log.warning("bfd_cannot_send", peer=path.peer, problem=problem)
            case StateChanged(path=path) if "up" in {notification.state, notification.before}:
                log = self._log.info if notification.state == "up" else self._log.warning
                log(
                    "bfd_session",
                    peer=path.peer,
                    state=notification.state,
                    reason=notification.diagnostic,
                    peer_reason=notification.peer_diagnostic,
                )
            case _:
                pass
        self._gate.handle(notification, asyncio.get_running_loop().time())
        self._apply_gate()

    def sessions(self) -> dict[PathName, WatchedPath]:
        """Return the configured BFD sessions."""
        statuses = {status.path: status for status in self.status.sessions}
        sessions = {}
        for name, peerings in self._gate.peerings.items():
            sessions[name] = WatchedPath(peerings, statuses.get(name))
        return sessions

    def _report_down(self) -> None:
        """Report the peers whose BFD session stays down: as soon as it is overdue, then every REPORT_INTERVAL_S."""
        now = asyncio.get_running_loop().time()
        sessions = self.sessions()
        self._down_causes = {}
        for name in self._gate.overdue(self.status, now):
            session = sessions[name]
            for peering in session.peerings:
                self._down_causes[peering.peer] = self._cause(session.status)

        for recovered in self._next_report_at.keys() - self._down_causes.keys():
            del self._next_report_at[recovered]
        for peer, cause in self._down_causes.items():
            if self._next_report_at.get(peer, now) <= now:
                self._next_report_at[peer] = now + REPORT_INTERVAL_S
                self._on_down(peer, cause)

    def _cause(self, status: SessionStatus | None) -> str:
        if status is None:
            return f"the BFD process is not running: {self._process.problem}"
        port = MULTIHOP_PORT if status.path.multihop else SINGLE_HOP_PORT
        if status.fault:
            return f"cannot reach UDP port {port} of {status.path.peer}: {status.fault}"
        if status.peer_state == "admin_down":
            return "BFD is administratively down on the router"
        if status.state == "init":
            return f"the router does not receive this node's BFD packets; allow UDP port {port} towards it"
        return f"no valid BFD packets from {status.path.peer}; enable BFD on the router and allow UDP port {port}"

    def _apply_gate(self) -> None:
        blocked = self._gate.blocked
        if blocked != self._blocked:
            self._blocked = blocked
            self._bgp.block(blocked)
        self._timer.set(self._gate.wake_at())

    def _tick(self) -> None:
        due_probes = self._gate.tick(asyncio.get_running_loop().time())
        for name, neighbor in due_probes.items():
            self._due_probes.put_nowait((name, neighbor))
        self._apply_gate()

    def report(self) -> Mapping[str, Any]:
        """Return the sessions for /status, and the number of discarded packets by reason."""
        return {
            "pid": self._process.pid,
            "restarts": self._process.restarts,
            "problem": self._process.problem,
            "down": self._down_causes,
            "waiting": sorted(str(key.peer) for key in self._blocked),
            **msgspec.to_builtins(self.status),
        }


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
    """The metrics of every configured BFD session, at most a second old. `bgp_type` frr-k8s adds the `frrk8s_bfd_*` names."""

    def __init__(self, watch: PathWatch, bgp_type: str = "") -> None:
        self._watch = watch
        self._series = dict(SERIES)
        if bgp_type == FRR_K8S:
            self._series |= {name.replace("metallb_", "frrk8s_"): series for name, series in SERIES.items()}

    def describe(self) -> Iterator[Metric]:
        """The names, for the registry's check of duplicates."""
        return self.collect()

    def collect(self) -> Iterator[Metric]:
        """Return the current values."""
        names = []
        statuses = []
        for path, session in self._watch.sessions().items():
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
    """Describe what distinguishes a path from others to the same router."""
    words = [path.local, path.interface]
    if path.multihop:
        words.append("multihop")
    return " ".join(word for word in words if word)
