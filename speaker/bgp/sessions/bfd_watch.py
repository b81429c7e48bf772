"""Couples BFD to BGP: ends a BGP session when its BFD session fails, by the rules of bfd_gate.py.

It configures a BFD session for each peer with a BFDProfile. A path is the pair of endpoints that one BFD session
watches. The notifications of the BFD process drive two separate jobs:

* Blocking. Changes of state go to the BfdGate, which decides which BGP sessions the supervisor must keep down.
  Meanwhile the router is probed over TCP, and an accepted probe ends the block.
* Reporting. A Status of all sessions arrives every second. Those that stay down are reported with their
  likely cause. bfd_metrics.py exports the same Status.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from itertools import chain
from typing import Final, NamedTuple

from config.model import PeerName
from metallb_py.kernel.timer import Timer
from metallb_py.status.bgp import BfdStatus
from metallb_py.telemetry.log_protocol import Logger
from speaker.bfd.child import BfdProcess
from speaker.bfd.hub import MULTIHOP_PORT, SINGLE_HOP_PORT
from speaker.bfd.messages import Notification, PathName, SendFailed, SessionStatus, StateChanged, Status
from speaker.bgp.exabgp.supervisor import Supervisor
from speaker.bgp.model import Neighbor, NeighborKey
from speaker.bgp.peers.model import Peering
from speaker.bgp.sessions.bfd_gate import PROBE_INTERVAL_S, BfdGate
from speaker.bgp.sessions.health import REPORT_INTERVAL_S, ConnectResult
from speaker.bgp.sessions.probe import Connect, connect_by_tcp
from speaker.processes.child import Programs

ROUTER_NOTICES_S: Final = 0.3
"""How long a busy router may need to notice that a BGP connection has closed."""


class WatchedPath(NamedTuple):
    """A configured BFD session. `status` is None while the BFD process reports none."""

    peerings: list[Peering]
    status: SessionStatus | None


class PathWatch:
    """Monitors BGP peers with BFD, and keeps a BGP session down while its BFD session has failed."""

    def __init__(
        self,
        log: Logger,
        bgp: Supervisor,
        spawner: Programs,
        on_down: Callable[[PeerName, str], None] = lambda *_: None,
        connect: Connect = connect_by_tcp,
        *,
        started_at: float | None = None,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        """Prepare the BFD process and the state that couples it to BGP, without starting anything.

        `on_down` gets each peer whose BFD session stays down, with the likely cause, and again every REPORT_INTERVAL_S.

        `started_at` is when the speaker started, if that was earlier. `on_change` is called when `peers_up` has changed.
        """
        if started_at is None:
            started_at = asyncio.get_running_loop().time()
        self._on_down = on_down
        self._on_change = on_change
        self.peers_up: set[PeerName] = set()
        """The peers whose BFD session is up in the latest status."""
        self._connect = connect
        self._down_causes: dict[PeerName, str] = {}
        """The likely cause for each peer whose BFD session stays down."""
        self._next_report_at: dict[PeerName, float] = {}
        self._log = log
        self._bgp = bgp
        self._gate = BfdGate(started_at=started_at)
        self._blocked: frozenset[NeighborKey] = frozenset()
        self._timer = Timer(self._tick)
        self._due_probes = asyncio.Queue[tuple[PathName, Neighbor]]()
        """Passes probes from the timer's callback to run(), which owns their tasks."""
        self._process = BfdProcess(log, self._on_notification, spawner)
        self.status = Status(sessions=(), refused={})
        """The latest status of the BFD process, which is polled every second."""

    async def run(self) -> None:
        """Run the BFD process and the probes of failed paths until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._process.run(), name="bfd: process")
            while True:
                name, neighbor = await self._due_probes.get()
                group.create_task(self._probe(name, neighbor), name=f"bfd: probe of {name.peer}")

    async def leave(self) -> None:
        """Send AdminDown to all routers, and stop the BFD process. Call this after the BGP sessions have ended.

        FRR 8.4 drops the routes that it is to retain if it handles AdminDown before the end of the BGP connection.
        """
        peerings = chain.from_iterable(self._gate.peerings.values())
        if any(peering.neighbor.graceful_restart_s for peering in peerings):
            await asyncio.sleep(ROUTER_NOTICES_S)
        await self._process.leave()

    async def _probe(self, name: PathName, neighbor: Neighbor) -> None:
        if await self._connect(neighbor, PROBE_INTERVAL_S) is ConnectResult.ACCEPTED:
            self._gate.reached(name, asyncio.get_running_loop().time())
            self._apply_gate()

    def want(self, peerings: Sequence[Peering]) -> None:
        """Configure a BFD session for each of these BGP peers that has a BFDProfile."""
        bfd_sessions = self._gate.want(peerings, asyncio.get_running_loop().time())
        self._process.want(bfd_sessions)
        self._apply_gate()

    def _on_notification(self, notification: Notification) -> None:
        if isinstance(notification, Status):
            self.status = notification
            self._report_up()
            self._report_down()
        else:
            self._log_notification(notification)
            self._gate.handle(notification, asyncio.get_running_loop().time())
            self._apply_gate()

    def _log_notification(self, notification: Notification) -> None:
        match notification:
            case SendFailed(path=path, problem=problem):
                self._log.warning("bfd_cannot_send", peer=path.peer, problem=problem)
            # Log a change of state only if the session comes up or stops being up.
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

    def sessions(self) -> dict[PathName, WatchedPath]:
        """Return the configured BFD sessions."""
        statuses = {status.path: status for status in self.status.sessions}
        sessions = {}
        for name, peerings in self._gate.peerings.items():
            sessions[name] = WatchedPath(peerings, statuses.get(name))
        return sessions

    def _report_up(self) -> None:
        peers_up: set[PeerName] = set()
        for session in self.sessions().values():
            if session.status is not None and session.status.state == "up":
                peers_up.update(peering.peer for peering in session.peerings)
        if peers_up != self.peers_up:
            self.peers_up = peers_up
            self._on_change()

    def _report_down(self) -> None:
        """Report the peers whose BFD session stays down: as soon as it is overdue, then every REPORT_INTERVAL_S."""
        now = asyncio.get_running_loop().time()
        self._down_causes = self._overdue_causes(now)
        for recovered in self._next_report_at.keys() - self._down_causes.keys():
            del self._next_report_at[recovered]
        for peer, cause in self._down_causes.items():
            if self._next_report_at.get(peer, now) <= now:
                self._next_report_at[peer] = now + REPORT_INTERVAL_S
                self._on_down(peer, cause)

    def _overdue_causes(self, now: float) -> dict[PeerName, str]:
        """Return the likely cause for each peer whose BFD session has been down long enough to be reported."""
        sessions = self.sessions()
        causes = {}
        for name in self._gate.overdue(self.status, now):
            session = sessions[name]
            for peering in session.peerings:
                causes[peering.peer] = self._cause(session.status)
        return causes

    def _cause(self, status: SessionStatus | None) -> str:
        if status is None:
            return f"the BFD process is not running: {self._process.problem}"
        port = MULTIHOP_PORT if status.path.multihop else SINGLE_HOP_PORT
        if status.fault:
            return f"cannot reach UDP port {port} of {status.path.peer}: {status.fault}"
        if status.peer_state == "admin_down":
            return "BFD is administratively down on the router"
        if status.state == "init":  # We hear the router, but it has not confirmed that it hears us.
            return f"the router does not receive this node's BFD packets; allow UDP port {port} towards it"
        kind = "multihop BFD" if status.path.multihop else "BFD"
        return f"no valid BFD packets from {status.path.peer}; enable {kind} on the router and allow UDP port {port}"

    def _apply_gate(self) -> None:
        """Tell ExaBGP's supervisor which BGP sessions to keep down, and set the timer for the next check."""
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

    def report(self) -> BfdStatus:
        """Return the sessions for /status, and the number of discarded packets by reason."""
        return BfdStatus(
            pid=self._process.pid,
            restarts=self._process.restarts,
            problem=self._process.problem,
            down=dict(self._down_causes.items()),
            waiting=sorted(str(key.peer) for key in self._blocked),
            sessions=self.status.sessions,
            refused=self.status.refused,
        )
