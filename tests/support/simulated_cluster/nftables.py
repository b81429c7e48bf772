"""Runs the speaker's nftables rules on a packet. It reads their text, so the rules are tested and not what was meant by them.

It knows only the expressions that the speaker writes, and rejects any other. Packets are whole TCP segments and UDP datagrams
without a VLAN tag. tests/interop/test_steering_rules.py has the real kernel, also with fragments and ICMP errors.
"""

from __future__ import annotations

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

    __slots__ = ("_fingerprint", "daddr", "flag", "flow", "mac", "priority", "saddr", "ttl", "version")

    def __init__(self, flow: Flow) -> None:
        self.flow = flow
        self.version = flow.address.version
        self.saddr = int(flow.client)
        self.daddr = int(flow.address)
        self._fingerprint: int | None = None

    def reset(self, flag: str) -> Packet:
        """Make this the next packet of its flow."""
        self.flag = flag
        self.ttl = CLIENT_TTL
        self.priority = 0
        self.mac = b""
        return self

    @property
    def fingerprint(self) -> int:
        if self._fingerprint is None:
            self._fingerprint = self.flow.fingerprint
        return self._fingerprint


class Verdict(NamedTuple):
    """`to` is the end of the tunnel for `fwd`, and the Pod's IP for `dnat`."""

    action: str
    to: IPAddress | bytes | None = None


ACCEPT: Final = Verdict("accept")
DROP: Final = Verdict("drop")
RETURN: Final = Verdict("return")


class Table:
    """A table in a node's kernel. It outlives the speaker."""

    def __init__(self, kind: Kind, world: World, chance: random.Random) -> None:
        self.kind = kind
        self.rules = Ruleset()
        self.counted = 0
        self.chance = chance
        self.maps: dict[str, dict[str, str]] = {}
        self.trace: list[str] = []
        """The chains that the last packet has entered."""
        self._world = world
        self._sets: dict[str, dict[int, float]] = {"lease": {}}
        """When each element expires."""
        self._timeouts_s: dict[str, float] = {"lease": kind.lease_s}
        self._leases = ("lease",)
        self._hooked: dict[str, list[str]] = {}
        self._compiled: dict[str, list[list[Step]]] = {}

    def commit(self, rules: Ruleset, *, partial: bool) -> None:
        """Do what the script of ruleset.py does: sets keep their elements, and a partial one deletes nothing."""
        if partial:
            before = self.rules
            chains = {**before.chains, **rules.chains}
            self.rules = Ruleset(chains, {**before.hooks, **rules.hooks}, {**before.sets, **rules.sets})
        else:
            self.rules = Ruleset(rules.chains, rules.hooks, rules.sets)
            self.maps = {name: self.maps[name] for name in rules.constant if name in self.maps}
            self.counted = 0
        for name in rules.maps:
            if name not in self.maps:
                self.maps[name] = dict(element.split(" : ") for element in rules.elements[name])
        self._sets = {name: self._sets.get(name, {}) for name in (*self.rules.sets, *rules.leases, "lease")}
        self._leases = (*rules.leases, "lease")
        self._timeouts_s |= rules.leases
        for name, declaration in rules.sets.items():
            self._timeouts_s[name] = int(re.search(r"timeout (\d+)s", declaration)[1])
        self._hooked = {}
        self._compiled = {}
        self.renew()

    def renew(self) -> None:
        for name in self._leases:
            self.update(name, 0)

    def listing(self) -> str:
        return ruleset.script(self.kind, Outline(), self.rules).replace(" counter", f" counter packets {self.counted}")

    def contains(self, name: str, element: int) -> bool:
        return name in self._sets and self._sets[name].get(element, 0) > self._world.now

    def update(self, name: str, element: int, timeout_s: float | None = None) -> None:
        self._sets[name][element] = self._world.now + (timeout_s or self._timeouts_s[name])

    def delete(self, name: str, element: int) -> None:
        self._sets[name].pop(element, None)

    def has_set(self, name: str) -> bool:
        return name in self._sets

    def run(self, hook: str, packet: Packet) -> Verdict:
        """Run the base chains whose hook contains a text, in the order of their priorities."""
        self.trace.clear()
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
        self.trace.append(chain)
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
_FINGERPRINT: Final = r"jhash ip6? saddr \. ip6? daddr \. th sport \. th dport mod \d+ seed \d+"
_FRONTEND: Final = r"ip6? daddr \. meta l4proto \. th dport"
_TTL: Final = "(?:ip ttl|ip6 hoplimit)"
_COMPARISONS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge, None: operator.eq}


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


def _mac(text: str) -> bytes:
    return bytes.fromhex(text.replace(":", ""))


_address = cache(ip_address)
_text_of = cache(str)


def _frontend(flow: Flow) -> str:
    return f"{_text_of(flow.address)} . {flow.protocol} . {flow.port}"


# Matches.


def _never(_packet: Packet, _table: Table) -> bool:
    return False


@_expression(r"(?:ip frag-off|frag frag-off|icmp type|icmpv6 type|vlan id) .*")
def _fragment_error_or_tag() -> Step:
    return _never


@_expression(r"meta mark & 0 != @(\w*lease)")
def _lease_is_over(name: str) -> Step:
    return lambda _, table: not table.contains(name, 0)


@_expression(r"ether daddr ([\da-f:]{17})")
def _destination_mac(text: str) -> Step:
    mac = _mac(text)
    return lambda packet, _: packet.mac == mac


@_expression(r"(?:ether type|meta protocol) (ip6?)")
def _family(name: str) -> Step:
    version = 4 if name == "ip" else 6
    return lambda packet, _: packet.version == version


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


@_expression(r"tcp flags & \((?:(syn) \| ack\) == syn|fin \| (rst)\) != 0)")
def _flag(syn: str | None, rst: str | None) -> Step:
    flag = syn or rst
    return lambda packet, _: packet.flag == flag


@_expression(rf"{_TTL} (\d+)-(\d+)")
def _ttl_between(low: str, high: str) -> Step:
    ttls = range(int(low), int(high) + 1)
    return lambda packet, _: packet.ttl in ttls


@_expression(rf"{_TTL} {_SET}")
def _ttl_in(elements: str) -> Step:
    ttls = frozenset(map(int, _elements(elements)))
    return lambda packet, _: packet.ttl in ttls


@_expression(rf"{_TTL} (?:([<>]=?) )?(\d+)")
def _ttl_compares(comparison: str | None, text: str) -> Step:
    compare = _COMPARISONS[comparison]
    ttl = int(text)
    return lambda packet, _: compare(packet.ttl, ttl)


@_expression(r"meta priority (\d+)")
def _priority_is(text: str) -> Step:
    priority = int(text)
    return lambda packet, _: packet.priority == priority


@_expression(rf"{_FINGERPRINT} @(\w+)")
def _fingerprint_in(name: str) -> Step:
    return lambda packet, table: table.contains(name, packet.fingerprint)


@_expression(r"numgen random mod (\d+) 0")
def _one_in(text: str) -> Step:
    return lambda _, table: table.chance.randrange(int(text)) == 0


# Statements.


@_expression(r"counter")
def _counter() -> Step:
    def count(_: Packet, table: Table) -> None:
        table.counted += 1

    return count


@_expression(r"meta mark set meta mark \| 0x4000")
def _without_effect_here() -> Step:
    return lambda *_: None


@_expression(rf"update @(\w+) \{{ {_FINGERPRINT}(?: timeout (\d+)(m?s))? \}}")
def _update(name: str, timeout: str | None, unit: str | None) -> Step:
    timeout_s = timeout and int(timeout) / (1000 if unit == "ms" else 1)
    return lambda packet, table: table.update(name, packet.fingerprint, timeout_s)


@_expression(rf"delete @(\w+) \{{ {_FINGERPRINT} \}}")
def _delete(name: str) -> Step:
    return lambda packet, table: table.delete(name, packet.fingerprint)


@_expression(rf"(?:({_TTL})|meta priority) set (\d+)")
def _set_number(is_ttl: str | None, text: str) -> Step:
    field = "ttl" if is_ttl else "priority"
    number = int(text)
    return lambda packet, _: setattr(packet, field, number)


@_expression(r"ether daddr set (\S+)")
def _set_destination_mac(text: str) -> Step:
    mac = _mac(text)
    return lambda packet, _: setattr(packet, "mac", mac)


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


@_expression(r"meta priority set meta priority map @(\S+)")
def _set_priority_from_map(name: str) -> Step:
    def look_up(packet: Packet, table: Table) -> bool:
        value = table.maps[name].get(str(packet.priority))
        if value is not None:
            packet.priority = int(value)
        return value is not None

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


@_expression(r'fwd to "\S+"')
def _forward_frame() -> Step:
    return lambda packet, _: Verdict("fwd", packet.mac)


@_expression(rf"dnat ip6? to {_FRONTEND} map @(\S+)")
def _translate(name: str) -> Step:
    def translate(packet: Packet, table: Table) -> Verdict | bool:
        backend = table.maps[name].get(_frontend(packet.flow))
        if backend is None:
            return False
        address, _, _port = backend.partition(" . ")
        return Verdict("dnat", _address(address))

    return translate
