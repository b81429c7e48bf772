"""Tells readiness.py which BGP sessions a new speaker still lacks, and which of them must stop the rollout."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from config import bgp_sessions
from config.kinds.configuration_state import LABEL_NODE_NAME
from config.model import PeerName
from metallb_py.kube.configuration_state import STATES
from metallb_py.kube.errors import KubeError
from speaker.bgp.announcer import Announcer
from speaker.bgp.exabgp.reasons import describe_down_reason
from speaker.bgp.peers.neighbors import NO_ROUTER
from speaker.health.sessions.lost_sessions import OtherSession, SessionHistory, had_any_session, missing_sessions, why_lost
from speaker.inputs.observe import Observer
from speaker.subsystems.context import Context

READ_INTERVAL_S: Final = 10.0
_FROM_WATCH_CACHE: Final = "0"  # The resource version that accepts any state of the API server's cache.
_NO_CONFIGURATION: Final = "waiting for the BGP configuration"
_OTHERS_UNKNOWN: Final = "reading the BGP sessions of the other speakers"


class BgpReadiness:
    """The BGP part of the readiness check: which sessions a new speaker still lacks, or has lost.

    Keep run() running.
    The other speakers publish their sessions in their ConfigurationStates. Those are read only while a session may be lost, so
    an ordinary start costs no request.
    """

    def __init__(self, context: Context, observer: Observer, announcer: Announcer, history: SessionHistory) -> None:
        self._context = context
        self._observer = observer
        self._announcer = announcer
        self._history = history
        self._others: set[OtherSession] | None = None
        self._others_wanted = asyncio.Event()
        self._logged = ""

    def pending(self) -> str:
        """Return what BGP still needs before the speaker is Ready; empty if no further session can be expected."""
        if not self._observer.stores.bgp_known:
            return _NO_CONFIGURATION
        peering_set = self._announcer.peering_set
        expected = {peering.peer for peering in peering_set.peerings}
        expected.update(PeerName(problem.object.name) for problem in peering_set.problems if problem.code == NO_ROUTER)
        waiting = sorted(expected & self._down().keys())
        return f"waiting for BGP sessions: {', '.join(waiting)}" if waiting else ""

    def lost(self) -> str:
        """Return a message if this new speaker has lost a BGP session, which must stop the rollout.

        An empty string makes the speaker Ready.
        """
        is_configured = self._observer.stores.bgp_known
        reason = self._lost_sessions() if is_configured else self._lost_configuration()
        if reason not in {"", _OTHERS_UNKNOWN, self._logged}:
            self._logged = reason
            self._context.log.warning("speaker_not_ready", reason=reason, consequence="a rollout stops at this node")
        if not reason:
            self._history.became_ready()
            self._context.dirty.set()
        return reason

    def _lost_configuration(self) -> str:
        others = self._other_sessions()
        if others is None:
            return _OTHERS_UNKNOWN
        uses_bgp = had_any_session(self._history.predecessor()) or any(session.up for session in others)
        return _NO_CONFIGURATION if uses_bgp else ""

    def _lost_sessions(self) -> str:
        compiled = self._observer.compiled
        valid_peers = {peer.name for peer in compiled.config.peers}
        problems = (*compiled.problems, *self._announcer.peering_set.problems)
        missing = missing_sessions(valid_peers, self._down(), problems, self._history.predecessor())
        if not missing:
            return ""
        others = self._other_sessions()
        if others is None:
            return _OTHERS_UNKNOWN
        specs = self._peer_specs()
        reasons = [why_lost(session, others, specs) for session in missing]
        return "; ".join(filter(None, reasons))

    def _down(self) -> Mapping[PeerName, str]:
        """Return this node's valid BGPPeers that have no session, each with its likely cause."""
        announcer = self._announcer
        states = {peering.peer: announcer.state_of(peering) for peering in announcer.peering_set.peerings}
        down = {}
        for peer in self._observer.compiled.config.peers:
            state = states.get(peer.name)
            if state is None:
                down[peer.name] = describe_down_reason("")
            elif not state.up:
                down[peer.name] = announcer.causes.get(peer.name) or describe_down_reason(state.down_reason)
        return down

    def _peer_specs(self) -> Mapping[PeerName, Mapping[str, Any]]:
        """Return the spec of every BGPPeer. The compiled configuration lacks the invalid ones."""
        peers = self._observer.stores.bgp["BGPPeer"].snapshot().values()
        return {PeerName(peer.metadata.name): peer.document.get("spec") or {} for peer in peers}

    def _other_sessions(self) -> set[OtherSession] | None:
        """Return the other speakers' BGP sessions as last read, and request a fresh read."""
        self._others_wanted.set()
        return self._others

    async def run(self) -> None:
        """Read the other speakers' sessions whenever they are wanted, until cancelled."""
        while await self._others_wanted.wait():
            try:
                self._others = await self._read_others()
            except KubeError as error:
                self._context.log.warning("configuration_states_not_read", error=error.message)
            await asyncio.sleep(READ_INTERVAL_S)
            self._others_wanted.clear()

    async def _read_others(self) -> set[OtherSession]:
        context = self._context
        states = await context.client.list_all(STATES, namespace=context.namespace, at_least=_FROM_WATCH_CACHE)
        members = self._observer.world.cluster.members
        sessions: set[OtherSession] = set()
        for state in states.items:
            node = (state.metadata.labels or {}).get(LABEL_NODE_NAME)
            is_dead = members is not None and node not in members  # Its object still shows the sessions that it had.
            if node == context.me or is_dead:
                continue
            published = bgp_sessions.read(state.metadata.annotations or {}) or {}
            sessions.update(OtherSession(PeerName(peer), up) for peer, up in published.items())
        return sessions
