"""Source guard and ARP inspection on the nodes' switch ports. Every story runs behind them, and fails if they object."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple

from config.model import AddressRange
from config.values import parse_range
from lab.observation.port_security import Offence, Port
from metallb_py.kube.resources import IP_ADDRESS_POOLS
from tests.support.simulated_cluster.cluster import Cluster
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import Network
from tests.support.simulated_cluster.pods import SYSTEM
from tests.support.simulated_cluster.switch import Host


class ForeignFrame(NamedTuple):
    at: float
    node: str
    offence: Offence
    cause: str


class ForeignFrames:
    """`sent` has the speakers' frames that were dropped, and the packets of other hosts that a node has passed on."""

    def __init__(self, cluster: Cluster) -> None:
        self.sent: list[ForeignFrame] = []
        self._world = cluster.world
        self._api = cluster.api
        self._pools: set[AddressRange] = set()
        """The ranges of all pools so far. An administrator removes one from the switch only after its last use."""
        self._ports = {
            (node, network): _port(node, network, self._pools) for node in cluster.nodes.values() for network in node.networks
        }
        cluster.switch.filters.insert(0, self._inspect)
        cluster.packet_path.on_passed_on.append(self._passed_on)

    def _inspect(self, sender: Host, network: Network, frame: bytes) -> bool:
        port = self._ports.get((sender, network))
        if port is None or port.offence(frame) is None:
            return False
        self._allow_new_pools()
        offence = port.offence(frame)
        if offence is not None:
            self.sent.append(ForeignFrame(self._world.now, sender.name, offence, "a speaker's frame"))
        return offence is not None

    def _allow_new_pools(self) -> None:
        for pool in self._api.documents(IP_ADDRESS_POOLS.path(namespace=SYSTEM)):
            for text in pool["spec"]["addresses"]:
                with suppress(ValueError):
                    self._pools.add(parse_range(text))

    def _passed_on(self, node: Node, cause: str) -> None:
        self.sent.append(ForeignFrame(self._world.now, node.name, Offence.SOURCE_IP, cause))


def _port(node: Node, network: Network, pools: set[AddressRange]) -> Port:
    link_local = ip_address(f"fe80::{network.number}:{node.number}")
    return Port(node.macs[network], {network.address(node.name, 4), network.address(node.name, 6), link_local}, pools)
