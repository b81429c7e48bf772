"""Decides whether another node has stopped answering ARP or NDP through a fault of its own.

path.py probes the node in rounds: probe() returns the requests, and settle() gets the replies.

Silence alone proves nothing, because the fault may be in this node or in the switch. So a silent
round counts against the node only if there is a "witness": a third node that answered in the same
round. After enough such rounds, path.py reports the node as Unreachable.

    in a round                     consequence
    the node answers               all counts start again
    it is silent the first time    from the next round on, witnesses are asked too
    only a witness answers         a witnessed round, which counts against the node
    nobody answers                 an unwitnessed round; the witnessed count starts again, unless the link is lossy

A subnet with only two nodes has no witness, and a rule of its own: see the last method.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from config.model import IPAddress, NodeName
from speaker.health.forwarding_check.probes import Replies, Resolve
from speaker.health.forwarding_check.targets import ProbeGroup

SILENT_ROUNDS: Final = 3
"""How many witnessed rounds of silence make a node Unreachable, if it was known to work."""
SILENT_ROUNDS_LOSSY: Final = 5
"""The same limit while packets to other nodes get lost; see reply_loss.py."""
SILENT_ROUNDS_UNPROVEN: Final = 15
"""The same limit for a node that has not answered yet, or not since all nodes were silent.

It is higher because the ports of a rebooted switch return one by one.
"""
_REQUESTS_PER_ROUND: Final = 5
"""Few, as switches limit ARP. Each witness gets one and the silent node the rest, so that loss does not look like silence."""


class _State(Enum):
    """What the requests show of a node. An answer leads from any state to WORKING."""

    UNPROVEN = auto()
    """It has not answered yet. A missed request leads to SILENT_UNPROVEN."""
    WORKING = auto()
    """A missed request leads to SILENT."""
    SILENT = auto()
    """The lower limit, SILENT_ROUNDS, applies. A long silence of all nodes leads to SILENT_UNPROVEN."""
    SILENT_UNPROVEN = auto()


class Reachability:
    """Counts the probe rounds in which another node answers no ARP or NDP request, to decide whether it is Unreachable."""

    def __init__(self, node: NodeName) -> None:
        self._node = node
        self._state = _State.UNPROVEN
        self.answered = False
        """Whether the node answered in the last round. After a round without a probe, this and `silent` can both be false."""
        self._is_lossy = False
        self._witnessed_rounds = 0
        self._unwitnessed_rounds = 0
        self._probed_ips: list[IPAddress] = []
        """The targets of the current round: first the node, then any witnesses."""

    @property
    def silent(self) -> bool:
        """Whether the node has missed a request, and has not answered since."""
        return self._state in {_State.SILENT, _State.SILENT_UNPROVEN}

    @property
    def rounds_left(self) -> int:
        """How many more rounds the node may stay silent, while a third node answers, before it counts as Unreachable."""
        if self._state in {_State.UNPROVEN, _State.SILENT_UNPROVEN}:
            limit = SILENT_ROUNDS_UNPROVEN
        elif self._is_lossy:
            limit = SILENT_ROUNDS_LOSSY
        else:
            limit = SILENT_ROUNDS
        return limit - self._witnessed_rounds

    @property
    def has_witness(self) -> bool:
        """Whether it is still worth probing a silent node in every round.

        It is not after many rounds in which no third node answered either: the switch is down or isolates its ports.
        """
        return self._unwitnessed_rounds < SILENT_ROUNDS_UNPROVEN

    def probe(self, group: ProbeGroup, mac: bytes | None) -> list[Resolve]:
        """Return the ARP or NDP requests of the next round.

        `group` has the other nodes of the subnet. While the node answers, it is asked by unicast
        to `mac`, if that is known.
        """
        node_ip = group.peers[self._node]
        if not self.silent:
            self._probed_ips = [node_ip]
            return [Resolve(group, node_ip, mac)]

        witness_ips = [group.peers[witness] for witness in self._choose_witnesses(group)]
        self._probed_ips = [node_ip, *witness_ips]
        repeats = [node_ip] * (_REQUESTS_PER_ROUND - len(self._probed_ips))
        targets = self._probed_ips + repeats
        return [Resolve(group, target) for target in targets]

    def _choose_witnesses(self, group: ProbeGroup) -> list[NodeName]:
        """Return up to two third nodes, healthy if possible, whose replies would show that this node's own link works."""
        healthy = group.controls(self._node)  # As in "control group": nodes to compare it with.
        if healthy:
            return healthy
        faulty = sorted(group.faulty - {self._node})
        return faulty[:2]

    def settle(self, group: ProbeGroup, replies: Replies, *, forwards: bool, is_lossy: bool = False) -> None:
        """Update the count of rounds in which the node was silent, from the last round's ARP or NDP replies.

        `forwards` says that the node has forwarded a test connection, which counts as an answer.
        `is_lossy` says that packets to other nodes get lost.
        """
        self._is_lossy = is_lossy
        probed_ips = self._probed_ips
        self._probed_ips = []
        was_probed = bool(probed_ips)
        node_replied = was_probed and probed_ips[0] in replies.macs
        witness_ips = probed_ips[1:]
        self.answered = forwards or node_replied

        if self.answered:
            self._state = _State.WORKING
            self._witnessed_rounds = 0
            self._unwitnessed_rounds = 0
            return
        if not was_probed:
            return
        if not self.silent:  # This round does not count, because no witness was asked yet.
            self._state = _State.SILENT if self._state is _State.WORKING else _State.SILENT_UNPROVEN
            return

        has_third_node = len(group.peers) > 1
        if has_third_node:
            witness_replied = any(ip in replies.macs for ip in witness_ips)
            self._count_silent_round(witness_replied=witness_replied)
        else:
            self._count_silent_round_of_only_peer(receives_frames=group.link.name in replies.receiving)

    def skip_round(self) -> None:
        """Forget the requests of the last round."""
        self._probed_ips = []

    def _count_silent_round(self, *, witness_replied: bool) -> None:
        if witness_replied:
            self._witnessed_rounds += 1
            self._unwitnessed_rounds = 0
            return
        self._unwitnessed_rounds += 1
        if self._unwitnessed_rounds > SILENT_ROUNDS:
            self._state = _State.SILENT_UNPROVEN  # All nodes are silent, so the switch may be rebooting.
            self._witnessed_rounds = 0
        elif not self._is_lossy:  # Otherwise the witness's reply may only have been lost.
            self._witnessed_rounds = 0

    def _count_silent_round_of_only_peer(self, *, receives_frames: bool) -> None:
        """Count an unanswered round in a subnet with only two nodes.

        Without a third node, any frame from another host is the witness: this node's link works.
        That is weaker evidence, so it counts only against a node that was known to work.
        """
        if self._state is _State.SILENT_UNPROVEN:
            self._unwitnessed_rounds += 1
            return
        self._unwitnessed_rounds = 0
        if receives_frames:
            self._witnessed_rounds += 1
