"""Watches the nodes' switch ports for frames that carry another host's address."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from lab.observation.port_security import Offence, Port
from tests.support.simulated_cluster import plan
from tests.support.simulated_cluster.cluster import Cluster
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import Network
from tests.support.simulated_cluster.switch import Host

_POOLS: Final = [
    ip_network(block)
    for mode in ("layer2", "layer2-second")
    for renumbered in (False, True)
    for block in plan.pool_ranges(mode, renumbered=renumbered)
]


class ForeignFrame(NamedTuple):
    at: float
    node: str
    offence: Offence
    cause: str


class ForeignFrames:
    """`sent` has the speakers' own frames that offend, and the packets of other hosts that a node has passed on for them."""

    def __init__(self, cluster: Cluster) -> None:
        self.sent: list[ForeignFrame] = []
        self._world = cluster.world
        self._ports = {(node, network): _port(node, network) for node in cluster.nodes.values() for network in node.networks}
        cluster.switch.filters.insert(0, self._inspect)
        cluster.packet_path.on_passed_on.append(self._passed_on)

    def _inspect(self, sender: Host, network: Network, frame: bytes) -> bool:
        port = self._ports.get((sender, network))
        offence = None if port is None else port.offence(frame)
        if offence is not None:
            self.sent.append(ForeignFrame(self._world.now, sender.name, offence, "a speaker's frame"))
        return False  # The switch drops nothing.

    def _passed_on(self, node: Node, cause: str) -> None:
        self.sent.append(ForeignFrame(self._world.now, node.name, Offence.SOURCE_IP, cause))


def _port(node: Node, network: Network) -> Port:
    link_local = ip_address(f"fe80::{network.number}:{node.number}")
    return Port(node.macs[network], {network.address(node.name, 4), network.address(node.name, 6), link_local}, _POOLS)
