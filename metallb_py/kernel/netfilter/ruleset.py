"""The content of an nftables table, and the script that puts it in place of what the table has. Pure.

Each table has a *lease*: a set whose only element expires unless the speaker renews it, which disables the rules.
Sets are declared with `typeof`, and maps have names. Otherwise nft 1.0.6, which kube-proxy uses, crashes on our tables.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Final

import msgspec

from config.model import IPAddress

NAME: Final = "metallb-py"
EXPIRED: Final = "meta mark & 0 != @lease accept"
"""Skips the rules after it once the lease has expired. `meta mark & 0` is always 0, the lease's only element."""


FAMILIES: Final = {"inet": 1, "ip": 2, "netdev": 5, "ip6": 10}
"""The numbers by which netlink knows the families."""


class Kind(msgspec.Struct, frozen=True):
    """A table and its lease. A datagram to `port` on loopback renews that for `lease_s`, in a base chain with this `hook`."""

    family: str
    port: int
    lease_s: int
    hook: str
    name: str = NAME

    def __str__(self) -> str:
        return f"{self.family} {self.name}"

    @property
    def loopback(self) -> str:
        """The address of the lease's datagrams."""
        return "::1" if self.family == "ip6" else "127.0.0.1"


class Tee(msgspec.Struct, frozen=True):
    """A `chain` that sends a copy of a packet through a `device`, to the gateway for the packet's `meta priority`."""

    chain: str
    device: str
    gateways: Mapping[int, IPAddress]


class Ruleset(msgspec.Struct, frozen=True):
    """The rules of each chain and the hook of each base chain; the declaration of each set or map, and elements for them.

    Loading replaces the elements of a map, and of the sets in `refilled`. It adds to those of other sets. A `constant` map is
    named after its content, and filled only once. `leases` has the seconds of further sets like the table's own lease, for
    rules that must stop matching sooner. The rules `on_datagram` get what Table.send() sends, instead of the lease.
    """

    chains: Mapping[str, Collection[str]] = {}
    hooks: Mapping[str, str] = {}
    sets: Mapping[str, str] = {}
    maps: Mapping[str, str] = {}
    elements: Mapping[str, Iterable[object]] = {}
    constant: Collection[str] = ()
    leases: Mapping[str, int] = {}
    refilled: Collection[str] = ()
    on_datagram: Collection[str] = ()
    tee: Tee | None = None


class Outline(msgspec.Struct, frozen=True):
    """The type and name of a table's chains, sets and maps. Only a listing has the table's handle."""

    objects: tuple[tuple[str, str], ...] = ()
    handle: str = ""
    unused_maps: frozenset[str] = frozenset()
    """The maps that the last transaction has left for the next one to delete."""


def script(kind: Kind, before: Outline, ruleset: Ruleset) -> str:
    """Return the nft script that turns the table `before` into `ruleset`.

    Maps are deleted one transaction later. The kernel empties a deleted map at once, while packets may still be in the old
    rules. The script ends with a command that lists a part of the table. That keeps nft 1.0.6 from reading other tables, and
    from crashing on those that later versions have written.
    """
    if not ruleset.chains:
        if not before.handle:
            return ""
        return f"delete table {kind.family} handle {before.handle}\nlist table {kind}\n"
    leases = {**ruleset.leases, "lease": kind.lease_s}
    updates = " ".join(f"update @{name} {{ meta mark & 0 }}" for name in leases)
    to_table = f"{'ip6' if kind.family == 'ip6' else 'ip'} daddr {kind.loopback} udp dport {kind.port}"
    renew = f"udp length > 8 {updates}"  # Not for an empty datagram.
    chains = {**ruleset.chains, "lease": [f"{to_table} {rule} drop" for rule in (*ruleset.on_datagram, renew)]}
    hooks = {**ruleset.hooks, "lease": kind.hook}
    sets = dict(ruleset.sets)
    elements = dict(ruleset.elements)
    for name, lease_s in leases.items():
        sets[name] = f"typeof meta mark; flags dynamic, timeout; timeout {lease_s}s; size 64"
        elements[name] = [0]
    wanted: dict[str, Mapping[str, object]] = {"chain": chains, "set": sets, "map": ruleset.maps}
    present = sorted(before.objects)
    filled = {name for what, name in present if what == "map" and name in ruleset.constant}
    refilled = (ruleset.maps.keys() - filled).union(ruleset.refilled)
    kept = {("map", name) for name in _unused_maps(before, ruleset)}
    deleted = [(what, name) for what, name in present if name not in wanted[what] and (what, name) not in kept]

    lines = [f"add table {kind}"]
    lines += [f"add set {kind} {name} {{ {declaration}; }}" for name, declaration in sets.items()]
    lines += [f"add map {kind} {name} {{ {declaration}; }}" for name, declaration in ruleset.maps.items()]
    # Flushing comes first, because nothing can be deleted while a rule refers to it.
    tee_chain = ruleset.tee and ruleset.tee.chain  # tee.py replaces its rules.
    flushed = [(what, name) for what, name in present if (name != tee_chain if what == "chain" else name in refilled)]
    lines += [f"flush {what} {kind} {name}" for what, name in flushed]
    lines += [f"delete {what} {kind} {name}" for what, name in deleted]
    for name in chains:
        hook = f" {{ {hooks[name]}; }}" if name in hooks else ""
        lines.append(f"add chain {kind} {name}{hook}")
    for name, content in elements.items():
        if content and name not in filled:
            lines.append(f"add element {kind} {name} {literal(content)}")
    for name, rules in chains.items():
        lines += [f"add rule {kind} {name} {rule}" for rule in rules]
    return "\n".join((*lines, f"list set {kind} lease", ""))


def outline(before: Outline, ruleset: Ruleset) -> Outline:
    """Return the outline of a table after script() has replaced its content."""
    if not ruleset.chains:
        return Outline()
    objects = [("chain", name) for name in (*ruleset.chains, "lease")]
    objects += [("set", name) for name in (*ruleset.sets, *ruleset.leases, "lease")]
    unused_maps = _unused_maps(before, ruleset)
    objects += [("map", name) for name in (*ruleset.maps, *sorted(unused_maps))]
    return Outline(tuple(objects), unused_maps=unused_maps)


def _unused_maps(before: Outline, ruleset: Ruleset) -> frozenset[str]:
    """Return the maps that the old rules may use, and the new ones do not."""
    present = frozenset(name for what, name in before.objects if what == "map")
    return present.difference(before.unused_maps, ruleset.maps)


def parse(listing: str) -> Outline:
    """Return the outline of a table from its listing with handles."""
    table = re.search(r"^table .* # handle (\d+)", listing, re.MULTILINE)
    handle = table[1] if table else ""
    objects = re.findall(r"^\t(chain|set|map) (\S+) \{", listing, re.MULTILINE)
    return Outline(tuple(objects), handle)


def edit(kind: Kind, declarations: Mapping[str, str], elements: Collection[object], steps: Iterable[tuple[str, str]]) -> str:
    """Return a transaction that adds or deletes elements. Each step is a verb and the name of a set.

    It declares the sets again, because its last command, as in script(), keeps nft from reading their declarations.
    """
    lines = [f"add set {kind} {name} {{ {declaration}; }}" for name, declaration in declarations.items()]
    lines += [f"{verb} element {kind} {name} {literal(elements)}" for verb, name in steps]
    return "\n".join((*lines, f"list set {kind} lease", ""))


def literal(elements: Iterable[object]) -> str:
    """Return an anonymous set."""
    return "{\n" + ",\n".join(sorted(map(str, elements))) + " }"
