"""Decides by majority vote that a node's host is dead, and which speaker sets its Pods not ready. A pure state machine.

Every speaker that has lost a member sends what it knows about the host (gossip/hosts/) as a vote to the coordinators, which are
the first live members by name. A coordinator acts when more than half of all speakers find the host silent, itself included,
and none reaches it. The first coordinator acts at once. The others follow in turn, unless one is at work or has finished.
runner.py carries out the effects.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from config.model import NodeName
from memberlist.effects import Endpoint
from speaker.decide import time_limits
from speaker.decide.peer_table import Host
from speaker.gossip.hosts.host_watch import CHECKERS, FRESH_S, LINGER_S, TURN_S, HostWatch, SendToMembers, Watch
from speaker.gossip.messages import HostState, Vote

DEAD_NODES_MAX: Final = 3
"""The most dead nodes that fast failover acts on. More at once point to a network fault, which is left to Kubernetes."""


class Mark(msgspec.Struct, frozen=True):
    """Effect: set the node's Pods to not ready, then call marked().

    `written` collects their UIDs over all attempts of one incident.
    While the node `may_be_paused`, Pods that a false mark would harm are left for later (see lost_pods.Candidate).
    """

    node: NodeName
    votes: int
    speakers: int
    attempt: int
    written: set[str]
    may_be_paused: bool = False


type Effect = SendToMembers | Mark


class _Incident(msgspec.Struct):
    """The vote on one lost member, from its loss until it is back or no longer watched."""

    watch: Watch
    speakers: int = 0
    """The size of the cluster, counted once; 0 until it is known."""
    voted: Vote | None = None
    voted_at: float = -math.inf
    mark_at: float | None = None
    failures: int = 0
    deferred: bool = False
    """Whether the last attempt left Pods for later, because the node may only be paused."""
    handled: bool = False
    """Whether this or another speaker has finished marking."""
    written: set[str] = msgspec.field(default_factory=set)


class Quorum:
    """One speaker's part in the majority vote on dead hosts.

    Call tick() after every input, after every tick of `hosts`, and at wake_at().

    `speaker_nodes` returns the nodes with a speaker Pod according to the API server, or None while that is unknown. They all
    count towards the size of the cluster, so one side of a long partition never becomes a majority. `patient` returns whether
    no Pod at all may be marked while the node may only be paused.
    """

    def __init__(
        self, hosts: HostWatch, speaker_nodes: Callable[[], Iterable[str] | None], patient: Callable[[], bool] = lambda: False
    ) -> None:
        self._hosts = hosts
        self._peers = hosts.peers
        self._me = hosts.peers.me
        self._speaker_nodes = speaker_nodes
        self._patient = patient
        self._incidents: dict[NodeName, _Incident] = {}
        self._votes: dict[NodeName, dict[NodeName, tuple[Vote, float]]] = {}  # Lost node → voter → (vote, arrival time).
        self._marking: _Incident | None = None
        self._coordinator_names: list[NodeName] = []
        self._coordinators_chosen_from: frozenset[NodeName] = frozenset()

    def receive(self, vote: Vote, now: float) -> list[Effect] | None:
        """Record another speaker's vote, and return any reply; None if the vote does not count.

        A speaker that still votes on a finished incident is told that it is over.
        """
        from_member = vote.voter in self._peers.members
        about_known_node = vote.node in self._hosts.watches or vote.node in self._peers.members
        if not from_member or not about_known_node:
            return None
        votes = self._votes.setdefault(vote.node, {})
        votes[vote.voter] = (vote, now)
        incident = self._current_incident(vote.node)
        if incident is None:
            return []
        incident.handled |= vote.handled
        if incident.handled and not vote.handled:
            return [self._send([vote.voter], self._ballot(incident))]
        return []

    def forget(self, node: NodeName) -> None:
        """Discard the votes on a member that is back."""
        self._votes.pop(node, None)

    def marked(self, now: float, *, complete: bool, deferred: bool = False) -> None:
        """Record the result of an attempt to set a dead node's Pods not ready.

        An incomplete one is retried with backoff while the majority holds.
        """
        incident = self._marking
        self._marking = None
        assert incident is not None
        if complete:
            incident.mark_at = now
            incident.deferred = deferred
            incident.handled |= not deferred
        else:
            incident.mark_at = now + TURN_S * incident.failures
            incident.deferred = False
            incident.failures += 1

    def tick(self, now: float) -> list[Effect]:
        """Start and end the voting on unreachable nodes, and return the votes to send and whose Pods to set not ready."""
        watches = self._watches(now)
        ended = [node for node, incident in self._incidents.items() if watches.get(node) is not incident.watch]
        for node in ended:
            del self._incidents[node]
            self.forget(node)
        due: list[Effect] = []
        for node, watch in watches.items():
            if self._peers[node].is_gone:
                incident = self._incidents.setdefault(node, _Incident(watch))
                marks = self._mark(node, incident, now)  # Before the vote, which says whether this speaker is marking.
                due += self._vote(incident, now)
                due += marks
        return due

    def wake_at(self) -> float | None:
        """Return when tick() is due next."""
        if self._marking is not None:
            return None
        times = [incident.mark_at for incident in self._incidents.values() if incident.mark_at is not None]
        return min(times, default=None)

    def unreachable(self, now: float) -> frozenset[str]:
        """Return the suspected and lost nodes whose host is not known to be alive."""
        watches = self._watches(now)
        return frozenset(node for node in watches if self._peers[node].host is not Host.ANSWERS)

    def majority(self, node: NodeName, now: float) -> int:
        """Return how many speakers find the node's host dead, or 0 if that does not allow setting its Pods not ready now."""
        incident = self._current_incident(node)
        if incident is None:
            return 0

        # The others' votes are not enough: this speaker must have just found the host silent itself.
        watch = incident.watch
        own_probe_is_stale = now - watch.probed_at > FRESH_S
        if watch.own is not HostState.SILENT or own_probe_is_stale:
            return 0

        if not incident.speakers:
            incident.speakers = self._count_speakers(now)
        if not incident.speakers:
            return 0

        voters = 1 + len(self._votes.get(node, {}))
        too_few_voters = 2 * voters <= incident.speakers
        if too_few_voters or len(self.unreachable(now)) > DEAD_NODES_MAX:
            return 0

        # One speaker that reaches the host outweighs any majority.
        host_states = self._voted_states(node, now)
        if HostState.ALIVE in host_states:
            return 0

        silent_votes = 1 + host_states.count(HostState.SILENT)
        speakers = max(incident.speakers, len(self._peers.names))  # Members may have joined since they were counted.
        return silent_votes if 2 * silent_votes > speakers else 0

    def coordinates(self) -> bool:
        """Return whether this speaker is among the first few by name, which collect votes and set Pods not ready."""
        return self._me in self._coordinators()

    def _current_incident(self, node: NodeName) -> _Incident | None:
        """Return the state of the vote on an unreachable node; None without one, or if probing of its host has since ended."""
        incident = self._incidents.get(node)
        if incident is None or incident.watch is not self._hosts.watches.get(node):
            return None
        return incident

    def _count_speakers(self, now: float) -> int:
        """Return the size of the cluster, including its lost members; 0 while the speaker Pods are unknown."""
        nodes_with_pod = self._speaker_nodes()
        if nodes_with_pod is None:
            return 0
        return len({*nodes_with_pod, *self._peers.names, *self._watches(now)})

    def _voted_states(self, node: NodeName, now: float) -> list[HostState]:
        """Return what the fresh votes of the other members say about a host."""
        fresh_since = now - self._hosts.fresh_s
        votes = self._votes.get(node, {})
        fresh_votes = [vote for vote, received_at in votes.values() if received_at >= fresh_since]
        return [vote.host for vote in fresh_votes if vote.voter in self._peers.members]

    def _watches(self, now: float) -> dict[NodeName, Watch]:
        """Return the probe state of each missing node's host, except those lost so long ago that Kubernetes has noticed."""
        return {node: watch for node, watch in self._hosts.watches.items() if now < self._peers[node].gone_at + LINGER_S}

    def _coordinators(self) -> list[NodeName]:
        names = self._peers.names
        if self._coordinators_chosen_from is not names:
            self._coordinator_names = heapq.nsmallest(CHECKERS, names)
            self._coordinators_chosen_from = names
        return self._coordinator_names

    def _ballot(self, incident: _Incident) -> Vote:
        node = NodeName(incident.watch.member.name)
        host = incident.watch.state
        if host is not HostState.ALIVE and host is not HostState.SILENT:
            host = HostState.UNKNOWN  # An abstention.
        will_mark_rest = incident.deferred and host is HostState.SILENT
        marking = incident is self._marking or will_mark_rest
        return Vote(self._me, node, host, incident.handled, marking)

    def _send(self, nodes: Iterable[NodeName], vote: Vote) -> SendToMembers:
        members = [self._peers.members[name] for name in nodes if name != self._me]
        recipients = tuple(Endpoint(member.address, member.port) for member in members)
        return SendToMembers(recipients, msgspec.json.encode(vote))

    def _vote(self, incident: _Incident, now: float) -> list[Effect]:
        vote = self._ballot(incident)
        if not self._is_due(vote, incident, now):
            return []
        incident.voted = vote
        incident.voted_at = now
        return [self._send(self._coordinators(), vote)]

    def _is_due(self, vote: Vote, incident: _Incident, now: float) -> bool:
        """Return whether to send this vote on a missing host now.

        A speaker votes after each probe of its own. On another speaker's probe result, it votes if that finds the host
        silent, or changes a vote that it has already sent.
        """
        watch = incident.watch
        finding_is_stale = now - watch.checked_at > self._hosts.fresh_s
        if finding_is_stale:
            return False
        silent = vote.host is HostState.SILENT
        is_news = silent if incident.voted is None else vote != incident.voted
        if incident.handled:
            return is_news and self.coordinates()
        probed_again = watch.probed_at > incident.voted_at and now - watch.probed_at <= FRESH_S
        told_again = watch.checked_at >= incident.voted_at + max(TURN_S / 2, self._hosts.repeat_s)
        return is_news or probed_again or (silent and told_again)

    def _others_at_work(self, node: NodeName, now: float) -> bool:
        """Return whether another speaker has just said that it is setting the node's Pods not ready, or has finished."""
        votes = self._votes.get(node, {})
        coordinator_votes = [votes[name] for name in self._coordinators() if name in votes]
        fresh_votes = [vote for vote, received_at in coordinator_votes if now - received_at <= FRESH_S]
        return any(vote.marking or vote.handled for vote in fresh_votes)

    def _mark(self, node: NodeName, incident: _Incident, now: float) -> list[Effect]:
        """Start setting the node's Pods not ready, if a majority finds it dead and it is this speaker's turn."""
        silent_for_s = incident.watch.probed_at - self._peers[node].silent_at
        may_be_paused = silent_for_s <= time_limits.PAUSE_S
        waits_out_pause = may_be_paused and (incident.deferred or self._patient())
        left_to_others = not self.coordinates() or self._others_at_work(node, now)
        holds_back = incident.handled or waits_out_pause or left_to_others
        votes = 0 if holds_back else self.majority(node, now)
        if not votes:
            incident.mark_at = None
            return []
        if incident.mark_at is None:
            # A speaker that has deferred Pods has already waited for its turn.
            turns = 0 if incident.deferred else self._coordinators().index(self._me)
            incident.mark_at = now + TURN_S * turns
        if now < incident.mark_at or self._marking is not None:
            return []
        self._marking = incident
        attempt = incident.failures + 1
        return [Mark(node, votes, incident.speakers, attempt, incident.written, may_be_paused)]
