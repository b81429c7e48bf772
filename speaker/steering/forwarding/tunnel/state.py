"""The tunnel as the rest of connection forwarding sees it: its ends, and which other nodes it reaches."""

from __future__ import annotations

from hashlib import sha256
from ipaddress import ip_network
from typing import Final

import msgspec

from config.model import InterfaceName, IPAddress, NodeName
from speaker.decide.steering_facts import SteeringFacts
from speaker.decide.world import NO_NODES, Cluster, Node

DEVICE: Final = InterfaceName("metallb-py0")
PORT: Final = 17478
GATEWAYS: Final = {4: ip_network("240.0.0.0/4"), 6: ip_network("fe80::/64")}
"""The networks of the made-up addresses by which the rules name the other nodes. They are in no packet."""


def mac_of(node: Node) -> bytes:
    """Return the MAC address of a node's end. It is no secret: each Pod's token has its Node's name and UID."""
    return b"\x02" + sha256(f"{node.name} {node.uid}".encode()).digest()[:5]


def sender_of(mac: bytes) -> bytes:
    """Return the source address of the frames that the end with this MAC address sends."""
    return b"\x0a" + mac[1:]


def id_of(mac: bytes) -> int:
    """Return the number, never 0, by which the rules know the end with this MAC address."""
    return int.from_bytes(mac) % (GATEWAYS[4].num_addresses - 2) + 1


def gateway_of(mac: bytes, version: int) -> IPAddress:
    """Return the made-up neighbor to which the rules send the packets for the end with this MAC address."""
    return GATEWAYS[version][id_of(mac)]


class TunnelState(msgspec.Struct, frozen=True):
    """What is known of the tunnel. The test of a node is still pending if it is in neither `open_to` nor `closed_to`."""

    open_to: frozenset[NodeName] = NO_NODES
    closed_to: frozenset[NodeName] = NO_NODES
    missing: frozenset[NodeName] = NO_NODES
    """Those of `open_to` that have missed their last tests."""
    problem: str = ""
    """Why the tunnel is not set up as it should be, or reaches no node."""
    steering_facts: SteeringFacts = SteeringFacts()
    """What the other speakers are told."""

    @property
    def is_off(self) -> bool:
        """Whether nothing can be forwarded. A failed update of a tunnel that works does not count, because it is retried."""
        return bool(self.problem) and not self.open_to

    def awaited(self, me: NodeName, cluster: Cluster) -> list[NodeName]:
        """Return the nodes that should answer a test, and have yet to."""
        untested = cluster.health.keys() - self.open_to - self.closed_to - {me}
        return sorted(node for node in untested if has_tunnel(node, cluster))


def has_tunnel(node: NodeName, cluster: Cluster) -> bool:
    """Return whether a node's speaker says that it has set up its end."""
    health = cluster.health.get(node)
    return health is not None and health.steering_facts is not None and health.steering_facts.has_tunnel
