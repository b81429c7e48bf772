"""Renders the nftables rules, routing rules and routes of return paths. Pure.

A connection's mark names its path, and its packets have a mark only until they are routed (marks.py). A request is marked
before any reverse path filter, so that the filter finds the route back. A reply is marked after all such filters, because the
path's table has no route back to the Pod that sent it. See docs/development/decisions/0019-return-path.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from ipaddress import ip_network
from typing import Final

import msgspec

from config.gateway import LABEL, LAST_RESORT, ReturnPathNumbers
from metallb_py.kernel.netfilter.ruleset import Kind, Ruleset
from metallb_py.kernel.netlink.model import Action, Route, Rule
from speaker.decide.health import OFF_LINK
from speaker.return_path.marks import Marks, for_connections
from speaker.return_path.paths import ReturnPath

KIND: Final = Kind("inet", port=17476, lease_s=10, hook="type filter hook prerouting priority -310", name="metallb-py-replies")
"""The table of the return paths. Its own lease is renewed only to notice a deleted table."""
MARKING_LEASE_S: Final = 190 * 60
"""How long the rules outlast the last speaker: as long as the tunnel, through which the node may still get packets."""

_ICMP: Final = {4: 1, 6: 58}
_HOOKS: Final = {  # A chain that gets another priority needs another name.
    "before-filters": "type filter hook prerouting priority -305",
    "arriving": "type filter hook prerouting priority -140",  # After conntrack, and before kube-proxy's DNAT.
    "after-filters": "type filter hook prerouting priority 200",
    "from-node": "type route hook output priority 200",  # ICMP errors, and Pods with hostNetwork.
    "delivered": "type filter hook input priority -160",
    "routed": "type filter hook postrouting priority 90",  # An overlay's outer packet would inherit the mark.
}


class HostSetup(msgspec.Struct, frozen=True):
    """The node's settings that the return path rules depend on, such as marks, rp_filter and transparent proxies."""

    numbers: ReturnPathNumbers
    marks: Marks
    filtered: frozenset[ReturnPath] = frozenset()
    """The paths whose requests rp_filter would drop without src_valid_mark."""
    proxies: tuple[Rule, ...] = ()
    """The rules that deliver marked packets to a transparent proxy."""
    unrouted: frozenset[int] = frozenset()
    """The IP versions without a default route."""
    repeat_at: Mapping[int, int | None] = {}
    """For each IP version, the priority at which the routing rules are repeated ahead of others', if any (precedence.py)."""


def marking(paths: Collection[ReturnPath], host: HostSetup) -> Ruleset:
    """Return the nftables rules that mark connections and packets with their return path.

    Every packet from a client marks its connection, so they also cover connections that are already open.
    """
    if not paths:
        return Ruleset()
    chains: dict[str, list[str]] = {name: ["meta mark & 0 != @marking accept"] for name in _HOOKS}
    for path in paths:
        for chain, rule in _marking(path, host):
            chains[chain].append(f"meta nfproto ipv{path.gateway.version} {rule}")
    return Ruleset(chains, _HOOKS, leases={"marking": MARKING_LEASE_S})


def _marking(path: ReturnPath, host: HostSetup) -> Iterator[tuple[str, str]]:
    """Yield the nftables rules that set and clear one return path's marks, each after the name of its chain."""
    came_in = f'iifname "{path.link.name}"'
    family = "ip" if path.gateway.version == 4 else "ip6"
    to_pool = f"{family} daddr {{ {_pool_elements(path)} }}"

    connection_marks = for_connections(host.numbers)
    ours = _has("ct", connection_marks.mask, connection_marks.of(path))
    mark_connection = _set("ct", connection_marks.mask, connection_marks.of(path))

    mask = host.marks.mask
    mark = host.marks.of(path)
    marked = _has("meta", mask, mark)
    mark_packet = _set("meta", mask, mark)
    mark_hairpin = _set("meta", mask, mark | host.marks.hairpin)
    unmark = _set("meta", mask, 0)

    # Leave a packet alone that has a mark already. Its owner may compare all 32 bits, as Cilium does for its proxy.
    yield "before-filters", f"{came_in} {to_pool} meta mark 0 {mark_packet}"
    if path.gateway.version == 6:
        yield "before-filters", f"{came_in} icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} meta mark 0 {mark_packet}"
    yield "arriving", f"{came_in} {to_pool} ct direction original {mark_connection} {mark_packet} accept"
    yield "arriving", f"{came_in} {to_pool} ct direction reply {marked} {unmark}"
    for proxy, alias in _aliases(path, host):
        proxied = _has("meta", proxy.mask, proxy.mark)
        set_alias = _set("meta", proxy.mask | mask, alias)
        has_alias = _has("meta", mask, alias)
        restore_proxy_mark = _set("meta", mask, proxy.mark)
        yield "after-filters", f"{came_in} {proxied} {set_alias} accept"
        yield "delivered", f"{came_in} {has_alias} {restore_proxy_mark} accept"
    yield "after-filters", f"{ours} ct direction reply {came_in} {mark_hairpin} accept"
    yield "after-filters", f"{ours} ct direction reply {mark_packet} accept"
    yield "after-filters", f"{ours} {came_in} {mark_packet} accept"
    yield "from-node", f"{ours} ct direction reply {mark_packet} accept"
    yield "delivered", f"{ours} {unmark}"
    # Another program may have saved the packet's whole mark over the connection's.
    marked_for_path = _has("meta", host.marks.path_mask, mark)
    yield "routed", f"{marked_for_path} ct original {to_pool} {mark_connection} {unmark}"


def _pool_elements(path: ReturnPath) -> str:
    """Return a path's ranges as the elements of an nftables set."""
    elements = set()
    for span in path.ranges:
        element = f"{span.first}-{span.last}" if span.size > 1 else str(span.first)
        elements.add(element)
    return ", ".join(sorted(elements))


def _has(owner: str, mask: int, value: int) -> str:
    return f"{owner} mark & {mask:#x} == {value:#x}"


def _set(owner: str, mask: int, value: int) -> str:
    return f"{owner} mark set {owner} mark & {~mask & 0xFFFFFFFF:#x} | {value:#x}"


def _aliases(path: ReturnPath, host: HostSetup) -> list[tuple[Rule, int]]:
    """Return a substitute fwmark for each transparent proxy, which its packets carry during the route lookup.

    With src_valid_mark, the proxy's own rule would make the client look like a local address, and the packet like a forgery.
    """
    if path not in host.filtered:
        return []

    def is_free(mark: int) -> bool:
        return not any(proxy.matches(mark) for proxy in host.proxies)

    # Values in our five lowest bits lack the flag bit, so they belong to no path.
    spare_marks = (number * host.marks.hairpin for number in range(31, 0, -1))
    free_marks = filter(is_free, spare_marks)
    return list(zip(host.proxies, free_marks, strict=False))


def routing(path: ReturnPath, host: HostSetup) -> list[Rule]:
    """Return a return path's policy routing rules, in the order in which to add them.

    Marked replies use the path's table. Packets from clients skip it, and are routed as before.
    """
    version = path.gateway.version
    interface = path.link.name
    marks = host.marks
    first = host.numbers.priority
    table = host.numbers.table + path.number

    def reply_rules(priority: int, label: str = "") -> Iterator[Rule]:
        jump_target = priority + 2
        yield Rule(version, jump_target, Action.NOP, incoming=label)
        yield Rule(version, priority, Action.GOTO, jump_target, marks.of(path), marks.mask, interface)
        yield Rule(version, priority + 1, Action.LOOKUP, table, marks.of(path), marks.path_mask)

    rules = list(reply_rules(first))
    for proxy, alias in _aliases(path, host):
        rules.append(Rule(version, first, Action.LOOKUP, proxy.target, alias, marks.mask, interface))
    earlier_priority = host.repeat_at.get(version)
    if earlier_priority:
        rules += reply_rules(earlier_priority, LABEL)
    if version in host.unrouted:  # The kernel sends "fragmentation needed" only if it finds a route without the mark.
        rules.append(Rule(version, first + LAST_RESORT, Action.LOOKUP, table, incoming="lo", ip_protocol=_ICMP[version]))
    return rules


def routes(path: ReturnPath, numbers: ReturnPathNumbers) -> list[Route]:
    """Return the route to the gateway itself, those to clients in the VLAN, and last the one through the gateway."""
    table = numbers.table + path.number
    index = path.link.index
    to_gateway = Route(table, ip_network(path.gateway), index)
    to_local_clients = [Route(table, subnet, index) for subnet in path.subnets]
    through_gateway = Route(table, ip_network(OFF_LINK[path.gateway.version]), index, path.gateway)
    return [to_gateway, *to_local_clients, through_gateway]
