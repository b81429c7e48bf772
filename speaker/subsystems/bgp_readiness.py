"""Tells readiness.py which BGP sessions a new speaker still lacks, and which losses must stop the rollout."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from config import bgp_sessions, ignored_advertisements
from config.kinds.configuration_state import LABEL_NODE_NAME
from config.model import NodeName, PeerName
from metallb_py.kube.configuration_state import STATES
from metallb_py.kube.errors import KubeError, NotFound
from speaker.bgp.announcer import Announcer
from speaker.bgp.exabgp.reasons import describe_down_reason
from speaker.bgp.peers.peering import NO_ROUTER
from speaker.health.sessions.lost_sessions import OtherSession, had_any_session, missing_sessions, why_lost
from speaker.inputs.observe import Observer
from speaker.subsystems.context import Context
from speaker.subsystems.membership import MembershipSubsystem

READ_INTERVAL_S: Final = 10.0
_FROM_WATCH_CACHE: Final = "0"  # The resource version that accepts any state of the API server's cache.
_NO_CONFIGURATION: Final = "waiting for the BGP configuration"
_OTHERS_UNKNOWN: Final = "reading the ConfigurationStates of the other speakers"


class BgpReadiness:
    """The part of the readiness check about which BGP sessions a new speaker lacks, and which advertisements it has lost.

    Keep run() running.
    The other speakers publish both in their ConfigurationStates. Those are read only while something may be lost, so an
    ordinary start costs no request.
    """

    def __init__(self, context: Context, observer: Observer, announcer: Announcer, membership: MembershipSubsystem) -> None:
        self._context = context
        self._observer = observer
        self._announcer = announcer
        self._membership = membership
        self._history = membership.health.sessions
        self._others: Mapping[NodeName, Mapping[str, str]] | None = None
        """The annotations of the other live speakers' ConfigurationStates, as last read."""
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
        """Return a message if this new speaker has lost a BGP session or an advertisement, which must stop the rollout.

        An empty string makes the speaker Ready.
        """
        is_configured = self._observer.stores.bgp_known
        reason = self._lost_sessions() if is_configured else self._lost_configuration()
        reason = reason or self._lost_advertisements()
        if reason not in {"", _OTHERS_UNKNOWN, self._logged}:
            self._logged = reason
            self._context.log.warning("speaker_not_ready", reason=reason, consequence="a rollout stops at this node")
        if not reason:
            self._history.became_ready()
            self._context.dirty.set()
        return reason

    def _lost_advertisements(self) -> str:
        """Return the error of an advertisement that this speaker ignores, while an old one may keep its last valid version."""
        ignored = ignored_advertisements.find(self._observer.compiled)
        old_nodes = self._membership.nodes_with_old_pods()
        if not ignored or not old_nodes:
            return ""
        self._others_wanted.set()
        if self._others is None:
            return _OTHERS_UNKNOWN
        published = [self._others.get(node, {}).get(ignored_advertisements.ANNOTATION, "") for node in old_nodes]
        for name, error in ignored.items():
            if any(name not in names.split(",") for names in published):
                return f"ignores an advertisement that old speakers may still use: {error}"
        return ""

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
        if self._others is None:
            return None
        published = (bgp_sessions.read(annotations) or {} for annotations in self._others.values())
        return {OtherSession(PeerName(peer), up) for sessions in published for peer, up in sessions.items()}

    async def run(self) -> None:
        """Read the other speakers' ConfigurationStates whenever they are wanted, until cancelled."""
        while await self._others_wanted.wait():
            try:
                self._others = await self._read_others()
            except NotFound:  # The CRD is optional.
                self._others = {}
            except KubeError as error:
                self._context.log.warning("configuration_states_not_read", error=error.message)
            await asyncio.sleep(READ_INTERVAL_S)
            self._others_wanted.clear()

    async def _read_others(self) -> Mapping[NodeName, Mapping[str, str]]:
        context = self._context
        states = await context.client.list_all(STATES, namespace=context.namespace, at_least=_FROM_WATCH_CACHE)
        members = self._observer.world.cluster.members
        others = {}
        for state in states.items:
            node = NodeName((state.metadata.labels or {}).get(LABEL_NODE_NAME, ""))
            is_dead = members is not None and node not in members  # Its object still shows the sessions that it had.
            if node != context.me and not is_dead:
                others[node] = state.metadata.annotations or {}
        return others
