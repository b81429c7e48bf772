"""Renders the table that passes packets to other nodes. Pure.

It is in the netdev family, so it acts before conntrack and firewalls. It knows this node's connections by their fingerprints: the
`record` chains note every flow that stays here, and conntrack supplies those that are older than the rules.

A packet first goes to the holder of its bucket. If that does not know the connection, the packet goes round the bucket's
ring, and back to the holder, whose stack accepts or resets it. Its TTL says how far it has got, and is only ever lowered.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

import msgspec

from config.model import IPAddress
from speaker.decide.buckets import ALL, BUCKETS
from speaker.steering.flows import MODULUS, PROTOCOLS, Flow
from speaker.steering.moves import RING_MAX
from speaker.steering.routes import Device, Hop, Policy, Route
from speaker.steering.ruleset import EXPIRED, Kind, Ruleset, literal

KIND: Final = Kind("netdev", port=17473, lease_s=90, hook='type filter hook ingress device "lo" priority -20')
"""The lease outlasts the replacement of a speaker."""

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
    ),
}


def recording(policies: Mapping[IPAddress, Policy], seeds: Iterable[tuple[Flow, int]] = ()) -> Ruleset:
    """Return only the chains that note this node's connections. They must be in effect before conntrack is read."""
    table = _Table()
    for policy, addresses in _groups(policies):
        table.record(policy, addresses)
    return table.ruleset(policies, seeds)


def render(
    policies: Mapping[IPAddress, Policy],
    seeds: Iterable[tuple[Flow, int]] = (),
    watched: Collection[tuple[Device, IPAddress]] = (),
) -> Ruleset:
    """Return all rules. `seeds` are this node's flows with their fingerprints. Packets for the `watched` IPs are counted."""
    table = _Table()
    for device in sorted({device for device, _ in watched}, key=lambda one: one.name):
        for version in sorted({address.version for _, address in watched}):
            table.hook("pass", device, [ip for on, ip in watched if on == device and ip.version == version], "counter")
    for policy, addresses in _groups(policies):
        table.record(policy, addresses)
        table.forward(policy, addresses)
    return table.ruleset(policies, seeds)


def _groups(policies: Mapping[IPAddress, Policy]) -> Iterator[tuple[Policy, list[IPAddress]]]:
    groups: dict[tuple[int, Policy], list[IPAddress]] = defaultdict(list)
    for address, policy in policies.items():
        groups[address.version, policy].append(address)
    return ((policy, addresses) for (_, policy), addresses in groups.items())


def _idle_s(policy: Policy) -> int:
    return SHARED_IDLE_S if policy.shared else IDLE_S


class _Table:
    """Collects chains. Those with the same rules are made once."""

    def __init__(self) -> None:
        self._chains: dict[str, list[str]] = {}
        self._names: dict[tuple[str, ...], str] = {}
        self._hooks: dict[str, str] = {}
        self._sets: dict[str, str] = {}

    def ruleset(self, policies: Mapping[IPAddress, Policy], seeds: Iterable[tuple[Flow, int]]) -> Ruleset:
        elements: dict[str, list[str]] = defaultdict(list)
        for flow, fingerprint in seeds:
            idle_s = _idle_s(policies[flow.address]) if flow.state == "ESTABLISHED" else BRIEF_S
            name = "opening" if flow.state.startswith("SYN") else "closing" if flow.state in _CLOSING else "open"
            if len(elements[name]) < FLOWS_MAX // 2:
                elements[name].append(f"{fingerprint} timeout {idle_s}s")
        return Ruleset(self._chains, self._hooks, self._sets, elements=elements)

    def hook(self, stage: str, device: Device, addresses: list[IPAddress], action: str) -> None:
        """Apply an action to the frames for these IPs. Flooded frames and those of a VLAN above the device do not count."""
        for index, port in device.ports if addresses else ():
            ip, name = _FAMILIES[addresses[0].version].ip, f"{stage}-at-{index}"
            self._hooks[name] = f'type filter hook ingress device "{port}" priority {-10 if stage == "pass" else -9}'
            for frame in ("ether", f"vlan id {literal({0, device.vlan})} vlan"):  # VLAN 0 is a mere priority tag.
                ours = f"ether daddr {device.mac.hex(':')} {frame} type {ip} {ip} daddr {literal(addresses)}"
                self._chains.setdefault(name, [EXPIRED]).append(f"{ours} {action}")

    def _chain(self, stem: str, rules: Iterable[str], verdict: str = "goto") -> str:
        """Return a verdict that continues with these rules."""
        key = (stem, *rules)
        name = self._names.setdefault(key, f"{stem}-{sum(one[0] == stem for one in self._names)}")
        self._chains[name] = list(key[1:])
        return f"{verdict} {name}"

    def record(self, policy: Policy, addresses: list[IPAddress]) -> None:
        """Add the rules that follow the connections which stay on this node."""
        if not policy.tracks:
            return
        family = _FAMILIES[addresses[0].version]
        tcp, udp = family.fingerprint("tcp"), family.fingerprint("udp")
        keep_open = f"update @open {{ {tcp} timeout {_idle_s(policy)}s }}"
        rules = (
            f"meta l4proto udp update @open {{ {udp} timeout {BRIEF_S}s }}",
            "meta l4proto != tcp accept",
            f"{_SYN} update @opening {{ {tcp} }} accept",
            f"tcp flags & (fin | rst) != 0 delete @open {{ {tcp} }} update @closing {{ {tcp} }} accept",
            f"{tcp} @open {keep_open} accept",
            f"{tcp} @closing update @closing {{ {tcp} }} accept",
            f"{tcp} @opening {keep_open} delete @opening {{ {tcp} }}",
        )
        self._sets |= dict.fromkeys(_KNOWN, _SET.format(size=FLOWS_MAX, timeout=BRIEF_S))
        for device, _ in policy.routes:
            self.hook("record", device, addresses, self._chain("record", rules))

    def forward(self, policy: Policy, addresses: list[IPAddress]) -> None:
        """Add the rules that pass packets on."""
        family = _FAMILIES[addresses[0].version]
        self._sets["fragments"] = _SET.format(size=1 << 16, timeout=2)
        for device, routes in policy.routes:
            rules = [f"{family.ip} saddr {literal(policy.nodes)} accept"] if policy.nodes else []  # Data path probes.
            rules.append(f"{family.ttl} {FROM_RELEASE_0_4} accept")
            rules.append(f"{family.later_fragment} {self._later_fragments(family, device, routes)}")
            rules += self._by_protocol(family, device, routes, policy, quoted=False)
            rules.append(
                f"{family.error} {self._chain('icmp', self._by_protocol(family, device, routes, policy, quoted=True))}"
            )
            self.hook("pass", device, addresses, self._chain("steer", rules))

    def _by_protocol(
        self, family: _Family, device: Device, routes: tuple[Route, ...], policy: Policy, *, quoted: bool
    ) -> list[str]:
        """Return rules that keep the packets of known connections, and send the others down their bucket's route."""
        found = []
        for protocol in PROTOCOLS:
            fingerprint, rules = family.fingerprint(protocol, quoted=quoted), []
            if policy.tracks:
                rules += [f"{_SYN} delete @closing {{ {fingerprint} }}"] if protocol == "tcp" and not quoted else []
                rules += [f"{fingerprint} @{name} accept" for name in (_KNOWN if protocol == "tcp" else _KNOWN[:1])]
            if protocol == "udp" or policy.by_client:
                bucket = family.quoted_client_byte if quoted else family.client_byte
            else:
                bucket = family.quoted_port_byte if quoted else "@th,8,8"
            for route in routes:
                onward = self._route(family, device, route, policy, protocol)
                rules.append(f"{_in(bucket, route.buckets)} {onward}")
            match = f"{family.quoted_protocol} {PROTOCOLS[protocol]}" if quoted else f"meta l4proto {protocol}"
            found.append(f"{match} {self._chain(protocol, rules)}")
        return found

    def _route(self, family: _Family, device: Device, route: Route, policy: Policy, protocol: str) -> str:
        """Return the verdict for a packet whose connection is not known here."""
        rules, ttl, shared, search = [], family.ttl, policy.shared, protocol == "tcp" or policy.udp
        # A node in the ring takes the new connections that reach it, of a share only if its holder returns them.
        if route.size:
            rules.append(f"{_SYN} {ttl} < {TO_HOLDER - 1} accept" if shared and route.holder else f"{_SYN} accept")
        if route.holder is not None and (shared or search):
            rules.append(f"{ttl} >= {TO_HOLDER - 1} {self._pass(family, device, route.holder, TO_HOLDER)}")
        following = route.next if protocol == "tcp" else route.udp_next
        if following is not None and search:  # Every new UDP flow goes round, so just once. TCP allows for views that differ.
            last = ROUND_THE_RING - (RING_MAX if protocol == "tcp" else route.udp_size) + 1
            onward = self._pass(family, device, following, ROUND_THE_RING)
            rules.append(f"{ttl} {last}-{255 if route.holder is None else TO_HOLDER} {onward}")
        if route.holder is not None:
            back = self._pass(family, device, route.holder, ROUND_THE_RING)
            rules.append(f"{ttl} {ROUND_THE_RING - RING_MAX}-{TO_HOLDER} {back}")
        return self._chain("route", rules)

    def _pass(self, family: _Family, device: Device, to: Hop, ttl: int) -> str:
        """Return a verdict that sends the packet to a neighbor, and remembers it for the further fragments of its datagram."""
        rules = [
            f"{family.first_fragment} add @fragments {{ {_datagram(family, to, ttl)} }}",
            f"{family.ttl} > {ttl} {family.ttl} set {ttl}",
        ]
        if isinstance(to, bytes):  # This form of `fwd` leaves the TTL as it is, and nft cannot subtract.
            lower = [f"{family.ttl} {one} {family.ttl} set {one - 1} return" for one in range(TO_HOLDER, 1, -1)]
            rules.append(self._chain("lower-ttl", [*lower, "drop"], "jump"))
            rules.append(f'ether saddr set {device.mac.hex(":")} ether daddr set {to.hex(":")} fwd to "{device.name}"')
        else:
            rules.append(f'fwd {family.ip} to {to} device "{device.name}"')
        return self._chain("to", rules)

    def _later_fragments(self, family: _Family, device: Device, routes: tuple[Route, ...]) -> str:
        """They have no ports, and follow the first fragment. Of UDP they may overtake it, unless a node drains."""
        hops = dict.fromkeys(to for route in routes for to in (route.holder, route.next, route.udp_next) if to is not None)
        rules = [
            f"{_datagram(family, to, ttl)} @fragments {self._pass(family, device, to, ttl)}"
            for to in hops
            for ttl in (TO_HOLDER, ROUND_THE_RING)
        ]
        for route in routes:
            if route.holder is not None and not route.size:
                from_client = f"meta l4proto udp {family.ttl} >= {TO_HOLDER} {_in(family.client_byte, route.buckets)}"
                rules.append(f"{from_client} {self._pass(family, device, route.holder, TO_HOLDER)}")
        return self._chain("fragment", rules)


def _datagram(family: _Family, to: Hop, ttl: int) -> str:
    key = f"{family.ip} saddr . {family.fragment_id} . {family.ttl}"
    number = int.from_bytes(to) if isinstance(to, bytes) else int(to)
    return f"jhash {key} mod {MODULUS} seed {(number << 8 | ttl) % MODULUS}"


def _in(byte: str, buckets: int) -> str:
    return "" if buckets == ALL else f"{byte} {literal(one for one in range(BUCKETS) if buckets >> one & 1)}"
