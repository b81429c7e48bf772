"""Finds pool IPs that cannot work for any Service. Allocation skips them, and rejects requests for them with a reason.

The planner recomputes the result when the configuration or the nodes change, and the ledger stores it. Most node updates do
not affect it. Pure.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from ipaddress import IPv4Network
from types import MappingProxyType
from typing import Final

import msgspec

from config.model import AddressRange, Config, IPAddress, ObjectRef, Pool, PoolName
from config.networks import Network
from config.problem import Problem, Severity
from config.values import show_range
from controller.decide.reason import Reason
from controller.decide.world import Nodes


class Unusable(msgspec.Struct, frozen=True):
    """The problematic IPs of a pool.

    `unusable` are not assigned, except for a requested gateway; sorted. `outside` are announced only over layer 2 and are in none of the nodes' subnets;
    they are assigned with a warning.
    """

    unusable: Mapping[IPAddress, Reason] = msgspec.field(default_factory=lambda: MappingProxyType({}))
    outside: tuple[AddressRange, ...] = ()


ALL_USABLE: Final = Unusable()
UnusableByPool = Mapping[PoolName, Unusable]
"""Pools without problematic IPs are omitted."""
NO_UNUSABLE: Final[UnusableByPool] = MappingProxyType({})

EXPLANATIONS: Final[Mapping[Reason, str]] = {
    Reason.ADDRESS_OF_NODE: "it is the address of a Node",  # Do not reword: lbctl up to 0.3 matches "of a Node".
    Reason.ADDRESS_OF_GATEWAY: "it is a node's default gateway",
    Reason.ADDRESS_OF_API_SERVER: "it is the API server's IP",
    Reason.NETWORK_ADDRESS: "it is the network address of the nodes' subnet",
    Reason.BROADCAST_ADDRESS: "it is the broadcast address of the nodes' subnet",
    Reason.ADDRESS_TAKEN: "a host outside the cluster uses it",
    Reason.OUTSIDE_NETWORKS: "it is outside the nodes' subnets, so the router needs an on-link route to it",
}
"""The explanation that follows an IP in a message."""
POINT_TO_POINT_PREFIX: Final = 31
"""IPv4 networks with prefixes of this length or longer have no network or broadcast address (RFC 3021)."""


def relevant(config: Config) -> object:
    """Return the part of a configuration that allocation depends on: the pools, and how they are advertised."""
    by_layer2 = frozenset((one.pools, one.interfaces, one.gateways) for one in config.l2_advertisements)
    return config.pools, config.broken_pools, by_layer2, frozenset(one.pools for one in config.bgp_advertisements)


def find_unusable(config: Config, nodes: Nodes) -> UnusableByPool:
    """Return the problematic IPs by pool. A pool entry that is exactly one Node's IP is deliberate, and stays usable."""
    own, taken = sorted(nodes.addresses, key=_order), sorted(nodes.conflicts, key=_order)
    gateways = sorted(nodes.gateways - nodes.addresses, key=_order)
    by_layer2 = _networks(config, nodes)
    by_bgp = frozenset(name for one in config.bgp_advertisements for name in one.pools)
    everywhere = frozenset(network for _, network in nodes.networks)
    coverages = {networks: _NetworkCoverage(networks) for networks in {*by_layer2.values(), everywhere}}
    vlans = {gateway.network for one in config.l2_advertisements for gateway in one.gateways}
    found: dict[PoolName, Unusable] = {}
    for pool in config.pools.values():
        here = dict.fromkeys(_within(gateways, pool.ranges), Reason.ADDRESS_OF_GATEWAY)
        here |= dict.fromkeys(_within(taken, pool.ranges), Reason.ADDRESS_TAKEN)
        here |= dict.fromkeys(_within(own, (one for one in pool.ranges if one.size > 1)), Reason.ADDRESS_OF_NODE)
        here |= dict.fromkeys(_within(sorted(nodes.api_ips, key=_order), pool.ranges), Reason.ADDRESS_OF_API_SERVER)
        outside: tuple[AddressRange, ...] = ()
        if (networks := by_layer2.get(pool.name)) is not None:
            coverage = coverages[networks]
            here |= {address: coverage.edges[address] for address in _within(coverage.in_order, pool.ranges)}
            if nodes.networks_complete and pool.name not in by_bgp:
                # Interfaces without a subnet, such as lo or a misspelt name, say nothing about the IPs.
                uncovered = coverages[networks or everywhere].outside(pool)
                outside = tuple(one for one in uncovered if not any(one.first in net and one.last in net for net in vlans))
        if here or outside:
            found[pool.name] = Unusable(
                MappingProxyType({address: here[address] for address in sorted(here, key=_order)}), outside
            )
    return MappingProxyType(found)


def _order(address: IPAddress) -> tuple[int, int]:
    return (address.version, int(address))


def _within(addresses: list[IPAddress], ranges: Iterable[AddressRange]) -> Iterator[IPAddress]:
    """Yield those of the sorted `addresses` that are in one of the ranges."""
    for one in ranges:
        yield from addresses[
            bisect_left(addresses, _order(one.first), key=_order) : bisect_right(addresses, _order(one.last), key=_order)
        ]


def _networks(config: Config, nodes: Nodes) -> Mapping[PoolName, frozenset[Network]]:
    """Return the networks on which each pool is announced by layer 2. It ignores which nodes an advertisement selects."""
    found: dict[PoolName, frozenset[Network]] = {}
    everywhere = frozenset(network for _, network in nodes.networks)
    for one in config.l2_advertisements if everywhere else ():
        here = everywhere
        if one.interfaces:
            here = frozenset(net for name, net in nodes.networks if any(fnmatchcase(name, named) for named in one.interfaces))
        for pool in one.pools:
            found[pool] = found.get(pool, frozenset()) | here
    return found


class _NetworkCoverage:
    """The network and broadcast addresses (`edges`) of a set of subnets, and the IPs that they cover."""

    def __init__(self, networks: frozenset[Network]) -> None:
        self._known = frozenset((one.prefixlen, int(one.network_address)) for one in networks if one.version == 4)
        self._lengths = frozenset(length for length, _ in self._known)
        self.edges: dict[IPAddress, Reason] = {}
        for one in networks:
            if isinstance(one, IPv4Network) and one.prefixlen < POINT_TO_POINT_PREFIX:
                for address, reason in (
                    (one.network_address, Reason.NETWORK_ADDRESS),
                    (one.broadcast_address, Reason.BROADCAST_ADDRESS),
                ):
                    if not self._is_host_address(int(address)):
                        self.edges[address] = reason
        self.in_order = sorted(self.edges, key=_order)
        self._covered: dict[int, list[tuple[int, int]]] = {4: [], 6: []}
        for one in sorted(networks, key=lambda one: (one.version, int(one.network_address), one.prefixlen)):
            covered, first, last = self._covered[one.version], int(one.network_address), int(one.broadcast_address)
            if not covered or first > covered[-1][1]:
                covered.append((first, last))

    def _is_host_address(self, address: int) -> bool:
        """Return whether the IP is a valid host address in any of the subnets."""
        for length in self._lengths:
            size = 1 << 32 - length
            first = address - address % size
            if (length, first) in self._known and (length >= POINT_TO_POINT_PREFIX or address not in {first, first + size - 1}):
                return True
        return False

    def outside(self, pool: Pool) -> Iterator[AddressRange]:
        """Yield the parts of a pool that no network covers."""
        for one in pool.ranges:
            covered, at, last = self._covered[one.first.version], int(one.first), int(one.last)
            start = bisect_left(covered, at, key=lambda each: each[1])
            for first, end in covered[start : bisect_right(covered, last, key=lambda each: each[0])]:
                if first > at:
                    yield _range(one, at, first - 1)
                at = end + 1
            if at <= last:
                yield _range(one, at, last)


def _range(like: AddressRange, first: int, last: int) -> AddressRange:
    kind = type(like.first)
    return AddressRange(kind(first), kind(last))


def problems(found: UnusableByPool, namespace: str) -> Iterator[Problem]:
    """Yield the warnings for pools with problematic IPs.

    Each names only one IP or range, so that it does not change whenever a node is added or removed.
    """
    for pool, limits in found.items():
        for reason in dict.fromkeys(limits.unusable.values()):
            first = next(address for address, why in limits.unusable.items() if why is reason)
            text = f"{first} cannot be assigned: {EXPLANATIONS[reason]}; all such IPs are skipped"
            yield _problem(pool, namespace, reason, text, "remove them from the pool, or ignore this warning")
        if limits.outside:
            text = (
                f"{show_range(limits.outside[0])} is announced only over layer 2, but {EXPLANATIONS[Reason.OUTSIDE_NETWORKS]}"
            )
            yield _problem(
                pool,
                namespace,
                Reason.OUTSIDE_NETWORKS,
                text,
                "use IPs from the nodes' subnet, or advertise the pool over BGP",
            )


def _problem(pool: PoolName, namespace: str, reason: Reason, text: str, remedy: str) -> Problem:
    ref, code = ObjectRef("IPAddressPool", namespace, pool), reason.value.lower().replace("_", "-")
    return Problem(ref, "spec.addresses", code, text, remedy, severity=Severity.WARNING)
