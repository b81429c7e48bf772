"""Selects the targets of forwarding checks: the group of nodes in each subnet, and suitable Services."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import islice

from config.model import InterfaceAddress, IPAddress, NodeName
from config.networks import Network
from speaker.decide import election
from speaker.decide.health import OFF_LINK, Check, Fault, NodeHealth, guard_id, parse_network
from speaker.decide.penalties import has_pool
from speaker.decide.world import Link, Service, TrafficPolicy, World
from speaker.health.service_proxy.boot import STARTING


@dataclass(frozen=True, slots=True, eq=False)
class ProbeGroup:
    """The other nodes of a subnet, through which this node can probe the Service IPs in the CIDR `scope`.

    `peers` has their addresses, starting with the next node after this one. `faulty` are those with a fault for these IPs, and
    `accused` pairs them with the checks that still fail. If `scope` stands for all routed IPs, `except_in` has the directly
    connected subnets, which it leaves out.
    """

    scope: str
    link: Link
    source: IPAddress
    peers: Mapping[NodeName, IPAddress]
    faulty: frozenset[NodeName]
    except_in: tuple[Network, ...] = ()
    accused: frozenset[tuple[NodeName, Check]] = frozenset()
    macs: Mapping[IPAddress, bytes] = field(default_factory=dict)
    """The MAC addresses that peers have published. If several interfaces answer ARP, that one is probed."""
    starting: frozenset[NodeName] = frozenset()
    """The peers that wait to hear that a probe has passed: see ../service_proxy/boot.py."""
    unguarded: frozenset[NodeName] = frozenset()
    """The peers without an up-to-date guard. They get no SYN or trace: they might route it on, or answer from another's IP."""

    def successors(self, *, both: bool = False) -> Iterator[NodeName]:
        """Yield the nodes that this one must probe: the next in order, and possibly the one after it.

        The second is included with `both`, or if the first is faulty and so may be unable to probe it.
        """
        for node in islice(self.peers, 2):
            yield node
            if node not in self.faulty and not both:
                return

    def controls(self, suspect: NodeName, service: Service | None = None) -> list[NodeName]:
        """Return up to two healthy third nodes, through which the same probe is sent for comparison with a suspect."""
        third_nodes = (node for node in self.peers if node != suspect)
        suitable = (node for node in third_nodes if node not in self.faulty)
        if service is not None:
            suitable = (node for node in suitable if serves(node, service) and node not in self.unguarded)
        return list(islice(suitable, 2))

    def address_of(self, service: Service) -> IPAddress | None:
        """Return the Service's IP in the network that is probed through these nodes; None if it has none there."""
        in_scope = (address for address in service.addresses if _contains(self.scope, self.except_in, address))
        return next(in_scope, None)


def _contains(scope: str, except_in: tuple[Network, ...], address: IPAddress) -> bool:
    return address in parse_network(scope) and not _is_in_any(address, except_in)


def serves(node: NodeName, service: Service) -> bool:
    """Return whether a SYN for the Service should be answered through the node."""
    if not service.probe_port or not service.ready or service.transfer is not None:
        return False
    has_lasting_endpoint = node in service.ready_nodes and node not in service.terminating_nodes
    return service.policy is TrafficPolicy.CLUSTER or has_lasting_endpoint


def has_gateway(address: IPAddress, world: World) -> bool:
    """Return whether an IP's owner replies through a gateway. A node that is probed replies directly."""
    pool = world.cluster.config.pool_of((address,))
    advertisements = election.cluster_index(world.cluster).advertisements.get(pool.name, ()) if pool else ()
    return any(gateway.version == address.version for advertisement in advertisements for gateway in advertisement.gateways)


def scopes(world: World, own: Collection[InterfaceAddress]) -> Mapping[str, InterfaceAddress]:
    """Return the networks whose Service IPs are probed, each with this node's source address for the probes.

    Each directly connected subnet with a pool is one. All other pools of an IP family, as with BGP, count as one off-link
    network, which is probed over the subnet of the Node's address.
    """
    config = world.cluster.config
    node = world.cluster.nodes.get(world.me)
    node_ips = () if node is None else node.addresses
    subnets = [address.network for address in own]
    range_starts = [span.first for pool in config.pools.values() for span in pool.ranges]
    off_link_versions = {start.version for start in range_starts if not _is_in_any(start, subnets)}
    address_by_scope: dict[str, InterfaceAddress] = {}
    for address in own:
        if has_pool(address.network, config, subnets):
            address_by_scope[str(address.network)] = address
        in_node_subnet = any(ip in address.network for ip in node_ips)
        if in_node_subnet and address.version in off_link_versions:
            address_by_scope.setdefault(OFF_LINK[address.version], address)
    return address_by_scope


def _is_in_any(address: IPAddress, subnets: Collection[Network]) -> bool:
    return any(address in subnet for subnet in subnets)


def groups(world: World, own: Mapping[InterfaceAddress, Link]) -> Mapping[str, ProbeGroup]:
    """Return the other nodes that can be probed for each network of Service IPs, if its interface has carrier."""
    cluster = world.cluster
    candidates = election.cluster_index(cluster).candidates
    if not cluster.health or world.me not in candidates:
        return {}
    place = candidates.index(world.me)
    ring = candidates[place + 1 :] + candidates[:place]
    others = {node: cluster.health[node] for node in ring}
    needed_guard = guard_id(cluster.config)
    unguarded = frozenset(node for node, health in others.items() if health.guard != needed_guard)
    group_by_scope: dict[str, ProbeGroup] = {}
    for scope, address in scopes(world, own).items():
        if own[address].carrier:
            group_by_scope[scope] = replace(_group(scope, address, own, others), unguarded=unguarded)
    return group_by_scope


def _group(
    scope: str, address: InterfaceAddress, own: Mapping[InterfaceAddress, Link], others: Mapping[NodeName, NodeHealth]
) -> ProbeGroup:
    """Collect the nodes in the subnet of `address`, with their faults, for probing the Service IPs in the CIDR `scope`."""
    is_off_link = scope in OFF_LINK.values()
    own_subnets = tuple(own_address.network for own_address in own)
    except_in = own_subnets if is_off_link else ()
    unplugged = Fault(Check.NO_CARRIER, str(address.network))
    peers: dict[NodeName, IPAddress] = {}
    macs: dict[IPAddress, bytes] = {}
    faults: list[tuple[NodeName, Fault]] = []
    for node, health in others.items():
        peer_ip = health.address_in(address.network)
        if peer_ip is None or peer_ip == address.ip or unplugged in health.faults:
            continue
        peers[node] = peer_ip
        if mac := health.macs.get(peer_ip.packed):
            macs[peer_ip] = mac
        faults += [(node, fault) for fault in health.faults if _is_about(fault, scope, except_in)]
    faulty = frozenset(node for node, _ in faults)
    accused = frozenset((node, fault.check) for node, fault in faults if not fault.recovering)
    starting = frozenset(node for node in peers if STARTING in others[node].faults)
    return ProbeGroup(scope, own[address], address.ip, peers, faulty, except_in, accused, macs, starting)


def _is_about(fault: Fault, scope: str, except_in: tuple[Network, ...]) -> bool:
    """Return whether a fault concerns the Service IPs in the CIDR `scope`.

    A probe failure may be published for a single IP or, if the health report was too long, for the whole node.
    """
    if fault.advertisement and fault.check is Check.UNREACHABLE:  # That is about a gateway.
        return False
    if fault.network == scope:
        return True
    if fault.check not in {Check.NOT_FORWARDING, Check.UNREACHABLE}:
        return False
    is_about_all = not fault.network
    return is_about_all or (fault.single_ip is not None and _contains(scope, except_in, fault.single_ip))
