"""Collects the chains, sets and maps of the forwarding table, and hooks the chains into the interfaces.

A table is built from its last chain to its first. chain() returns the *verdict* that enters the new chain, which the caller
puts into a rule of its own. Example:

    to_a = table.chain("to", ["ether daddr set A fwd to TUNNEL"])     returns "goto to-0"
    route = table.chain("route", [f"ip ttl 12-255 {to_a}"])          returns "goto route-0"
    table.hook("pass", eth0, 4, [ip], route)                         the frames for `ip` on eth0 now enter route-0
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final

import msgspec

from metallb_py.kernel.netfilter.ruleset import EXPIRED, Ruleset, literal
from speaker.steering.forwarding.model.next_hops import Device
from speaker.steering.forwarding.rules.bucket_maps import VARIABLE, BucketMap
from speaker.steering.forwarding.rules.families import FAMILIES

FORWARDING_STAGE: Final = "pass"
"""The name of the base chains that pass packets on. They come first, so that the others see only the packets that stay."""


def fingerprint_set(size: int, timeout_s: int) -> str:
    """Return the declaration of a set of hashes. nft 1.0.6 cannot list `typeof jhash`, so numgen stands in for it."""
    return f"typeof numgen inc mod 2; flags dynamic, timeout; size {size}; timeout {timeout_s}s"


class _Entry(msgspec.Struct, frozen=True):
    """One entry of an nftables base chain: the action for a device's frames to some IPs of one version."""

    device: Device
    version: int
    addresses: list[str]
    action: str


class TableBuilder:
    """Builds the nftables forwarding table. Chains with the same rules are created only once.

    The name of every chain begins with `prefix`, so that the chains can be added to another builder's table.
    """

    def __init__(self, prefix: str = "") -> None:
        self._prefix = prefix
        self.sets: dict[str, str] = {}
        """The declaration of each set, by name."""
        self.maps: dict[str, BucketMap] = {}
        self._chains: dict[str, list[str]] = {}
        """The rules of each chain, by name. A name is a *stem* and a number, such as `route-0`."""
        self._names: dict[tuple[str, ...], str] = {}
        """The name of each chain, by its stem and its rules."""
        self._chains_by_stem: Counter[str] = Counter()
        self._hooks: dict[str, str] = {}
        """The declaration of each base chain, by name."""
        self._entries: dict[str, list[_Entry]] = defaultdict(list)
        """What each base chain does, by name."""

    def chain(self, stem: str, rules: Iterable[str], verdict: str = "goto") -> str:
        """Create or reuse a chain with these rules, and return the nftables verdict that enters it."""
        key = (stem, *rules)
        if key not in self._names:
            name = f"{self._prefix}{stem}-{self._chains_by_stem[stem]}"
            self._chains_by_stem[stem] += 1
            self._names[key] = name
            self._chains[name] = list(key[1:])
        return f"{verdict} {self._names[key]}"

    def hook(self, stage: str, device: Device, version: int, addresses: list[str], action: str) -> None:
        """Apply an action to the frames for these IPs, in the base chain of a `stage`.

        There is one such chain on each *port* of the device: on the members of a bridge, or else on the interface itself.
        The tunnel has one too, for the frames that other nodes forward.
        """
        if not addresses:
            return
        priority = -10 if stage == FORWARDING_STAGE else -9
        tunnel = device.tunnel
        for receiver in (device, Device(tunnel.name, tunnel.mac, ((tunnel.index, tunnel.name),))):
            for index, port in receiver.ports:
                # A chain stays bound to its interface, so a renamed or re-created interface needs a chain of another name.
                name = f"{self._prefix}{stage}-at-{index}-{port.replace('@', '_')}"
                self._hooks[name] = f'type filter hook ingress device "{port}" priority {priority}'
                entry = _Entry(receiver, version, addresses, action)
                if entry not in self._entries[name]:
                    self._entries[name].append(entry)

    def ruleset(self) -> Ruleset:
        """Return the finished table."""
        map_types = dict.fromkeys(self.maps, f"typeof {VARIABLE} : {VARIABLE}")
        base_chains = {name: self._base_chain(entries) for name, entries in self._entries.items()}
        return Ruleset(self._chains | base_chains, self._hooks, self.sets, map_types, self.maps, constant=map_types.keys())

    def _base_chain(self, entries: list[_Entry]) -> list[str]:
        """Return the rules that see all traffic of a port. A packet for another IP leaves at the first rule of its version.

        Flooded frames and those of a VLAN above the device match no entry.
        """
        by_version = {version: [entry for entry in entries if entry.version == version] for version in FAMILIES}
        rules = []
        for version, of_version in by_version.items():
            ip = FAMILIES[version].ip
            addresses = set[str]().union(*(entry.addresses for entry in of_version))
            # The list of IPs is in a chain that the ports can share, because each listed IP slows nft down.
            others_leave = self.chain("ours", [f"{ip} daddr != {literal(addresses)} accept"], "jump") if addresses else "accept"
            rules.append(f"meta protocol {ip} {others_leave}")  # Unlike `ether type`, this looks behind a VLAN tag.
        rules.append(EXPIRED)  # All packets leave here once the speaker has stopped renewing the table's lease.

        for version, of_version in by_version.items():
            ip = FAMILIES[version].ip
            for entry in of_version:
                takes_the_rest = entry is of_version[-1] and _only_its_ips_remain(of_version)
                ip_match = "" if takes_the_rest else f" {ip} daddr {literal(entry.addresses)}"
                frames = ("ether", f"vlan id {literal({0, entry.device.vlan})} vlan")  # VLAN 0 is a mere priority tag.
                to_device = f"ether daddr {entry.device.mac.hex(':')}"
                rules += [f"{to_device} {frame} type {ip}{ip_match} {entry.action}" for frame in frames]
        return rules


def _only_its_ips_remain(entries: list[_Entry]) -> bool:
    """Return whether the last entry needs no list of its IPs, because the earlier ones take away all other frames."""
    *earlier, last = entries
    own = set(last.addresses)
    for entry in earlier:
        takes_frames_away = entry.device == last.device and entry.action.startswith("goto")
        if not takes_frames_away and not own.issuperset(entry.addresses):
            return False
    return True
