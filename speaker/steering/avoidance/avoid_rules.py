"""Renders the table that sends new connections to the endpoints that remain. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from config.model import IPAddress
from config.networks import Network
from metallb_kernel.netfilter.flows import Frontend
from metallb_kernel.netfilter.ruleset import EXPIRED, Kind, Ruleset, literal
from speaker.steering.avoidance.endpoints import Backend

KIND: Final = Kind("inet", port=17474, lease_s=10, hook="type filter hook prerouting priority -310")
MASQUERADE_MARK: Final = "0x4000"
"""kube-proxy masquerades packets with this mark. With iptables it also accepts them; with nftables it opens no firewall at all."""

_HOOKS: Final = {
    "arriving": "type nat hook prerouting priority -105",  # Before kube-proxy: the first DNAT wins.
    "own": "type nat hook output priority -105",
    "source-nat": "type nat hook postrouting priority 110",  # After kube-proxy, in case it uses another mark.
}


def _text(address: IPAddress) -> str:
    """str() would take ten times as long to shorten an IPv6 address, and there may be tens of thousands."""
    return str(address) if address.version == 4 else address.packed.hex(":", 2)


def render(
    backends: Mapping[Frontend, tuple[Backend, ...]],
    own_only: AbstractSet[Frontend] = frozenset(),
    pod_networks: Collection[Network] = (),
) -> Ruleset:
    """Return rules that send new connections to one of these backends; for `own_only`, just those of the node and its Pods.

    The rule for n takes one in n connections to the nth backend of every frontend that has one, so all get an equal share.
    """
    if not backends:
        return Ruleset()
    chains, maps, elements = {name: [EXPIRED] for name in _HOOKS}, dict[str, str](), defaultdict[str, list[str]](list)
    for version, ip in ((4, "ip"), (6, "ip6")):
        of_family = (front for front in backends if front.address.version == version)
        keys = {front: f"{front.address} . {front.protocol} . {front.port}" for front in of_family}
        if not keys:
            continue
        match, choose = f"{ip} daddr . meta l4proto . th dport", f"choose-{ip}"
        for frontend, key in keys.items():
            for n, (address, port) in enumerate(backends[frontend], 1):
                elements[f"{ip}-{n}"].append(f"{key} : {_text(address)} . {port}")
        slots = range(max(len(backends[front]) for front in keys), 0, -1)
        maps |= {f"{ip}-{n}": f"typeof {match} : {ip} daddr . th dport" for n in slots}
        chains[choose] = [
            f"meta l4proto {{ tcp, udp }} numgen random mod {n} 0 dnat {ip} to {match} map @{ip}-{n}" for n in slots
        ]
        for chain, some in (("own", keys.values()), ("arriving", [keys[front] for front in keys.keys() - own_only])):
            if some:
                chains[chain].append(f"{match} {literal(some)} meta mark set meta mark | {MASQUERADE_MARK} goto {choose}")
        ours = f"ct original {ip} daddr {literal({front.address for front in keys})}"
        chains["source-nat"].append(f"meta mark & {MASQUERADE_MARK} != 0 {ours} masquerade fully-random")
        local = keys.keys() & own_only
        for pods in (network for network in pod_networks if local and network.version == version):
            # As with kube-proxy, a Pod keeps its source IP for network policies, unless it reaches itself.
            chains["arriving"].append(f"{ip} saddr {pods} {match} {literal(keys[front] for front in local)} goto {choose}")
            if hairpins := {f"{pod} . {pod}" for front in local for pod, _ in backends[front] if pod in pods}:
                chains["source-nat"].append(f"{ours} {ip} saddr . {ip} daddr {literal(hairpins)} masquerade fully-random")
    return Ruleset(chains, _HOOKS, maps=maps, elements=elements)
