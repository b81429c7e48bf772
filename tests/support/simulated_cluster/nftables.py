"""Runs the speaker's nftables rules on a packet. It reads their text, so the rules are tested and not what was meant by them.

It knows only the expressions that the speaker writes, and rejects any other. Packets are whole TCP segments and UDP datagrams
without a VLAN tag. tests/interop/test_lap.py has the real kernel, also with fragments and ICMP errors.
"""

from __future__ import annotations

import math
import operator
import random
import re
from collections.abc import Callable, Iterable
from functools import cache, lru_cache
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from config.model import IPAddress
from metallb_py.kernel.netfilter import ruleset
from metallb_py.kernel.netfilter.flows import Flow, jhash
from metallb_py.kernel.netfilter.ruleset import Kind, Outline, Ruleset
from tests.support.simulated_cluster.world import World

CLIENT_TTL: Final = 64


class Packet:
    """A client's packet, which rules may change. `flag` is syn, ack or rst for TCP, and empty for UDP.

    Rules compare the IPs as numbers, which hash much faster.
    """

    __slots__ = ("copy", "daddr", "flag", "flow", "interface", "is_known", "priority", "saddr", "sender", "ttl", "version")

    def __init__(self, flow: Flow) -> None:
        self.flow = flow
        self.version = flow.address.version
        self.saddr = int(flow.client)
        self.daddr = int(flow.address)

    def reset(self, flag: str) -> Packet:
        """Make this the next packet of its flow."""
        self.flag = flag
        self.ttl = CLIENT_TTL
        self.arrive("", b"", is_known=False)
        return self

    def arrive(self, interface: str, sender: bytes, *, is_known: bool) -> None:
        """Bring it to a node, from a source MAC address. `is_known` says whether conntrack has its connection there."""
        self.interface = interface
        self.sender = sender
        self.is_known = is_known
        self.priority = 0
        self.copy: Copy | None = None


class Copy(NamedTuple):
    """What `dup` has sent."""

    gateway: IPAddress
    ttl: int


class Verdict(NamedTuple):
    """`to` is the Pod's IP for `dnat`."""

    action: str
    to: IPAddress | None = None


ACCEPT: Final = Verdict("accept")
DROP: Final = Verdict("drop")
RETURN: Final = Verdict("return")


class Table:
    """A table in a node's kernel. It outlives the speaker."""

    def __init__(self, kind: Kind, world: World, chance: random.Random) -> None:
        self.kind = kind
        self.rules = Ruleset()
        self.chance = chance
        self.maps: dict[str, dict[str, str]] = {}
        self.found: dict[Packet, tuple[int, float]] = {}
        """The map `found`: each flow's node, and when it expires."""
        self._world = world
        self._sets: dict[str, dict[object, float]] = {"lease": {}}
        """When each element expires."""
        self._timeouts_s: dict[str, float] = {"lease": kind.lease_s}
        self._leases = ("lease",)
        self._hooked: dict[str, list[str]] = {}
        self._compiled: dict[str, list[list[Step]]] = {}

    def commit(self, rules: Ruleset) -> None:
        """Do what the script of ruleset.py does: sets keep their elements unless they are refilled."""
        self.rules = Ruleset(rules.chains, rules.hooks, rules.sets)
        self.maps = {name: self.maps[name] for name in rules.constant if name in self.maps}
        for name in rules.maps.keys() - self.maps.keys():
            self.maps[name] = dict(element.split(" : ") for element in rules.elements.get(name, ()))
        self._sets = {name: self._sets.get(name, {}) for name in (*rules.sets, *rules.leases, "lease")}
        for name in rules.refilled:
            self._sets[name] = dict.fromkeys(map(int, rules.elements[name]), math.inf)
        self._leases = (*rules.leases, "lease")
        self._timeouts_s |= rules.leases
        for name, declaration in (*rules.sets.items(), *rules.maps.items()):
            if timeout := re.search(r"timeout (\d+)([sm])", declaration):
                self._timeouts_s[name] = int(timeout[1]) * (60 if timeout[2] == "m" else 1)
        self._hooked = {}
        self._compiled = {}
        self.renew()

    def renew(self) -> None:
        for name in self._leases:
            self.update(name, 0)

    def listing(self) -> str:
        return ruleset.script(self.kind, Outline(), self.rules)

    def contains(self, name: str, element: object) -> bool:
        return name in self._sets and self._sets[name].get(element, 0) > self._world.now

    def update(self, name: str, element: object) -> None:
        self._sets[name][element] = self._world.now + self._timeouts_s[name]

    def expire(self, name: str) -> None:
        self._sets.get(name, {}).clear()

    def found_at(self, packet: Packet) -> int | None:
        node, expires_at = self.found.get(packet, (None, 0))
        return node if expires_at > self._world.now else None

    def remember(self, packet: Packet) -> None:
        """An update of a map's element renews it, and keeps its value."""
        self.found[packet] = (self.found_at(packet) or packet.priority, self._world.now + self._timeouts_s["found"])

    def run(self, hook: str, packet: Packet) -> Verdict:
        """Run the base chains whose hook contains a text, in the order of their priorities."""
        if hook not in self._hooked:
            hooks = self.rules.hooks
            chains = [chain for chain in hooks if hook in hooks[chain]]
            self._hooked[hook] = sorted(chains, key=lambda chain: int(hooks[chain].rpartition(" ")[2]))
        for chain in self._hooked[hook]:
            verdict = self.run_chain(chain, packet)
            if verdict is not ACCEPT and verdict is not RETURN:
                return verdict
        return ACCEPT

    def run_chain(self, chain: str, packet: Packet) -> Verdict:
        if chain not in self._compiled:
            rules = map(_compile, self.rules.chains[chain])
            self._compiled[chain] = [steps for steps in rules if _never not in steps]
        for steps in self._compiled[chain]:
            for step in steps:
                result = step(packet, self)
                if result is False:
                    break
                if result is not True and result is not None:
                    return result
        return RETURN


Step = Callable[[Packet, Table], Verdict | bool | None]
"""A match returns whether it matches, a statement None, and a verdict itself."""

_EXPRESSIONS: list[tuple[re.Pattern[str], Callable[..., Step]]] = []
_SET: Final = r"\{([^}]*)\}"
_FLOW: Final = r"jhash ip6? saddr \. ip6? daddr \. th sport \. th dport mod \d+ seed \d+"
_IP_HASH: Final = r"jhash ip6? daddr mod \d+ seed \d+"
_FRONTEND: Final = r"ip6? daddr \. meta l4proto \. th dport"
_TTL: Final = "(?:ip ttl|ip6 hoplimit)"
_COMPARISONS: Final = {"<": operator.lt, "!=": operator.ne, ">=": operator.ge, None: operator.eq}


@lru_cache(maxsize=1 << 13)
def _compile(rule: str) -> list[Step]:
    steps = []
    rest = rule.replace("\n", " ") + " "
    while rest := rest.lstrip():
        for pattern, make_step in _EXPRESSIONS:
            if found := pattern.match(rest):
                steps.append(make_step(*found.groups()))
                rest = rest[found.end() :]
                break
        else:
            raise NotImplementedError(f"the simulation does not know the nftables expression at: {rest}")
    return steps


def _expression(pattern: str) -> Callable[[Callable[..., Step]], None]:
    """Register a function that makes a step from the groups of a pattern."""
    return lambda make_step: _EXPRESSIONS.append((re.compile(pattern + " "), make_step))


def _elements(text: str) -> Iterable[str]:
    return (element.strip() for element in text.split(","))


_address = cache(ip_address)
_text_of = cache(str)


def _frontend(flow: Flow) -> str:
    return f"{_text_of(flow.address)} . {flow.protocol} . {flow.port}"


# Matches.


def _never(_packet: Packet, _table: Table) -> bool:
    return False


@_expression(r"(?:icmp type|icmpv6 type|ct state untracked|ct state invalid|ct direction reply|meta iifkind) .*")
def _not_modelled() -> Step:
    return _never


@_expression(r"meta mark & 0 != @(\w*lease)")
def _lease_is_over(name: str) -> Step:
    return lambda _, table: not table.contains(name, 0)


@_expression(r"iifname (!= )?(?:\{([^}]*)\}|(\S+))")
def _arrived_on(negated: str | None, elements: str | None, name: str | None) -> Step:
    names = {text.strip('"') for text in _elements(elements or name)}
    wanted = not negated
    return lambda packet, _: (packet.interface in names) is wanted


@_expression(r"ct status (?:confirmed|assured)")
def _is_known() -> Step:
    return lambda packet, _: packet.is_known


@_expression(r"udp dport (\d+)")
def _udp_port(port: str) -> Step:
    return lambda packet, _: packet.flow.protocol == "udp" and packet.flow.port == int(port)


@_expression(r"(?:ether type|meta protocol) (ip6?)")
def _family(name: str) -> Step:
    version = 4 if name == "ip" else 6
    return lambda packet, _: packet.version == version


@_expression(r"ip6? daddr \{([^}]*-[^}]*)\}")
def _destination_between(elements: str) -> Step:
    spans = [[int(_address(text)) for text in span.split("-")] for span in _elements(elements)]
    return lambda packet, _: any(first <= packet.daddr <= last for first, last in spans)


@_expression(r"ip6? (saddr|daddr) @(\w+)")
def _address_in_set(field: str, name: str) -> Step:
    read = operator.attrgetter(field)
    return lambda packet, table: table.contains(name, read(packet))


@_expression(r"ip6? saddr \{([^}]*/[^}]*)\}")
def _source_in(elements: str) -> Step:
    networks = [ip_network(text) for text in _elements(elements)]
    return lambda packet, _: any(packet.flow.client in network for network in networks)


@_expression(rf"ip6? (saddr|daddr) (!= )?{_SET}")
def _address_in(field: str, negated: str | None, elements: str) -> Step:
    addresses = {int(_address(text)) for text in _elements(elements)}
    read = operator.attrgetter(field)
    wanted = not negated
    return lambda packet, _: (read(packet) in addresses) is wanted


@_expression(rf"ip6? saddr \. ip6? daddr {_SET}")
def _pair_in(elements: str) -> Step:
    pairs = {tuple(int(_address(text)) for text in pair.split(" . ")) for pair in _elements(elements)}
    return lambda packet, _: (packet.saddr, packet.daddr) in pairs


@_expression(rf"{_FRONTEND} {_SET}")
def _frontend_in(elements: str) -> Step:
    frontends = frozenset(_elements(elements))
    return lambda packet, _: _frontend(packet.flow) in frontends


@_expression(r"meta l4proto (!= )?(tcp|udp|\{ tcp, udp \})")
def _protocol(negated: str | None, protocols: str) -> Step:
    return lambda packet, _: (packet.flow.protocol in protocols) != bool(negated)


@_expression(rf"th dport {_SET}")
def _port_in(elements: str) -> Step:
    ports = frozenset(map(int, _elements(elements)))
    return lambda packet, _: packet.flow.port in ports


@_expression(r"tcp flags & \(syn \| ack\) == syn")
def _is_syn() -> Step:
    return lambda packet, _: packet.flag == "syn"


@_expression(rf"{_TTL} (\d+)-(\d+)")
def _ttl_between(low: str, high: str) -> Step:
    ttls = range(int(low), int(high) + 1)
    return lambda packet, _: packet.ttl in ttls


@_expression(rf"{_TTL} (?:(<|>=|!=) )?(\d+)")
def _ttl_compares(comparison: str | None, text: str) -> Step:
    compare = _COMPARISONS[comparison]
    ttl = int(text)
    return lambda packet, _: compare(packet.ttl, ttl)


@_expression(r"meta priority (!= )?@(\w+)")
def _priority_in(negated: str | None, name: str) -> Step:
    wanted = not negated
    return lambda packet, table: table.contains(name, packet.priority) is wanted


@_expression(r"meta priority (\d+)")
def _priority_is(text: str) -> Step:
    priority = int(text)
    return lambda packet, _: packet.priority == priority


@_expression(rf"{_FLOW} @(\w+)")
def _flow_in(name: str) -> Step:
    return lambda packet, table: table.contains(name, packet)


@_expression(rf"{_IP_HASH} != @(\w+)")
def _ip_not_in(name: str) -> Step:
    return lambda packet, table: not table.contains(name, packet.daddr)


@_expression(r"numgen random mod (\d+) 0")
def _one_in(text: str) -> Step:
    return lambda _, table: table.chance.randrange(int(text)) == 0


# Statements.


@_expression(
    r"(?:meta mark set (?:meta mark \| 0x4000|0)|@th,16,16 set \S+ \^ 0xffff|meta pkttype host|limit rate .*? packets)"
)
def _without_effect_here() -> Step:
    return lambda *_: None


@_expression(rf"update @found \{{ {_FLOW} : meta priority \}}")
def _remember() -> Step:
    return lambda packet, table: table.remember(packet)


@_expression(rf"delete @found \{{ {_FLOW} : meta priority \}}")
def _forget() -> Step:
    def forget(packet: Packet, table: Table) -> None:
        table.found.pop(packet, None)

    return forget


@_expression(rf"(?:add|update) @(\w+) \{{ (?:({_FLOW})|({_IP_HASH})|(meta priority)|meta mark & 0) \}}")
def _update(name: str, flow: str | None, ip: str | None, priority: str | None) -> Step:
    def update(packet: Packet, table: Table) -> None:
        table.update(name, packet if flow else packet.daddr if ip else packet.priority if priority else 0)

    return update


@_expression(r'dup to meta priority map @(\w+) device "\S+"')
def _send_copy(name: str) -> Step:
    def send_copy(packet: Packet, table: Table) -> bool:
        gateway = table.maps[name].get(str(packet.priority))
        if gateway is not None:
            packet.copy = Copy(_address(gateway), packet.ttl - 1)
        return gateway is not None

    return send_copy


@_expression(rf"(?:({_TTL})|meta priority) set (\d+)")
def _set_number(is_ttl: str | None, text: str) -> Step:
    field = "ttl" if is_ttl else "priority"
    number = int(text)
    return lambda packet, _: setattr(packet, field, number)


@cache
def _hash_of_byte(byte: int, seed: int) -> int:
    return jhash(bytes([byte]), seed)


@_expression(r"meta priority set jhash (@th,8,8|@nh,120,8|@nh,184,8) mod \d+ seed (\d+)")
def _set_priority_from_byte(byte: str, seed: str) -> Step:
    """The byte is the last of the source port, or of the source IP."""

    def set_priority(packet: Packet, _: Table) -> None:
        flow = packet.flow
        value = flow.client_port if byte == "@th,8,8" else int(flow.client)
        packet.priority = _hash_of_byte(value & 0xFF, int(seed))

    return set_priority


@_expression(r"meta priority set (?:meta priority|(ether saddr)) map @(\S+)")
def _set_priority_from_map(by_sender: str | None, name: str) -> Step:
    def look_up(packet: Packet, table: Table) -> bool:
        value = table.maps[name].get(packet.sender.hex(":") if by_sender else str(packet.priority))
        if value is not None:
            packet.priority = int(value)
        return value is not None

    return look_up


@_expression(r"meta priority set ip6? daddr map @(\S+)")
def _set_priority_by_ip(name: str) -> Step:
    def look_up(packet: Packet, table: Table) -> bool:
        value = table.maps[name].get(_text_of(packet.flow.address))
        if value is not None:
            packet.priority = int(value)
        return value is not None

    return look_up


@_expression(rf"meta priority set {_FLOW} map @found")
def _set_priority_from_found() -> Step:
    def look_up(packet: Packet, table: Table) -> bool:
        node = table.found_at(packet)
        if node is not None:
            packet.priority = node
        return node is not None

    return look_up


# Verdicts.


@_expression(r"(accept|drop|return)")
def _verdict(name: str) -> Step:
    verdict = {"accept": ACCEPT, "drop": DROP, "return": RETURN}[name]
    return lambda *_: verdict


@_expression(r"goto (\S+)")
def _goto(chain: str) -> Step:
    return lambda packet, table: table.run_chain(chain, packet)


@_expression(r"jump (\S+)")
def _jump(chain: str) -> Step:
    def jump(packet: Packet, table: Table) -> Verdict | None:
        verdict = table.run_chain(chain, packet)
        return None if verdict is RETURN else verdict

    return jump


@_expression(rf"dnat ip6? to {_FRONTEND} map @(\S+)")
def _translate(name: str) -> Step:
    def translate(packet: Packet, table: Table) -> Verdict | bool:
        backend = table.maps[name].get(_frontend(packet.flow))
        if backend is None:
            return False
        address, _, _port = backend.partition(" . ")
        return Verdict("dnat", _address(address))

    return translate
