"""Schedules the rounds of test SYNs through other nodes, with one state machine (path.py) for each node and network.

Every other round is "regular": it probes each path that this speaker judges. The rounds between probe only urgent paths.
What a round has sent sets its pace, which says when checks.py begins the next:

    pace      the round has sent          it ends
    URGENT    probes of an urgent path    after ROUND_S, because verdicts are counted in rounds
    ROUTINE   only regular probes         when all are answered, or after ROUND_S
    RESTING   nothing                     PERIOD_S after the last probes, or when another speaker reports a suspicion
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from enum import Enum, auto
from typing import Final

from config.model import IPAddress, NodeName
from speaker.decide.health import Check, NodeHealth
from speaker.decide.world import World
from speaker.health.forwarding_check.path import ForwardingCheck, ForwardingCheckState
from speaker.health.forwarding_check.probes import Effect, Replies
from speaker.health.forwarding_check.reply_loss import ReplyLoss
from speaker.health.forwarding_check.targets import ProbeGroup, serves
from speaker.health.forwarding_check.traces import TraceSender
from speaker.health.reports.messages import ProbeFailed, ProbePassed, ProbeRequest

ROUND_S: Final = 1.0
PERIOD_S: Final = 4.0


class ProbePace(Enum):
    """How soon the next round of probes begins. The module's docstring has the times."""

    URGENT = auto()
    ROUTINE = auto()
    RESTING = auto()


class ForwardingChecker:
    """Schedules and evaluates this node's forwarding checks of other nodes."""

    def __init__(self) -> None:
        self._paths: dict[tuple[str, NodeName], ForwardingCheck] = {}
        self._macs: dict[IPAddress, bytes] = {}
        self._groups: Mapping[str, ProbeGroup] = {}
        self._traces = TraceSender()
        self._loss = ReplyLoss()
        self._is_regular_round = False
        self.pace = ProbePace.RESTING

    def observed(self) -> Iterator[tuple[str, NodeName, ForwardingCheck]]:
        """Yield the network, node and probe state of each node that this speaker is responsible for probing."""
        return ((scope, node, path) for (scope, node), path in self._paths.items() if path.is_observer)

    def traced(self) -> list[ProbeGroup]:
        """Return the groups of nodes from which to expect traces: test packets that show whether traffic reaches nftables."""
        return [group for group in self._groups.values() if self._traces.is_traced(group)]

    def round(
        self, world: World, groups: Mapping[str, ProbeGroup], replies: Replies, node_of: Mapping[bytes, NodeName]
    ) -> list[Effect]:
        """Evaluate the last round and begin the next. `node_of` has the node of each MAC address that speakers publish."""
        has_new_mac = not replies.macs.keys() <= self._macs.keys()
        self._is_regular_round = has_new_mac or not self._is_regular_round  # Probe a new node at once.
        self._macs |= replies.macs
        self._loss.settle(replies)
        if groups is not self._groups:
            self._forget_outdated_macs(groups.values())
            self._groups = groups
        # If this node does not forward, the next may be the only one that does, and cannot be its own control.
        own_health = world.cluster.health.get(world.me, NodeHealth())
        is_broken = any(fault.check is Check.NOT_FORWARDING for fault in own_health.faults)
        observed = [(scope, node) for scope, group in groups.items() for node in group.successors(both=is_broken)]
        for scope, node in observed:
            if (scope, node) not in self._paths:
                self._paths[scope, node] = ForwardingCheck(node)
        effects: list[Effect] = []
        self.pace = ProbePace.ROUTINE if self._is_regular_round else ProbePace.RESTING
        for (scope, node), path in list(self._paths.items()):
            group = groups.get(scope)
            path.is_observer = (scope, node) in observed or path.state is ForwardingCheckState.FAILING
            is_needed = path.is_observer or path.is_helping
            if group is not None and node in group.peers and is_needed:
                is_lossy = self._loss.affects_others(group, node)
                effects += path.settle(group, world, replies, node_of, is_lossy=is_lossy)
                is_awaited = node in group.starting and not path.passes
                is_regular_turn = path.is_observer and self._is_regular_round
                if is_awaited or path.is_urgent or is_regular_turn:
                    effects += path.probe(group, world, self._macs)
                if is_awaited or path.is_urgent:  # probe() may have changed that.
                    self.pace = ProbePace.URGENT
                continue
            # Keep a failing path while its node has no speaker: the next one must be told the verdict again.
            lacks_speaker = group is not None and node not in group.peers and node in world.cluster.nodes
            if lacks_speaker and path.state is ForwardingCheckState.FAILING:
                path.skip_round()
            else:
                del self._paths[scope, node]
        if self._is_regular_round:
            effects += self._traces.traces(world, groups.values(), self._macs)
        self._loss.sent(effects)
        return effects

    def _forget_outdated_macs(self, groups: Collection[ProbeGroup]) -> None:
        """Drop the cached MAC addresses of nodes that have left, or that publish another one.

        A node that returns may have another NIC.
        """
        peer_ips = {ip for group in groups for ip in group.peers.values()}
        published = {ip: mac for group in groups for ip, mac in group.macs.items()}
        of_peers = {ip: mac for ip, mac in self._macs.items() if ip in peer_ips}
        self._macs = {ip: mac for ip, mac in of_peers.items() if published.get(ip, mac) == mac}

    def receive(self, sender: NodeName, message: ProbeRequest | ProbePassed) -> None:
        """Handle another speaker's request to probe a suspect node too, or its report that such a probe has passed."""
        key = (message.fault.network, message.node)
        group = self._groups.get(message.fault.network)
        if isinstance(message, ProbePassed):
            if key in self._paths:
                self._paths[key].vouched(message.fault.check)
        elif group is not None and message.node in group.peers:
            path = self._paths.setdefault(key, ForwardingCheck(message.node))
            path.requested(sender, message, group)

    def accepts(self, sender: NodeName, message: ProbeFailed, world: World) -> bool:
        """Return whether to accept another node's report that probes through this node fail.

        If the sender had no third node as a control, this node sends the same probe through the sender.
        """
        if message.service is None:
            return message.confirmed
        service = world.services.get(message.service)
        if service is None or not serves(world.me, service):  # The sender's view of the endpoints is stale.
            return False
        if message.confirmed:
            return True
        if not serves(sender, service):
            return False
        path = self._paths.setdefault((message.fault.network, sender), ForwardingCheck(sender))
        return path.cross_check(message)
