"""Selects the targets of data path probes: the group of nodes in each subnet, and suitable Services."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice

from config.model import InterfaceAddress, IPAddress, NodeName
from config.networks import Network
from speaker.decide import election
from speaker.decide.health import OFF_LINK, Check, Fault, parse_network
from speaker.decide.penalties import has_pool
from speaker.decide.world import Link, Service, TrafficPolicy, World
from speaker.health.boot import STARTING


@dataclass(frozen=True, slots=True, eq=False)
class ProbeGroup:
    """The other nodes of a subnet with their addresses, this node's successor first, for probing the IPs in `scope`.

    `faulty` are those with a fault in this scope, and `accused` the verdicts of probes that nodes still hold. `except_in` are
    the subnets that an off-link scope leaves out.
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
    """The peers that wait to hear that a probe has passed: see boot.py."""

    def successors(self) -> Iterator[NodeName]:
        """Yield the next node, and the one after it if that node may be unable to probe."""
        for node, _ in zip(self.peers, range(2), strict=False):
            yield node
            if node not in self.faulty:
                return

    def controls(self, suspect: NodeName, service: Service | None = None) -> list[NodeName]:
        """Return up to two nodes to compare a suspect with."""
        healthy = (one for one in self.peers if one != suspect and one not in self.faulty)
        return list(islice((one for one in healthy if service is None or serves(one, service)), 2))

    def address_of(self, service: Service) -> IPAddress | None:
        """Return the Service's IP in this scope."""
        return next((one for one in service.addresses if _contains(self.scope, self.except_in, one)), None)


def _contains(scope: str, except_in: tuple[Network, ...], address: IPAddress) -> bool:
    return address in parse_network(scope) and not any(address in other for other in except_in)


def serves(node: NodeName, service: Service) -> bool:
    """Return whether a SYN for the Service should be answered through the node."""
    if not service.probe_port or not service.ready or service.transfer is not None:
        return False
    return service.policy is TrafficPolicy.CLUSTER or (node in service.ready_nodes and node not in service.terminating_nodes)


def has_gateway(address: IPAddress, world: World) -> bool:
    """Return whether an IP's owner replies through a gateway. A node that is probed replies directly."""
    pool = world.cluster.config.pool_of((address,))
    advertisements = election.cluster_index(world.cluster).advertisements.get(pool.name, ()) if pool else ()
    return any(gateway.version == address.version for advertisement in advertisements for gateway in advertisement.gateways)


def scopes(world: World, own: Collection[InterfaceAddress]) -> Mapping[str, InterfaceAddress]:
    """Return each subnet with a pool, and this node's address in it.

    Other pools, as with BGP, form an off-link scope, which is probed over the subnet of the Node's address.
    """
    config, node = world.cluster.config, world.cluster.nodes.get(world.me)
    starts = [span.first for pool in config.pools.values() for span in pool.ranges]
    routed = {start.version for start in starts if not any(start in one.network for one in own)}
    found: dict[str, InterfaceAddress] = {}
    for address in own:
        if has_pool(address.network, config, (one.network for one in own)):
            found[str(address.network)] = address
        if address.version in routed and node is not None and any(one in address.network for one in node.addresses):
            found.setdefault(OFF_LINK[address.version], address)
    return found


def groups(world: World, own: Mapping[InterfaceAddress, Link]) -> Mapping[str, ProbeGroup]:
    """Return a group for each scope whose interface has carrier."""
    cluster, candidates = world.cluster, election.cluster_index(world.cluster).candidates
    if not cluster.health or world.me not in candidates:
        return {}
    place = candidates.index(world.me)
    others = {node: cluster.health[node] for node in candidates[place + 1 :] + candidates[:place]}
    found: dict[str, ProbeGroup] = {}
    for scope, address in scopes(world, own).items():
        if not own[address].carrier:
            continue
        unplugged = Fault(Check.NO_CARRIER, str(address.network))
        peers = {
            node: peer
            for node, health in others.items()
            if (peer := health.address_in(address.network)) and peer != address.ip and unplugged not in health.faults
        }
        except_in = tuple(one.network for one in own) if scope in OFF_LINK.values() else ()
        faults = [(node, one) for node in peers for one in others[node].faults if _is_about(one, scope, except_in)]
        accused = frozenset((node, one.check) for node, one in faults if not one.recovering)
        macs = {peer: mac for node, peer in peers.items() if (mac := others[node].macs.get(peer.packed))}
        faulty = frozenset(node for node, _ in faults)
        starting = frozenset(node for node in peers if STARTING in others[node].faults)
        found[scope] = ProbeGroup(scope, own[address], address.ip, peers, faulty, except_in, accused, macs, starting)
    return found


def _is_about(fault: Fault, scope: str, except_in: tuple[Network, ...]) -> bool:
    """Return whether a fault is about this scope. A verdict may be published for one IP, or in a full report for all."""
    if fault.advertisement and fault.check is Check.UNREACHABLE:  # That is about a gateway.
        return False
    if fault.network == scope or fault.check not in {Check.NOT_FORWARDING, Check.UNREACHABLE}:
        return fault.network == scope
    return not fault.network or (fault.single_ip is not None and _contains(scope, except_in, fault.single_ip))
