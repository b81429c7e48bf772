"""Describes a lab's hosts, their addresses and their namespace names, as frozen values.

All hosts are on one switch: the control plane `cp`, nodes `n1` to `nN`, `client` outside the cluster, and the routers `r1` and
`r2`, which are the client's default gateways.

Addresses: the control plane is the network's .2, the client .3, the routers .4 and .5, nodes start at .11. In a /24, .20 and
above are left for address pools, such as the tutorial's; so a /24 holds nine nodes. A bigger network keeps its first 256
addresses free of nodes: node i is at offset 256 + 10 + i.

The lab is dual-stack with IPv4 as the primary family. IPv6 addresses end in the same digits: 192.168.20.11 is also
2001:db8:20::11.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from pathlib import Path
from typing import Final

CONTROL_PLANE: Final = "cp"
CLIENT: Final = "client"
SWITCH: Final = "sw"
ROUTERS: Final = ("r1", "r2")

DEFAULT_NETWORK: Final = IPv4Network("192.168.20.0/24")
"""The network of the tutorial, whose pool is 192.168.20.20-192.168.20.39."""

DEFAULT_BIG_NETWORK: Final = IPv4Network("192.168.20.0/22")
"""The default when DEFAULT_NETWORK is too small for the nodes."""

POD_NETWORK: Final = IPv4Network("198.18.0.0/15")
"""The network of all Pods. It is reserved for benchmarks (RFC 2544), so it collides with no real network."""

SERVICE_NETWORK: Final = IPv4Network("10.96.0.0/16")
"""Cluster IPs; the first address is the API server's."""

NETWORK6: Final = IPv6Network("2001:db8:20::/64")
"""The switch's IPv6 network, from the documentation range; address pools start at ::1000."""

POD_NETWORK6: Final = IPv6Network("2001:db8:198::/48")
"""The IPv6 network of all Pods: a /64 for every node."""

SERVICE_NETWORK6: Final = IPv6Network("fd00:10:96::/112")
"""IPv6 cluster IPs."""

KUBERNETES_SERVICE: Final = IPv4Address("10.96.0.1")
API_PORT: Final = 6443
MAX_NODES: Final = 200
FIRST_POOL_OFFSET: Final = 20
"""In a /24, addresses from here on belong to address pools."""


NFTABLES: Final = "nftables"
IPTABLES: Final = "iptables"
IPVS: Final = "ipvs"
IPVS_STRICT_ARP: Final = "ipvs-strict-arp"
IMITATED_MODES: Final = (IPVS, IPVS_STRICT_ARP)
PROXY_MODES: Final = (NFTABLES, IPTABLES, *IMITATED_MODES)
"""The kube-proxy modes; see lab.cluster.ipvs_addresses."""
HOST_TAP: Final = "far-"
"""Name prefix of the host-side tap of a delayed link; frames there have not crossed the switch yet."""
SWITCH_TAP: Final = "late-"
"""Name prefix of the switch-side tap, which is the host's switch port while the link is delayed."""
SECOND_PORT: Final = "second-"
"""Name prefix of a host's switch port on a second network, where a test has built one. Cuts and losses apply to it too."""


class Cni(StrEnum):
    """What connects the Pods of different nodes."""

    BRIDGE = "bridge"
    """The lab itself, with a bridge on each node and static routes. Nothing enforces NetworkPolicies."""
    FLANNEL = "flannel"
    """flannel with VXLAN, and kube-router's NetworkPolicy controller, as in k3s."""
    KUBE_ROUTER = "kube-router"
    """kube-router alone, with BGP between the nodes, beside kube-proxy, as in k0s."""
    CILIUM = "cilium"
    """Cilium with VXLAN, in place of kube-proxy. See lab.cluster.cilium."""
    CILIUM_BESIDE_KUBE_PROXY = "cilium-beside-kube-proxy"

    @property
    def is_cilium(self) -> bool:
        """Whether it is one of the two forms of Cilium."""
        return self in {Cni.CILIUM, Cni.CILIUM_BESIDE_KUBE_PROXY}


class TopologyError(ValueError):
    """The topology or a host name is invalid; the message gives valid choices."""


def mac_of(ip: IPv4Address) -> str:
    """Return a locally administered MAC address that embeds the IPv4 address, to make captures easy to read."""
    return ":".join(f"{octet:02x}" for octet in (0x02, 0x00, *ip.packed))


@dataclass(frozen=True, slots=True)
class Machine:
    """A host on the switch, with the addresses of its eth0."""

    name: str
    address: IPv4Interface
    address6: IPv6Interface

    @property
    def ip(self) -> IPv4Address:
        """The address without its prefix length."""
        return self.address.ip

    @property
    def ip6(self) -> IPv6Address:
        """The IPv6 address without its prefix length."""
        return self.address6.ip

    @property
    def mac(self) -> str:
        """The MAC address of eth0."""
        return mac_of(self.ip)


@dataclass(frozen=True, slots=True)
class Node(Machine):
    """A host that runs Pods. The first address of each Pod CIDR belongs to its bridge."""

    pod_network: IPv4Network
    pod_network6: IPv6Network

    @property
    def pod_gateway(self) -> IPv4Address:
        """The address of the node's bridge, the gateway of its Pods."""
        return self.pod_network[1]

    @property
    def pod_gateway6(self) -> IPv6Address:
        """The IPv6 address of the same bridge."""
        return self.pod_network6[1]

    def pod_addresses(self) -> Iterator[tuple[IPv4Address, IPv6Address]]:
        """Yield the addresses for Pods of this node, one of each family at a time, lowest first."""
        offsets = range(2, self.pod_network.num_addresses - 1)
        return ((self.pod_network[offset], self.pod_network6[offset]) for offset in offsets)


@dataclass(frozen=True, slots=True)
class Topology:
    """One lab. `lab_id` prefixes every namespace name, so that several labs can share a host."""

    lab_id: str
    network: IPv4Network
    control_plane: Machine
    client: Machine
    routers: tuple[Machine, ...]
    nodes: tuple[Node, ...]
    cni: Cni = Cni.BRIDGE

    @property
    def machines(self) -> tuple[Machine, ...]:
        """All hosts on the switch, the control plane first."""
        return (self.control_plane, self.client, *self.routers, *self.nodes)

    def netns(self, name: str) -> str:
        """Return the network namespace of a host, the switch (`sw`) or a Pod (`pod-…`)."""
        return f"{self.lab_id}-{name}"

    def node(self, name: str) -> Node:
        """Return the node of that name.

        Raises:
            TopologyError: there is none; the message lists the existing ones.
        """
        for node in self.nodes:
            if node.name == name:
                return node
        raise TopologyError(f"unknown node {name!r}; the nodes are {', '.join(n.name for n in self.nodes)}")

    def machine(self, name: str) -> Machine:
        """Return the host with that name; raises like node()."""
        for machine in self.machines:
            if machine.name == name:
                return machine
        names = ", ".join(m.name for m in self.machines)
        raise TopologyError(f"unknown host {name!r}; the hosts are {names}")


def lab_id(state_dir: Path) -> str:
    """Return a short, stable ID derived from the state directory."""
    return "lab" + hashlib.sha256(str(state_dir.resolve()).encode()).hexdigest()[:6]


def plan(identity: str, *, nodes: int = 3, network: IPv4Network | None = None, cni: Cni = Cni.BRIDGE) -> Topology:
    """Return the lab with this many nodes.

    Args:
        identity: from lab_id().
        nodes: 1 to 200.
        network: the network of the switch; by default 192.168.20.0/24, or a /22 when that is too small.
        cni: the Pod network. Only a cluster with containers can have a real one.

    Raises:
        TopologyError: too many nodes, or a network that cannot hold them or that overlaps with the Pods' or Services'.
    """
    if not 1 <= nodes <= MAX_NODES:
        raise TopologyError(f"a lab has 1 to {MAX_NODES} nodes, not {nodes}")
    if network is None:
        network = DEFAULT_NETWORK if nodes < FIRST_POOL_OFFSET - 10 else DEFAULT_BIG_NETWORK
    for taken, owner in ((POD_NETWORK, "Pods"), (SERVICE_NETWORK, "Services")):
        if network.overlaps(taken):
            raise TopologyError(f"{network} overlaps with {taken}, which the lab uses for {owner}; choose another --net")
    first = 11 if network.num_addresses <= 256 else 256 + 11
    room = (FIRST_POOL_OFFSET if network.num_addresses <= 256 else network.num_addresses - 1) - first
    if network.num_addresses < 32 or nodes > room:
        raise TopologyError(
            f"{network} has no room for {nodes} nodes: a /24 holds 9, a /22 holds {MAX_NODES}; choose another --net"
        )

    def interfaces(offset: int) -> tuple[IPv4Interface, IPv6Interface]:
        same_digits = int(str(offset), 16)  # .11 becomes ::11.
        return IPv4Interface((network[offset], network.prefixlen)), IPv6Interface((NETWORK6[same_digits], NETWORK6.prefixlen))

    pod_networks = zip(POD_NETWORK.subnets(new_prefix=24), POD_NETWORK6.subnets(new_prefix=64), strict=False)
    next(pod_networks)  # Skip subnet 0, so that node i has subnet i.
    return Topology(
        lab_id=identity,
        network=network,
        control_plane=Machine(CONTROL_PLANE, *interfaces(2)),
        client=Machine(CLIENT, *interfaces(3)),
        routers=tuple(Machine(name, *interfaces(offset)) for offset, name in enumerate(ROUTERS, start=4)),
        nodes=tuple(
            Node(f"n{index + 1}", *interfaces(first + index), *networks)
            for index, networks in zip(range(nodes), pod_networks, strict=False)
        ),
        cni=cni,
    )
