"""A ring of real memberlist cores with the speaker's host watch and fast failover's vote on top."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from memberlist import profiles
from memberlist.effects import Joined, MemberEvent, MessageReceived, Refuted, SendMessage
from speaker.decide.peer_table import PeerTable
from speaker.fast_failover.quorum import Mark, Quorum
from speaker.gossip import member_events
from speaker.gossip.hosts.host_probe import ROUND_S, ROUNDS
from speaker.gossip.hosts.host_watch import FRESH_S, TURN_S, HostWatch, ProbeHost, SendToMembers
from speaker.gossip.messages import Findings, HostState, Vote
from speaker.gossip_decoder import decode
from tests.support.memberlist.network import Power
from tests.support.memberlist.ring import Node, Ring


class Voters(Ring):
    """All members vote, except the `old` ones. Cut links to a `firewalled` node affect only the memberlist port.

    Marking takes `marking_s`. With `udp`, every node also has a Pod behind a UDP port.
    """

    def __init__(self, size: int, *, seed: int = 0, old: Collection[str] = (), profile: str = "subsecond", **settings) -> None:
        super().__init__(
            size, seed=seed, checked=False, recorded=False, configure=lambda *at: profiles.configured(profile, *at, **settings)
        )
        self.marks: list[tuple[str, str]] = []
        self.udp_marks: list[tuple[str, str]] = []
        self.probers: set[str] = set()
        self.firewalled: set[str] = set()
        self.marking_s, self.udp = 0.05, False
        self.hosts = {name: HostWatch(PeerTable(name)) for name in self.nodes if name not in old}
        self._quorums = {name: Quorum(hosts, lambda: self.nodes) for name, hosts in self.hosts.items()}
        self._timers: set[tuple[str, float]] = set()
        self._cut_at: dict[tuple[str, str], float] = {}
        self._form()

    def _form(self) -> None:
        self.join_all()

    def marked(self) -> list[str]:
        return sorted(victim for _, victim in self.marks)

    def _note(self, node: Node, event: MemberEvent) -> None:
        super()._note(node, event)
        if (hosts := self.hosts.get(node.name)) is not None:
            member_events.record(event, hosts.peers, self.now)
            hosts.handle(event, self.now)
            quorum = self._quorums[node.name]
            if isinstance(event, Joined | Refuted):
                quorum.forget(event.member.name)
            message = decode(event.payload) if isinstance(event, MessageReceived) else None
            if isinstance(message, Findings):
                hosts.receive(message, self.now)
            due = quorum.receive(message, self.now) if isinstance(message, Vote) else None
            self.clock.after(0, self._execute, node, due or ())

    def _execute(self, node: Node, effects: Iterable[SendToMembers] = ()) -> None:
        if node.power is not Power.ON:
            return
        hosts, quorum = self.hosts[node.name], self._quorums[node.name]
        for effect in (*effects, *hosts.tick(self.now), *quorum.tick(self.now)):
            match effect:
                case SendToMembers(to=members, payload=payload):
                    for to in members:
                        self.give(node, SendMessage(to, payload))
                case ProbeHost():
                    self._probe(node, effect)
                case Mark():
                    self._mark(node, effect)
        for at in (hosts.wake_at(), quorum.wake_at()):
            if at is not None and (node.name, at) not in self._timers:
                self._timers.add((node.name, at))
                self.clock.at(at, self._execute, node)

    def _probe(self, node: Node, probe: ProbeHost) -> None:
        self.probers.add(node.name)
        self.clock.after(ROUNDS * ROUND_S, self._probed, node, probe)

    def _mark(self, node: Node, mark: Mark) -> None:
        def done() -> None:
            self._quorums[node.name].marked(self.now, complete=True, deferred=self.udp and mark.may_be_paused)
            self._execute(node)

        self._check_majority(node.name, mark.node)
        if not mark.written:
            self.marks.append((node.name, mark.node))
            mark.written.add("a Pod")
        if self.udp and not mark.may_be_paused:
            self.udp_marks.append((node.name, mark.node))
        self.clock.after(self.marking_s, done)

    def _reaches(self, node: Node, name: str) -> bool:
        if {node.name, name} & self.firewalled:
            return True
        if self.network.passes(node, self[name]) and not self.network.between(self[name], node).cut:
            return True
        self._cut_at[node.name, name] = self.now
        return False

    def _probed(self, node: Node, probe: ProbeHost) -> None:
        controls = [self._reaches(node, one.name) for one in probe.controls]
        silence = HostState.SILENT if any(controls[:1]) else HostState.UNCONFIRMED if all(controls[-1:]) else HostState.UNKNOWN
        host = HostState.ALIVE if self._reaches(node, probe.target.name) else silence
        self.hosts[node.name].probed(probe, host, self.now, extra_s=ROUNDS * ROUND_S)
        self._execute(node)

    def _check_majority(self, marker: str, victim: str) -> None:
        """The safety property, judged by the state of the network and not by the votes."""
        cut_off = {name for (name, to), at in self._cut_at.items() if to == victim and self.now - at <= FRESH_S + TURN_S / 2}
        cut_off |= {name for name, node in self.nodes.items() if name != victim and not self._reaches(node, victim)}
        assert marker in cut_off
        assert 2 * len(cut_off) > len(self.nodes), f"{marker} marked {victim}, which only {cut_off} could not reach"
