"""Renders the table that passes packets to other nodes. Pure.

It is in the netdev family, so it acts before conntrack and firewalls. It knows this node's connections by their fingerprints: the
`record` chains note every flow that stays here, and conntrack supplies those that are older than the rules.

A packet first goes to the holder of its bucket. If that does not know the connection, the packet goes round the bucket's
ring, and back to the holder, whose stack accepts or resets it. Its TTL says how far it has got, and is only ever lowered.

IPs with the same routes share one rule and one map, from bucket to route. The packet's `meta priority` serves as the variable for
that lookup, and is 0 afterwards. A verdict map would need none, but release 0.5 could not replace such a table after a rollback.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from hashlib import shake_128
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec.structs import replace

from config.model import IPAddress
from metallb_kernel.netfilter.flows import MODULUS, PROTOCOLS, Flow, jhash
from metallb_kernel.netfilter.ruleset import EXPIRED, Kind, Ruleset, literal
from speaker.decide.buckets import ALL, BUCKETS
from speaker.decide.promises import RULES_LEASE_S
from speaker.steering.forwarding.moves import RING_MAX
from speaker.steering.forwarding.routes import Device, Hop, Lap, Policy, Route

KIND: Final = Kind("netdev", port=17473, lease_s=RULES_LEASE_S, hook='type filter hook ingress device "lo" priority -20')

TO_HOLDER: Final = 20
"""The TTL with which a packet leaves for the holder. If speakers disagree about that, it is passed on once more."""
ROUND_THE_RING: Final = 16
"""The TTL with which it leaves the holder."""
FROM_RELEASE_0_4: Final = "197-200"
"""The TTLs of packets from such a speaker. It raises them, so a packet that went back to it could loop."""

IDLE_S: Final = 600
"""A connection that is silent for this long is no longer passed on."""
SHARED_IDLE_S: Final = 3 * 3600
"""The same with direct server return, where buckets move without a fault. It exceeds TCP's default keepalive time."""
BRIEF_S: Final = 120
"""The same for UDP, and for TCP connections that are opening or closing."""
LINGER_MS: Final = 1000
"""How long a closing connection counts as open after each packet. Later, its ports may belong to a connection of another node."""

FLOWS_MAX: Final = 1 << 20
_SET: Final = "typeof numgen inc mod 2; flags dynamic, timeout; size {size}; timeout {timeout}s"
"""A set of fingerprints. numgen has the type of jhash, and nft 1.0.6 cannot list a `typeof jhash`."""
_KNOWN: Final = ("open", "opening", "closing")
"""Three sets, so that neither a SYN flood nor connections that have ended take the room of open ones."""
_SYN: Final = "tcp flags & (syn | ack) == syn"
_CLOSING: Final = frozenset({"FIN_WAIT", "CLOSE_WAIT", "LAST_ACK"})


class _Family(msgspec.Struct, frozen=True):
    """The expressions that differ between IPv4 and IPv6. The `quoted` ones read the header that an ICMP error quotes."""

    ip: str
    ttl: str
    client_byte: str
    first_fragment: str
    later_fragment: str
    fragment_id: str
    error: str
    quoted_protocol: str
    quoted_flow: str
    quoted_client_byte: str
    quoted_port_byte: str
    quoted_service_port: str

    def fingerprint(self, protocol: str, *, quoted: bool = False) -> str:
        flow = self.quoted_flow if quoted else f"{self.ip} saddr . {self.ip} daddr . th sport . th dport"
        return f"jhash {flow} mod {MODULUS} seed {PROTOCOLS[protocol]}"


_FAMILIES: Final = {
    4: _Family(
        ip="ip",
        ttl="ip ttl",
        client_byte="@nh,120,8",
        first_fragment="ip frag-off & 0x3fff == 0x2000",
        later_fragment="ip frag-off & 0x1fff != 0",
        fragment_id="ip id",
        error="icmp type { destination-unreachable, time-exceeded, parameter-problem }",
        quoted_protocol="@th,136,8",
        quoted_flow="@th,192,32 . @th,160,32 . @th,240,16 . @th,224,16",
        quoted_client_byte="@th,216,8",
        quoted_port_byte="@th,248,8",
        quoted_service_port="@th,224,16",
    ),
    6: _Family(
        ip="ip6",
        ttl="ip6 hoplimit",
        client_byte="@nh,184,8",
        first_fragment="frag frag-off 0",
        later_fragment="frag frag-off != 0",
        fragment_id="frag id",
        error="icmpv6 type { destination-unreachable, packet-too-big, time-exceeded, parameter-problem }",
        quoted_protocol="@th,112,8",
        quoted_flow="@th,256,128 . @th,128,128 . @th,400,16 . @th,384,16",
        quoted_client_byte="@th,376,8",
        quoted_port_byte="@th,408,8",
        quoted_service_port="@th,384,16",
    ),
}


class _Group(msgspec.Struct, frozen=True):
    """IPs that share their chains. `policy` has their options, but no routes."""

    family: _Family
    device: Device
    policy: Policy
    tracks: bool


def render(
    policies: Mapping[IPAddress, Policy],
    recorded: Mapping[IPAddress, Policy] | None = None,
    watched: Collection[tuple[Device, IPAddress]] = (),
) -> Ruleset:
    """Return all rules. They also note the connections to the `recorded` IPs, and count the packets for the `watched` ones."""
    table = _Table()
    for device in sorted({device for device, _ in watched}, key=lambda device: device.name):
        for version in sorted({address.version for _, address in watched}):
            table.hook("pass", device, [ip for on, ip in watched if on == device and ip.version == version], "counter")
    tracked = {ip: policy for ip, policy in policies.items() if policy.tracks}
    table.record("record", {**(recorded or {}), **tracked})
    for group, members in _groups(policies).items():
        table.hook("pass", group.device, [ip for some in members.values() for ip in some], table.forward(group, members))
    return table.ruleset()


def render_beside_inherited(recorded: Mapping[IPAddress, Policy]) -> Ruleset:
    """Return rules that only note connections, to be added to a previous speaker's.

    They replace none of its chains: its routes may cover further IPs, and would pass on every connection that is not noted.
    """
    table = _Table()
    table.record("also-record", recorded)
    return table.ruleset()


def element(flow: Flow, policy: Policy) -> tuple[str, str]:
    """Return the set and the element that make one of this node's flows known to the rules."""
    name = "opening" if flow.state.startswith("SYN") else "closing" if flow.state in _CLOSING else "open"
    return name, f"{flow.fingerprint} timeout {_idle_s(policy) if (name, flow.protocol) == ('open', 'tcp') else BRIEF_S}s"


def addresses_in(listing: str) -> set[Hop]:
    """Return the external IPs in a listing of the table, and the neighbors that it passes packets to."""
    found: set[Hop] = {bytes.fromhex(mac.replace(":", "")) for mac in re.findall(r"ether daddr set (\S+)", listing)}
    for text in re.findall(r"[\da-f]*[.:][\da-f.:]+", re.sub(r"saddr (\{[^}]*\}|\S+) accept", "", listing)):
        with suppress(ValueError):
            found.add(ip_address(text))
    return found


def _groups(policies: Mapping[IPAddress, Policy]) -> Mapping[_Group, Mapping[tuple[Route, ...], list[IPAddress]]]:
    alike: dict[tuple[int, Policy], list[IPAddress]] = defaultdict(list)
    for address, policy in policies.items():
        alike[address.version, policy].append(address)
    groups: dict[_Group, dict[tuple[Route, ...], list[IPAddress]]] = defaultdict(lambda: defaultdict(list))
    for (version, policy), addresses in alike.items():
        for device, routes in policy.routes:
            groups[_Group(_FAMILIES[version], device, replace(policy, routes=()), bool(policy.tracks))][routes] += addresses
    return groups


def _idle_s(policy: Policy) -> int:
    return SHARED_IDLE_S if policy.shared else IDLE_S


class _Table:
    """Collects chains. Those with the same rules are made once."""

    def __init__(self) -> None:
        self._chains: dict[str, list[str]] = {}
        self._names: dict[tuple[str, ...], str] = {}
        self._hooks: dict[str, str] = {}
        self._sets: dict[str, str] = {}
        self._maps: dict[str, _RouteMap] = {}

    def ruleset(self) -> Ruleset:
        maps = dict.fromkeys(self._maps, "typeof meta priority : meta priority")
        return Ruleset(self._chains, self._hooks, self._sets, maps, self._maps, constant=maps.keys())

    def hook(self, stage: str, device: Device, addresses: list[IPAddress], action: str) -> None:
        """Apply an action to the frames for these IPs. Flooded frames and those of a VLAN above the device do not count."""
        for index, port in device.ports if addresses else ():
            ip = _FAMILIES[addresses[0].version].ip
            name = f"{stage}-at-{index}-{port.replace('@', '_')}"  # A chain cannot follow its interface to a new name.
            self._hooks[name] = f'type filter hook ingress device "{port}" priority {-10 if stage == "pass" else -9}'
            for frame in ("ether", f"vlan id {literal({0, device.vlan})} vlan"):  # VLAN 0 is a mere priority tag.
                ours = f"ether daddr {device.mac.hex(':')} {frame} type {ip} {ip} daddr {literal(addresses)}"
                self._chains.setdefault(name, [EXPIRED]).append(f"{ours} {action}")

    def _chain(self, stem: str, rules: Iterable[str], verdict: str = "goto") -> str:
        """Return a verdict that continues with these rules."""
        key = (stem, *rules)
        name = self._names.setdefault(key, f"{stem}-{sum(other[0] == stem for other in self._names)}")
        self._chains[name] = list(key[1:])
        return f"{verdict} {name}"

    def record(self, stem: str, policies: Mapping[IPAddress, Policy]) -> None:
        """Note the connections to these IPs, in chains whose names begin with `stem`."""
        for group, members in _groups(policies).items():
            addresses = [ip for some in members.values() for ip in some]
            self.hook(stem, group.device, addresses, self._record(stem, group))

    def _record(self, stem: str, group: _Group) -> str:
        """Return a verdict that follows the connections which stay on this node."""
        tcp, udp = group.family.fingerprint("tcp"), group.family.fingerprint("udp")
        keep_open = f"update @open {{ {tcp} timeout {_idle_s(group.policy)}s }}"
        linger = f"update @open {{ {tcp} timeout {LINGER_MS}ms }}"
        rules = (
            f"meta l4proto udp update @open {{ {udp} timeout {BRIEF_S}s }}",
            "meta l4proto != tcp accept",
            _reopen(tcp),
            f"{_SYN} update @opening {{ {tcp} }} accept",
            f"tcp flags & (fin | rst) != 0 {tcp} @open {linger}",
            f"tcp flags & (fin | rst) != 0 delete @opening {{ {tcp} }} update @closing {{ {tcp} }} accept",
            f"{tcp} @closing update @closing {{ {tcp} }} {linger} accept",
            f"{tcp} @opening {keep_open} delete @opening {{ {tcp} }} accept",
            f"{tcp} @open {keep_open}",
        )
        self._sets |= dict.fromkeys(_KNOWN, _SET.format(size=FLOWS_MAX, timeout=BRIEF_S))
        return self._chain(stem, rules)

    def forward(self, group: _Group, members: Mapping[tuple[Route, ...], list[IPAddress]]) -> str:
        """Return a verdict that passes the packets for these IPs on."""
        family, nodes = group.family, group.policy.nodes
        self._sets["fragments"] = _SET.format(size=1 << 16, timeout=2)
        lookups = (
            f"{family.ip} daddr {literal(ips)} meta priority set {self._map(routes)} return"
            for routes, ips in members.items()
            if routes
        )
        find = self._chain("find-route", lookups, "jump")
        routes = list(dict.fromkeys(replace(route, buckets=0) for some in members for route in some))
        rules = [f"{family.ip} saddr {literal(nodes)} accept"] if nodes else []  # Data path probes.
        rules.append(f"{family.ttl} {FROM_RELEASE_0_4} accept")
        rules.append(f"{family.later_fragment} {self._later_fragments(group, routes, find)}")
        rules += self._by_protocol(group, routes, find, quoted=False)
        rules.append(f"{family.error} {self._chain('icmp', self._by_protocol(group, routes, find, quoted=True))}")
        return self._chain("steer", rules)

    def _map(self, routes: tuple[Route, ...]) -> str:
        """Return an expression for the number of a bucket's route."""
        if routes[0].buckets == ALL:
            return str(_number(routes[0]))
        name = f"routes-{shake_128(repr(routes).encode()).hexdigest(8)}"
        self._maps[name] = _RouteMap(routes)
        return f"meta priority map @{name}"

    def _by_bucket(self, byte: str, find: str, verdicts: Mapping[Route, str]) -> list[str]:
        """Return rules that end with the verdict for the bucket's route. The hash only widens the byte to the variable's 32 bits."""
        rules = [f"meta priority {_number(route)} meta priority set 0 {verdict}" for route, verdict in verdicts.items()]
        return [
            f"meta priority set jhash {byte} mod {MODULUS} seed 1 {find}",
            self._chain("take-route", [*rules, "meta priority set 0"]),
        ]

    def _by_protocol(self, group: _Group, routes: list[Route], find: str, *, quoted: bool) -> list[str]:
        """Return rules that keep the packets of open connections, and send the others down their bucket's route."""
        family, found = group.family, []
        for protocol in PROTOCOLS:
            fingerprint, rules = family.fingerprint(protocol, quoted=quoted), []
            if group.tracks:
                known = ("open",) if protocol == "udp" else _KNOWN if quoted else ("open", "opening")
                rules += [_reopen(fingerprint)] if protocol == "tcp" and not quoted else []
                rules += [f"{fingerprint} @{name} accept" for name in known]
            if protocol == "udp" or group.policy.by_client:
                bucket = family.quoted_client_byte if quoted else family.client_byte
            else:
                bucket = family.quoted_port_byte if quoted else "@th,8,8"
            port = family.quoted_service_port if quoted else "th dport"
            rules += self._by_bucket(bucket, find, {route: self._by_port(group, route, protocol, port) for route in routes})
            match = f"{family.quoted_protocol} {PROTOCOLS[protocol]}" if quoted else f"meta l4proto {protocol}"
            found.append(f"{match} {self._chain(protocol, rules)}")
        return found

    def _by_port(self, group: _Group, route: Route, protocol: str, port: str) -> str:
        """Return the verdict of a route, in which some UDP ports may have their own ring. `port` reads the Service's port."""
        default = self._route(group, route, protocol)
        if protocol != "udp" or not route.by_ports:
            return default
        rules = []
        for ports, lap in route.by_ports:
            own_route = replace(route, udp=lap)
            rules.append(f"{port} {literal(ports)} {self._route(group, own_route, protocol)}")
        return self._chain("by-port", [*rules, default])

    def _route(self, group: _Group, route: Route, protocol: str) -> str:
        """Return the verdict for a packet whose connection is not open here."""
        rules = self._tcp_rules(group, route) if protocol == "tcp" else self._udp_rules(group, route)
        if route.holder is not None:
            # Two nodes that take each other for the holder pass a packet to and fro. One that cannot serve it passes it last.
            lowest = ROUND_THE_RING - _tcp_hops(route) - group.policy.declines
            rules.append(f"{group.family.ttl} {lowest}-{TO_HOLDER} {self._pass(group, route.holder, ROUND_THE_RING)}")
        return self._chain("route", rules)

    def _tcp_rules(self, group: _Group, route: Route) -> list[str]:
        ttl = group.family.ttl
        if not route.in_ring:
            return self._first_to_holder(group, route)
        rules = []
        is_others_share = group.policy.shared and route.holder is not None
        if not is_others_share:
            rules.append(f"{_SYN} accept")
        elif not group.policy.declines:
            rules.append(f"{_SYN} {ttl} < {TO_HOLDER - 1} accept")  # The holder has returned it.
        rules += self._first_to_holder(group, route)
        # The client may have reused the ports of a closing connection, so the others come first, if they return packets.
        others_come_first = route.tcp.next and group.policy.returning
        after_a_lap = f"{ttl} <= {ROUND_THE_RING - route.tcp.size}" if others_come_first else ""
        rules.append(f"{after_a_lap} {group.family.fingerprint('tcp')} @closing accept")
        return rules + self._round_the_ring(group, route, route.tcp, _tcp_hops(route))

    def _udp_rules(self, group: _Group, route: Route) -> list[str]:
        """Every new UDP flow goes round the ring too, so there is only one lap, and only while a node drains."""
        if group.policy.udp:
            rules = self._first_to_holder(group, route)
            return rules + self._round_the_ring(group, route, route.udp, route.udp.size)
        return self._first_to_holder(group, route) if group.policy.shared else []

    def _first_to_holder(self, group: _Group, route: Route) -> list[str]:
        if route.holder is None:
            return []
        return [f"{group.family.ttl} >= {TO_HOLDER - 1} {self._pass(group, route.holder, TO_HOLDER)}"]

    def _round_the_ring(self, group: _Group, route: Route, lap: Lap, hops: int) -> list[str]:
        """Return the rules that pass a packet to the next node of a lap, until it has made this many hops."""
        ttl = group.family.ttl
        rules = []
        if lap.last is not None:
            due = [ROUND_THE_RING - done for done in range(hops) if _is_last_due(lap, done)]
            rules.append(f"{ttl} {literal(due)} {self._pass(group, lap.last, ROUND_THE_RING)}")
        if lap.next is not None:
            highest = 255 if route.holder is None else TO_HOLDER
            rules.append(f"{ttl} {ROUND_THE_RING - hops + 1}-{highest} {self._pass(group, lap.next, ROUND_THE_RING)}")
        return rules

    def _pass(self, group: _Group, to: Hop, ttl: int) -> str:
        """Return a verdict that sends the packet to a neighbor, and remembers it for the further fragments of its datagram."""
        family, device = group.family, group.device
        rules = [
            f"{family.first_fragment} add @fragments {{ {_datagram(family, to, ttl)} }}",
            f"{family.ttl} > {ttl} {family.ttl} set {ttl}",
        ]
        if isinstance(to, bytes):  # This form of `fwd` leaves the TTL as it is, and nft cannot subtract.
            lower = [f"{family.ttl} {hops} {family.ttl} set {hops - 1} return" for hops in range(TO_HOLDER, 1, -1)]
            rules.append(self._chain("lower-ttl", [*lower, "drop"], "jump"))
            rules.append(f'ether saddr set {device.mac.hex(":")} ether daddr set {to.hex(":")} fwd to "{device.name}"')
        else:
            rules.append(f'fwd {family.ip} to {to} device "{device.name}"')
        return self._chain("to", rules)

    def _later_fragments(self, group: _Group, routes: list[Route], find: str) -> str:
        """They have no ports, and follow the first fragment. Of UDP they may overtake it, unless a node drains."""
        family = group.family
        hops = dict.fromkeys(to for route in routes for to in route.hops)
        rules = [
            f"{_datagram(family, to, ttl)} @fragments {self._pass(group, to, ttl)}"
            for to in hops
            for ttl in (TO_HOLDER, ROUND_THE_RING)
        ]
        if direct := {
            route: self._pass(group, route.holder, TO_HOLDER)
            for route in routes
            if route.holder is not None and not route.in_ring
        }:
            by_client = self._chain("fragment", self._by_bucket(family.client_byte, find, direct))
            rules.append(f"meta l4proto udp {family.ttl} >= {TO_HOLDER} {by_client}")
        return self._chain("fragment", rules)


def _tcp_hops(route: Route) -> int:
    """Return how often a TCP packet is passed on. That allows a second lap for closing connections, and views that differ."""
    return max(RING_MAX, 2 * route.tcp.size - 1)


def _is_last_due(lap: Lap, hops_done: int) -> bool:
    """Return whether a packet now goes to the node without a speaker. The last hop of a lap leads back to its start."""
    if lap.skips_last:  # The others may not have noticed its absence, and then rely on this node.
        return hops_done >= lap.size - 2
    return hops_done % lap.size >= lap.size - 2


def _datagram(family: _Family, to: Hop, ttl: int) -> str:
    key = f"{family.ip} saddr . {family.fragment_id} . {family.ttl}"
    number = int.from_bytes(to) if isinstance(to, bytes) else int(to)
    return f"jhash {key} mod {MODULUS} seed {(number << 8 | ttl) % MODULUS}"


def _reopen(fingerprint: str) -> str:
    """Return the rule that forgets a closed connection when a new one has its ports."""
    return f"{_SYN} {fingerprint} @closing delete @closing {{ {fingerprint} }} delete @open {{ {fingerprint} }}"


class _RouteMap(msgspec.Struct, frozen=True):
    """The elements of a map. They are computed only if the table lacks it."""

    routes: tuple[Route, ...]

    def __iter__(self) -> Iterator[str]:
        for route in self.routes:
            number = _number(route)
            yield from (f"{key} : {number}" for bucket, key in enumerate(_bucket_keys()) if route.buckets >> bucket & 1)


@cache
def _bucket_keys() -> list[int]:
    return [jhash(bytes([bucket]), 1) for bucket in range(BUCKETS)]


def _number(route: Route) -> int:
    """Return a number that depends only on where a route leads, so that a map stays valid when others change."""
    return int.from_bytes(shake_128(repr(replace(route, buckets=0)).encode()).digest(4))
