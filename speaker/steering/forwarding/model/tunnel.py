"""The tunnel as the rest of connection forwarding sees it: its ends, and which other nodes it reaches."""

from __future__ import annotations

from collections.abc import Container
from hashlib import sha256
from typing import Final

import msgspec

from config.model import InterfaceName, NodeName
from speaker.decide.steering_facts import SteeringFacts
from speaker.decide.world import NO_NODES, Cluster, Node

DEVICE: Final = InterfaceName("metallb-py0")
PORT: Final = 17478


def mac_of(node: Node) -> bytes:
    """Return the MAC address of a node's end. It is no secret: each Pod's token has its Node's name and UID."""
    return b"\x02" + sha256(f"{node.name} {node.uid}".encode()).digest()[:5]


class TunnelEnd(msgspec.Struct, frozen=True):
    """This node's end, as the forwarding rules name it. The index changes if the device is created again."""

    index: int = 0
    mac: bytes = bytes(6)
    name: InterfaceName = DEVICE


class TunnelState(msgspec.Struct, frozen=True):
    """What is known of the tunnel. The test of a node is still pending if it is in neither `open_to` nor `closed_to`."""

    end: TunnelEnd = TunnelEnd()
    open_to: frozenset[NodeName] = NO_NODES
    closed_to: frozenset[NodeName] = NO_NODES
    problem: str = ""
    """Why the tunnel is not set up as it should be, or reaches no node."""
    steering_facts: SteeringFacts = SteeringFacts()
    """What the other speakers are told."""

    @property
    def is_off(self) -> bool:
        """Whether nothing can be forwarded. A failed update of a tunnel that works does not count, because it is retried."""
        return bool(self.problem) and not self.open_to

    def reaches(self, node: NodeName, members: Container[NodeName]) -> bool:
        """Return whether packets may be forwarded to a node.

        An untested node without a speaker may only be paused. It has no share, so trusting it risks no new connection.
        """
        return node in self.open_to or (node not in self.closed_to and node not in members)

    def awaited(self, me: NodeName, cluster: Cluster) -> list[NodeName]:
        """Return the nodes that should answer a test, and have yet to."""
        untested = cluster.health.keys() - self.open_to - self.closed_to - {me}
        return sorted(node for node in untested if has_tunnel(node, cluster))


def has_tunnel(node: NodeName, cluster: Cluster) -> bool:
    """Return whether a node's speaker says that it has set up its end."""
    health = cluster.health.get(node)
    return health is not None and health.steering_facts is not None and health.steering_facts.has_tunnel
