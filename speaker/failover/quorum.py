"""Decides by majority vote that a node's host is dead, and which speaker marks its Pods. A pure state machine.

Every speaker that has lost a member sends what it knows about the host (host_watch.py) as a vote to the coordinators, which are
the first live members by name. A coordinator acts when more than half of all speakers find the host silent, itself included, and
none reaches it. The first coordinator acts at once. The others follow in turn, unless one is at work or has finished. runner.py
carries out the effects.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

import msgspec

from config.model import NodeName
from memberlist.effects import Endpoint
from speaker.decide import promises
from speaker.failover.host_watch import CHECKERS, FRESH_S, LINGER_S, TURN_S, HostState, HostWatch, Send, Watch

DEAD_NODES_MAX: Final = 3
"""More silent hosts at once point to a network fault, which is left to Kubernetes."""


class Vote(msgspec.Struct, frozen=True, omit_defaults=True, tag_field="kind", tag="lb.metallb-py.io/host-vote/v1"):
    """What `voter` knows about the host of `node`. MetalLB ignores this message, and older releases ignore `marking`."""

    voter: NodeName
    node: NodeName
    host: HostState
    handled: bool = False
    marking: bool = False


class Mark(msgspec.Struct, frozen=True):
    """Mark the node's Pods, then call marked(). `written` collects their UIDs over all attempts of one incident.

    While the node `may_be_paused`, Pods behind UDP ports are left for later: kube-proxy would delete their flows.
    """

    node: NodeName
    votes: int
    speakers: int
    attempt: int
    written: set[str]
    may_be_paused: bool = False


Effect: TypeAlias = Send | Mark


class _Incident(msgspec.Struct):
    watch: Watch
    speakers: int = 0
    voted: Vote | None = None
    voted_at: float = -math.inf
    mark_at: float | None = None
    failures: int = 0
    deferred: bool = False
    handled: bool = False
    written: set[str] = msgspec.field(default_factory=set)


class Quorum:
    """One speaker's part in the vote. Call tick() after every input, after every tick of `hosts`, and at wake_at().

    `speaker_nodes` returns the nodes with a speaker Pod according to the API server, or None while that is unknown. They all count
    towards the size of the cluster, so one side of a long partition never becomes a majority. `patient` returns whether a pause must
    mark no Pod at all.
    """

    def __init__(
        self, hosts: HostWatch, speaker_nodes: Callable[[], Iterable[str] | None], patient: Callable[[], bool] = lambda: False
    ) -> None:
        self._hosts = hosts
        self._view = hosts.view
        self._me = hosts.view.me
        self._speaker_nodes = speaker_nodes
        self._patient = patient
        self._incidents: dict[NodeName, _Incident] = {}
        self._votes: dict[NodeName, dict[NodeName, tuple[Vote, float]]] = {}
        self._marking: _Incident | None = None
        self._first: tuple[frozenset[NodeName], list[NodeName]] = frozenset(), []

    def receive(self, payload: bytes, now: float) -> list[Effect] | None:
        """Handle a memberlist user message; None if it is no vote. Whoever still votes on a finished incident is told so."""
        try:
            vote = msgspec.json.decode(payload, type=Vote)
        except (msgspec.DecodeError, UnicodeDecodeError):
            return None
        if vote.voter not in self._view.others or not (vote.node in self._hosts.watches or vote.node in self._view.others):
            return None
        self._votes.setdefault(vote.node, {})[vote.voter] = (vote, now)
        incident = self._incidents.get(vote.node)
        if incident is None or incident.watch is not self._hosts.watches.get(vote.node):
            return []
        incident.handled |= vote.handled
        return [self._send([vote.voter], self._ballot(incident))] if incident.handled and not vote.handled else []

    def forget(self, node: NodeName) -> None:
        """Discard the votes on a member that is back."""
        self._votes.pop(node, None)

    def marked(self, now: float, *, complete: bool, deferred: bool = False) -> None:
        """Handle the result of a Mark. An incomplete one is retried with backoff while the majority holds."""
        incident, self._marking = self._marking, None
        assert incident is not None
        incident.mark_at = now + (0 if complete else TURN_S * incident.failures)
        incident.failures += not complete
        incident.deferred = complete and deferred
        incident.handled |= complete and not deferred

    def tick(self, now: float) -> list[Effect]:
        """Do what is due."""
        watches = self._watches(now)
        for node in [node for node, one in self._incidents.items() if watches.get(node) is not one.watch]:
            del self._incidents[node]
            self.forget(node)
        due: list[Effect] = []
        for node, watch in watches.items():
            if watch.lost:
                incident = self._incidents.setdefault(node, _Incident(watch))
                marks = self._mark(node, incident, now)
                due += [*self._vote(incident, now), *marks]
        return due

    def wake_at(self) -> float | None:
        """Return when tick() is due next."""
        times = (one.mark_at for one in self._incidents.values() if one.mark_at is not None and self._marking is None)
        return min(times, default=None)

    def unreachable(self, now: float) -> frozenset[str]:
        """Return the suspected and lost nodes whose host is not known to be alive."""
        return frozenset(node for node, one in self._watches(now).items() if one.state is not HostState.ALIVE)

    def majority(self, node: NodeName, now: float) -> int:
        """Return how many speakers find the node's host dead, or 0 if that does not allow marking its Pods now."""
        incident, votes = self._incidents.get(node), self._votes.get(node, {})
        if incident is None or (watch := incident.watch) is not self._hosts.watches.get(node):
            return 0
        if watch.own is not HostState.SILENT or now - watch.probed_at > FRESH_S:
            return 0
        if not incident.speakers and (listed := self._speaker_nodes()) is not None:
            incident.speakers = len({*listed, *self._view.names, *self._watches(now)})
        if not 0 < incident.speakers < 2 * (len(votes) + 1) or len(self.unreachable(now)) > DEAD_NODES_MAX:
            return 0
        since = now - self._hosts.fresh_s
        found = [vote.host for vote, at in votes.values() if at >= since and vote.voter in self._view.others]
        silent = 1 + found.count(HostState.SILENT)
        return silent if 2 * silent > max(incident.speakers, len(self._view.names)) and HostState.ALIVE not in found else 0

    def coordinates(self) -> bool:
        """Return whether this speaker is one of those that mark Pods."""
        return self._me in self._coordinators()

    def _watches(self, now: float) -> dict[NodeName, Watch]:
        return {node: one for node, one in self._hosts.watches.items() if now < one.lost_at + LINGER_S}

    def _coordinators(self) -> list[NodeName]:
        if self._first[0] is not self._view.names:
            self._first = self._view.names, heapq.nsmallest(CHECKERS, self._view.names)
        return self._first[1]

    def _ballot(self, incident: _Incident) -> Vote:
        state = incident.watch.state
        host = state if state in {HostState.ALIVE, HostState.SILENT} else None
        marking = incident is self._marking or (incident.deferred and host is HostState.SILENT)
        return Vote(self._me, NodeName(incident.watch.member.name), host or HostState.UNKNOWN, incident.handled, marking)

    def _send(self, nodes: Iterable[NodeName], vote: Vote) -> Send:
        members = (self._view.others[name] for name in nodes if name != self._me)
        return Send(tuple(Endpoint(one.address, one.port) for one in members), msgspec.json.encode(vote))

    def _vote(self, incident: _Incident, now: float) -> list[Effect]:
        """Vote after each own probe. What a speaker was only told is sent if it is, or was, a reason to mark."""
        watch, vote, before = incident.watch, self._ballot(incident), incident.voted
        if now - watch.checked_at > self._hosts.fresh_s or (incident.handled and not self.coordinates()):
            return []
        probed = watch.probed_at > incident.voted_at and now - watch.probed_at <= FRESH_S
        told_again = watch.checked_at >= incident.voted_at + max(TURN_S / 2, self._hosts.repeat_s)
        silent = vote.host is HostState.SILENT
        changed = silent if before is None else vote != before
        if not (changed or (not incident.handled and (probed or (silent and told_again)))):
            return []
        incident.voted, incident.voted_at = vote, now
        return [self._send(self._coordinators(), vote)]

    def _mark(self, node: NodeName, incident: _Incident, now: float) -> list[Effect]:
        coordinators = self._coordinators()
        theirs = (one for name in coordinators if (one := self._votes.get(node, {}).get(name)) is not None)
        others_at_work = any((vote.marking or vote.handled) and now - at <= FRESH_S for vote, at in theirs)
        may_be_paused = incident.watch.probed_at - self._hosts.silent_since.get(node, now) <= promises.PAUSE_S
        waits = others_at_work or (may_be_paused and (incident.deferred or self._patient()))
        votes = 0 if incident.handled or waits or self._me not in coordinators else self.majority(node, now)
        if not votes:
            incident.mark_at = None
            return []
        if incident.mark_at is None:
            incident.mark_at = now + (0 if incident.deferred else TURN_S * coordinators.index(self._me))
        if now < incident.mark_at or self._marking is not None:
            return []
        self._marking = incident
        return [Mark(node, votes, incident.speakers, incident.failures + 1, incident.written, may_be_paused)]
