"""Builds the nftables chains that keep a packet on this node, or send it to another.

A *route* is the next hops of some hash buckets. A packet goes through the chains below, which the methods build in this order:

    steer                    sorts packets into TCP, UDP, ICMP errors and later IP fragments
    tcp, udp                 keeps the packets of this node's connections, and computes the bucket of any other
    find-route, take-route   goes to the route of that bucket (bucket_maps.py)
    by-port                  only if some UDP ports have next hops of their own
    route                    chooses one of the route's next hops by the packet's TTL (next_hop_rules.py)
    to                       sends the packet to that node, through the tunnel

A method returns the *verdict* that enters its chain, such as "goto route-0". The verdict `accept` keeps a packet on this node.

A bucket's *server* is the node that gets its new connections, and its *ring* adds the nodes that drain old ones. The TTL says
how far a packet has come: at least TO_SERVER_TTL from the client, less on its way to the server, below RING_TTL in the ring.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain

import msgspec
from msgspec.structs import replace

from metallb_py.kernel.netfilter.flows import MODULUS, PROTOCOLS
from metallb_py.kernel.netfilter.ruleset import literal
from speaker.decide.buckets import ALL, NONE
from speaker.steering.forwarding.model.next_hops import Device, Hop, NextHops, Policy
from speaker.steering.forwarding.rules import next_hop_rules
from speaker.steering.forwarding.rules.bucket_maps import VARIABLE, BucketMap, route_id, store_bucket, take_route_rules
from speaker.steering.forwarding.rules.connection_sets import keep_own_connections
from speaker.steering.forwarding.rules.families import CLIENT_PORT_BYTE, FAMILIES, FamilySyntax
from speaker.steering.forwarding.rules.next_hop_rules import RING_TTL, TO_SERVER_TTL
from speaker.steering.forwarding.rules.table import TableBuilder, fingerprint_set

type IpsByRoutes = Mapping[tuple[NextHops, ...], list[str]]
"""IPs as text, grouped by their routes. Each key has all routes of an IP."""


class IpGroup(msgspec.Struct, frozen=True):
    """What the IPs that use the same chains have in common."""

    version: int
    device: Device
    policy: Policy
    """Only the options, without next hops."""
    has_sets: bool
    """Whether this node may have connections to these IPs, so that the chains must look in the sets."""


class ForwardChains:
    """Adds the chains for one group of IPs to a table. Call steer() once."""

    def __init__(self, table: TableBuilder, group: IpGroup, ips_by_routes: IpsByRoutes) -> None:
        self._table = table
        self._family = FAMILIES[group.version]
        self._tunnel = group.device.tunnel
        self._policy = group.policy
        self._has_sets = group.has_sets
        self._find_route = self._find_route_chain(ips_by_routes)
        # Routes that differ only in their buckets share their chains.
        all_routes = chain.from_iterable(ips_by_routes)
        self._routes = list(dict.fromkeys(replace(route, buckets=NONE) for route in all_routes))

    def steer(self) -> str:
        """Build all chains, and return the verdict that enters the first."""
        family = self._family
        rules = []
        if node_addresses := self._policy.nodes:  # Health probes from other nodes stay here.
            rules.append(f"{family.ip} saddr {literal(node_addresses)} accept")
        rules.append(f"{family.later_fragment} {self._later_fragments()}")
        rules += self._by_protocol(quoted=False)
        icmp = self._table.chain("icmp", self._by_protocol(quoted=True))
        rules.append(f"{family.error} {icmp}")
        return self._table.chain("steer", rules)

    def _by_protocol(self, *, quoted: bool) -> list[str]:
        """Build the chains `tcp` and `udp`, and return the two rules that enter them.

        With `quoted`, they are for ICMP errors, and read the packet header that the error quotes.
        """
        family = self._family
        service_port = family.quoted_service_port if quoted else "th dport"
        entering_rules = []
        for protocol, number in PROTOCOLS.items():
            rules = keep_own_connections(family, protocol, quoted=quoted) if self._has_sets else []
            verdicts = {route: self._by_port(route, protocol, service_port) for route in self._routes}
            rules += self._by_bucket(self._bucket_byte(protocol, quoted=quoted), verdicts)
            match = f"{family.quoted_protocol} {number}" if quoted else f"meta l4proto {protocol}"
            entering_rules.append(f"{match} {self._table.chain(protocol, rules)}")
        return entering_rules

    def _bucket_byte(self, protocol: str, *, quoted: bool) -> str:
        """Return the expression for a packet's bucket: the last byte of the client's IP, or of its port."""
        if protocol == "udp" or self._policy.by_client:
            return self._family.quoted_client_byte if quoted else self._family.client_byte
        return self._family.quoted_port_byte if quoted else CLIENT_PORT_BYTE

    def _by_bucket(self, byte: str, verdicts: Mapping[NextHops, str]) -> list[str]:
        """Return the rules that read a packet's bucket from `byte`, find its route, and apply that route's verdict."""
        take_route = self._table.chain("take-route", take_route_rules(verdicts))
        return [f"{store_bucket(byte)} {self._find_route}", take_route]

    def _find_route_chain(self, ips_by_routes: IpsByRoutes) -> str:
        """Build the chain that replaces the bucket in VARIABLE by the ID of its route, and then returns to its caller."""
        rules = []
        for position, (routes, ips) in enumerate(ips_by_routes.items(), start=1):
            if not routes:
                continue
            # The last rule need not list its IPs, unless some IPs have no routes (the key `()`) and would match it too.
            takes_the_rest = position == len(ips_by_routes) and () not in ips_by_routes
            ip_match = "" if takes_the_rest else f"{self._family.ip} daddr {literal(ips)} "
            rules.append(f"{ip_match}{VARIABLE} set {self._id_by_bucket(routes)} return")
        return self._table.chain("find-route", rules, "jump")

    def _id_by_bucket(self, routes: tuple[NextHops, ...]) -> str:
        if routes[0].buckets == ALL:  # A single route needs no map.
            return str(route_id(routes[0]))
        bucket_map = BucketMap(routes)
        name = bucket_map.name
        self._table.maps[name] = bucket_map
        return f"{VARIABLE} map @{name}"

    def _by_port(self, route: NextHops, protocol: str, service_port: str) -> str:
        """Return the verdict for a route. For UDP, the next hop may depend on the port that `service_port` reads."""
        default = self._route(route, protocol)
        if protocol != "udp" or not route.by_ports:
            return default
        rules = []
        for ports, hop_for_ports in route.by_ports:
            verdict = self._route(replace(route, udp=hop_for_ports), protocol)
            rules.append(f"{service_port} {literal(ports)} {verdict}")
        return self._table.chain("by-port", [*rules, default])

    def _route(self, route: NextHops, protocol: str) -> str:
        """Return the verdict that forwards or accepts a packet whose connection is not open on this node."""
        rules = []
        for rule in next_hop_rules.rules_of(route, self._policy, self._family, protocol):
            verdict = "accept" if rule.to is None else self._send_to(rule.to, rule.ttl)
            rules.append(f"{rule.match} {verdict}")
        return self._table.chain("route", rules)

    def _send_to(self, to: Hop, ttl: int) -> str:
        """Return the verdict that lowers a packet's TTL to below `ttl`, and sends it through the tunnel."""
        family = self._family
        # `fwd` does not decrement the TTL, and nft cannot subtract.
        decrement = [f"{family.ttl} {old} {family.ttl} set {old - 1} return" for old in range(TO_SERVER_TTL, 1, -1)]
        rules = [
            f"{family.first_fragment} add @fragments {{ {_fragment_key(family, to, ttl)} }}",  # For _later_fragments().
            f"{family.ttl} > {ttl} {family.ttl} set {ttl}",
            self._table.chain("lower-ttl", [*decrement, "drop"], "jump"),
            f'ether daddr set {to.hex(":")} fwd to "{self._tunnel.name}"',
        ]
        return self._table.chain("to", rules)

    def _later_fragments(self) -> str:
        """Return the verdict for IP fragments after the first. They have no ports, so they follow the first one.

        Example: a first fragment goes to node a, which adds a hash of its datagram and of a to the set `fragments`.
        A later fragment tries that hash with each neighbor in turn, and matches with a. The hash also covers the TTL limit,
        so that the fragment gets the same TTL as the first, and takes the same way from there.
        """
        family = self._family
        self._table.sets["fragments"] = fingerprint_set(1 << 16, timeout_s=2)
        neighbors = dict.fromkeys(to for route in self._routes for to in route.hops)
        rules = [
            f"{_fragment_key(family, to, ttl)} @fragments {self._send_to(to, ttl)}"
            for to in neighbors
            for ttl in (TO_SERVER_TTL, RING_TTL)  # The two values that _send_to() is ever given.
        ]
        # A UDP fragment that overtakes the first matches none of those. But its bucket needs no port. So if this node is
        # not in that bucket's ring, and thus has no flows there, the fragment can go to the bucket's server.
        to_server = {
            route: self._send_to(route.server, TO_SERVER_TTL)
            for route in self._routes
            if route.server is not None and not route.in_ring
        }
        if to_server:
            by_client = self._table.chain("fragment", self._by_bucket(family.client_byte, to_server))
            not_yet_forwarded = f"{family.ttl} >= {TO_SERVER_TTL}"
            rules.append(f"meta l4proto udp {not_yet_forwarded} {by_client}")
        return self._table.chain("fragment", rules)


def _fragment_key(family: FamilySyntax, to: Hop, ttl: int) -> str:
    """Return the expression that hashes a fragment's datagram. The seed makes the hash differ for each neighbor and `ttl`."""
    key = f"{family.ip} saddr . {family.fragment_id} . {family.ttl}"
    return f"jhash {key} mod {MODULUS} seed {(int.from_bytes(to) << 8 | ttl) % MODULUS}"
