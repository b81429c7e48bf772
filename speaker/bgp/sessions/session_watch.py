"""Reports BGP sessions that came up, were lost, or stay down, the last with the likely cause.

The task runs the state machine in health.py whenever the announcer sets `changed`, and reports to a SessionListener.

A session that stays down is diagnosed every 15 s. /status always shows the latest cause, from the announcer's `causes`.
The listener hears less often. It gets a periodic report every 5 minutes, and in between each new cause once:

    down for   cause         reported?
    8, 23 s    port closed   no, it is too early
    38 s       port closed   yes, the first periodic report
    53 s       wrong AS      yes, a new cause
    68 s       port closed   no, it was reported already
    338 s      port closed   yes, the next periodic report
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from typing import Final, Protocol

from config import bgp_sessions
from config.model import PeerName
from metallb_py.kernel.netlink.tcp import source_towards
from metallb_py.kernel.timer import wait_until
from speaker.bgp.announcer import Announcer
from speaker.bgp.exabgp.reasons import describe_down_reason, is_own_decision
from speaker.bgp.losses import Losses
from speaker.bgp.peers.model import Peering
from speaker.bgp.peers.peering import NO_ROUTER
from speaker.bgp.sessions.health import (
    DIAGNOSIS_INTERVAL_S,
    REPORT_AFTER_S,
    ConnectResult,
    Diagnose,
    Established,
    SessionHealth,
    SessionLost,
    SessionSnapshot,
    cause_of_loss,
    likely_cause,
)
from speaker.bgp.sessions.probe import Connect, SourceTowards, connect_by_tcp, probe

BFD_DOWN: Final = "BFD reports the path to the router down"
MAX_CONCURRENT_PROBES: Final = 32
"""A limit is needed because all sessions are down at once when ExaBGP fails."""


class SessionListener(Protocol):
    """The callbacks that report when a BGP session comes up, ends or stays down."""

    def session_up(self, peer: PeerName) -> None:
        """Report that a BGP session is established."""

    def session_lost(self, peer: PeerName, lasted_s: float, why: str) -> None:
        """Report that an established BGP session has ended."""

    def session_missing(self, peer: PeerName, down_s: float, why: str) -> None:
        """Report that a BGP session has been down for `down_s`, with the likely cause."""

    def converged(self, took_s: float) -> None:
        """Record how long ExaBGP took to acknowledge all commands for a change of routes."""


class SessionWatch:
    """The task that reports changes of BGP sessions, and diagnoses why one stays down."""

    def __init__(
        self,
        announcer: Announcer,
        listener: SessionListener,
        *,
        report_after_s: float = REPORT_AFTER_S,
        annotate: Callable[[Mapping[str, str | None]], None] = lambda _: None,
        connect: Connect = connect_by_tcp,
        source: SourceTowards = source_towards,
    ) -> None:
        """Prepare to monitor the BGP sessions of `announcer`, and to report them to `listener`.

        `annotate` sets annotations on this speaker's ConfigurationState, where the controller reads which sessions are up.
        """
        self._annotate = annotate
        self._connect = connect
        self._source_towards = source
        self._announcer = announcer
        self._listener = listener
        self._health = SessionHealth(report_after_s)
        self._probe_slots = asyncio.Semaphore(MAX_CONCURRENT_PROBES)
        self._diagnosing: set[PeerName] = set()
        self._reported_causes: dict[PeerName, set[str]] = {}
        """For each session that is down: the cause in its last periodic report, and those reported since."""

    async def run(self) -> None:
        """Report session changes and diagnose the sessions that stay down, until cancelled."""
        clock = asyncio.get_running_loop().time
        changed = self._announcer.changed
        async with asyncio.TaskGroup() as group:
            group.create_task(self._announcer.measure(self._listener.converged), name="bgp: convergence")
            while True:
                changed.clear()
                self._update(clock(), group)
                await wait_until(changed, self._health.wake_at())

    def _update(self, now: float, group: asyncio.TaskGroup) -> None:
        sessions = self._snapshots()
        up_by_peer = {peer: snapshot.up for peer, snapshot in sessions.items()}
        self._annotate(bgp_sessions.write(up_by_peer))
        for gone in self._announcer.causes.keys() - sessions.keys():
            del self._announcer.causes[gone]
            del self._announcer.sources[gone]
            self._reported_causes.pop(gone, None)
        for gone in self._announcer.losses.keys() - sessions.keys():
            del self._announcer.losses[gone]
        for effect in self._health.update(sessions, now):
            match effect:
                case Established(peer=peer):
                    self._announcer.causes.pop(peer, None)
                    self._announcer.sources.pop(peer, None)
                    self._reported_causes.pop(peer, None)
                    self._listener.session_up(peer)
                case SessionLost():
                    self._report_loss(effect)
                # Skip a diagnosis while the previous one still runs, unless a periodic report would be lost.
                case Diagnose() if effect.report_due or effect.peer not in self._diagnosing:
                    group.create_task(self._diagnose(effect), name=f"bgp: why {effect.peer} is down")

    def _report_loss(self, loss: SessionLost) -> None:
        """Report why a session has ended. /status gives the same cause, until a diagnosis finds a better one."""
        peering = self._peering(loss.peer)
        state = None if peering is None else self._announcer.state_of(peering)
        by_bfd = self._blocked_by_bfd(loss.peer)
        if by_bfd:
            cause = BFD_DOWN
        elif state is None:
            cause = describe_down_reason(loss.reason)
        else:
            cause = cause_of_loss(state.neighbor, loss, state.hold_time_s)
        if by_bfd or not is_own_decision(loss.reason):
            self._announcer.losses.setdefault(loss.peer, Losses()).record(cause, time.monotonic())
        else:  # The BGPPeer has changed, so its earlier losses may say nothing about the new session.
            self._announcer.losses.pop(loss.peer, None)
        self._listener.session_lost(loss.peer, loss.lasted_s, cause)

    def _snapshots(self) -> Mapping[PeerName, SessionSnapshot]:
        """Return the state of each session. A peer whose router is not discovered has none yet, and counts as down."""
        snapshots = dict.fromkeys(self._undiscovered(), SessionSnapshot(up=False))
        for peering in self._announcer.peering_set.peerings:
            state = self._announcer.state_of(peering)
            if state is None:
                snapshots[peering.peer] = SessionSnapshot(up=False)
            else:
                snapshots[peering.peer] = SessionSnapshot(state.up, state.established, state.lost_reason)
        return snapshots

    def _peering(self, peer: PeerName) -> Peering | None:
        for peering in self._announcer.peering_set.peerings:
            if peering.peer == peer:
                return peering
        return None

    def _blocked_by_bfd(self, peer: PeerName) -> bool:
        peering = self._peering(peer)
        return peering is not None and self._announcer.waits_for_path(peering)

    def _undiscovered(self) -> Mapping[PeerName, str]:
        """Return the peers that name an interface on which no router is discovered yet, each with an explanation."""
        explanations = {}
        for problem in self._announcer.peering_set.problems:
            if problem.code == NO_ROUTER:
                explanations[PeerName(problem.object.name)] = f"{problem.message} ({problem.remedy})"
        return explanations

    async def _diagnose(self, request: Diagnose) -> None:
        self._diagnosing.add(request.peer)
        try:
            cause = await self._find_cause(request.peer)
        finally:
            self._diagnosing.discard(request.peer)
        if cause is not None:
            self._announcer.causes[request.peer] = cause
            self._announcer.sources[request.peer] = self._source(request.peer)
            self._report_cause(request, cause)

    def _source(self, peer: PeerName) -> str:
        """Return the address from which a session connects; empty without a router or a route to it."""
        peering = self._peering(peer)
        if peering is None:
            return ""
        neighbor = peering.neighbor
        source = neighbor.local or self._source_towards(neighbor.peer, neighbor.interface)
        return "" if source is None else str(source)

    async def _find_cause(self, peer: PeerName) -> str | None:
        """Return why a session is down; None if it came up or was removed meanwhile."""
        peering = self._peering(peer)
        if peering is None:
            return self._undiscovered().get(peer)
        if self._blocked_by_bfd(peer):
            return f"{BFD_DOWN}; BGP is held down until the path recovers"

        async with self._probe_slots:
            result = await probe(peering.neighbor, connect=self._connect)
        diagnosed_before = peer in self._announcer.causes
        if result is ConnectResult.ACCEPTED and diagnosed_before:
            # The earlier cause, such as a closed port, may just have been fixed. The session's state would then
            # still describe the old failure, so wait for ExaBGP's next attempt. Two retry intervals leave time
            # for that attempt to start and to finish.
            await asyncio.sleep(min(2 * peering.neighbor.connect_time_s, DIAGNOSIS_INTERVAL_S))
        state = self._announcer.state_of(peering)
        if state is None or state.up:
            return None
        losses = self._announcer.losses.get(peer, Losses())
        return likely_cause(peering.neighbor, result, state, losses.cause)

    def _report_cause(self, request: Diagnose, cause: str) -> None:
        """Report why a BGP session is down, if the periodic report is due or the cause is new since the last one."""
        peer = request.peer
        had_first_report = peer in self._reported_causes
        if request.report_due:
            self._reported_causes[peer] = {cause}
            self._listener.session_missing(peer, request.down_s, cause)
        elif had_first_report and cause not in self._reported_causes[peer]:
            self._reported_causes[peer].add(cause)
            self._listener.session_missing(peer, request.down_s, cause)
