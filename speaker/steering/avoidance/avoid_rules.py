"""Renders the redirects as an nftables table, whose DNAT rules run ahead of kube-proxy's. Pure.

In short, a redirect of 192.0.2.10:80 to two Pods looks like this:

    chain arriving    192.0.2.10 . tcp . 80  ->  mark for masquerading, goto choose-ip
    chain own         the same, for connections from the node itself
    chain choose-ip   one in 2 connections   ->  dnat to map ip-2 { 192.0.2.10 . tcp . 80 : 10.0.2.6 . 8080 }
                      all others             ->  dnat to map ip-1 { 192.0.2.10 . tcp . 80 : 10.0.1.5 . 8080 }
    chain source-nat  masquerade what is marked, so that the replies return through this node

Map n has the nth backend of every frontend, so the number of rules does not grow with the number of Services.
The table has a *lease*: its rules stop matching soon after the speaker has stopped renewing it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from config.model import IPAddress
from config.networks import Network
from metallb_py.kernel.netfilter.flows import Frontend
from metallb_py.kernel.netfilter.ruleset import EXPIRED, Kind, Ruleset, literal
from speaker.steering.avoidance.redirects import Backend
from speaker.steering.rule_loading.pod_networks import NetworkSet

KIND: Final = Kind("inet", port=17474, lease_s=10, hook="type filter hook prerouting priority -310")
"""The table, and how its lease is renewed."""
SHORT_LEASE_S: Final = 3
"""How long the redirects that avoid only booted nodes stay in effect without a speaker."""
MASQUERADE_MARK: Final = "0x4000"
"""The packet mark that requests source NAT.

kube-proxy masquerades packets with this mark. With iptables it also accepts them; with nftables it opens no firewall at all.
"""

_HOOKS: Final = {
    "arriving": "type nat hook prerouting priority -105",  # Before kube-proxy: the first DNAT wins.
    "own": "type nat hook output priority -105",
    "source-nat": "type nat hook postrouting priority 110",  # After kube-proxy, in case it uses another mark.
}
_SHORT_LEASE_EXPIRED: Final = "meta mark & 0 != @short_lease"
"""Matches once the set has lost its only element, 0. `meta mark & 0` is how nftables spells a constant 0."""


def render(
    backends: Mapping[Frontend, tuple[Backend, ...]],
    own_only: AbstractSet[Frontend] = frozenset(),
    pod_networks: Collection[Network] = (),
    pairs: Collection[tuple[IPAddress, IPAddress]] = (),
    precautionary: AbstractSet[Frontend] = frozenset(),
) -> Ruleset:
    """Return the rules that send each new connection to a frontend to one of its backends.

    Args:
        backends: the backends of each frontend.
        own_only: the frontends that are redirected only for this node and its Pods.
        pod_networks: the networks of this node's Pods.
        pairs: a client's IP and a lost Pod's IP. The frontends of that Pod are redirected only for such clients.
        precautionary: the frontends that have the short lease.
    """
    if not backends:
        return Ruleset()
    table = _Table()
    pod_ips = {pod for _, pod in pairs}
    for version in (4, 6):
        frontends = [frontend for frontend in backends if frontend.address.version == version]
        if not frontends:
            continue
        rules = _FamilyRules(table, version, frontends)
        rules.choose_backend(backends)
        rules.skip_after_short_lease(precautionary)
        rules.redirect_pod_ips(pairs)
        of_services = [frontend for frontend in frontends if frontend.address not in pod_ips]
        rules.redirect_services(of_services, own_only)
        rules.redirect_for_local_pods(of_services, own_only, backends, pod_networks)
    hooks = {name: hook for name, hook in _HOOKS.items() if name in table.chains}
    leases = {"short_lease": SHORT_LEASE_S} if precautionary else {}
    return Ruleset(dict(table.chains), hooks, maps=table.maps, elements=table.elements, leases=leases)


class _Table:
    """The table while it is being built. A chain begins with the rule that skips it once the lease has expired."""

    def __init__(self) -> None:
        self.chains: defaultdict[str, list[str]] = defaultdict(lambda: [EXPIRED])
        self.maps: dict[str, str] = {}
        self.elements: defaultdict[str, list[str]] = defaultdict(list)


class _FamilyRules:
    """Adds the rules for the frontends of one IP family to a table."""

    def __init__(self, table: _Table, version: int, frontends: Collection[Frontend]) -> None:
        self._table = table
        self._version = version
        self._ip = "ip" if version == 4 else "ip6"
        self._choose_chain = f"choose-{self._ip}"
        self._destination = f"{self._ip} daddr . meta l4proto . th dport"
        """The expression for a packet's frontend."""
        self._keys = {frontend: f"{frontend.address} . {frontend.protocol} . {frontend.port}" for frontend in frontends}
        """Each frontend as a value of that expression."""

    def choose_backend(self, backends: Mapping[Frontend, tuple[Backend, ...]]) -> None:
        """Add the chain that picks a backend at random, and its maps.

        With three backends, the third gets 1/3 of the connections, the second 1/2 of the rest, and the first all that remain.
        A rule does nothing for a frontend that is not in its map.
        """
        ip = self._ip
        for frontend, key in self._keys.items():
            for n, (address, port) in enumerate(backends[frontend], 1):
                self._table.elements[f"{ip}-{n}"].append(f"{key} : {_format_ip(address)} . {port}")
        most_backends = max(len(backends[frontend]) for frontend in self._keys)
        rules = []
        for n in range(most_backends, 0, -1):
            self._table.maps[f"{ip}-{n}"] = f"typeof {self._destination} : {ip} daddr . th dport"
            one_in_n = f"meta l4proto {{ tcp, udp }} numgen random mod {n} 0"
            rules.append(f"{one_in_n} dnat {ip} to {self._destination} map @{ip}-{n}")
        self._table.chains[self._choose_chain] = rules

    def skip_after_short_lease(self, precautionary: AbstractSet[Frontend]) -> None:
        """Leave the `precautionary` frontends to kube-proxy once the short lease has expired."""
        if frontends := self._keys.keys() & precautionary:
            for chain in ("arriving", "own"):
                self._add(chain, f"{self._is_to(frontends)} {_SHORT_LEASE_EXPIRED} accept")

    def redirect_pod_ips(self, pairs: Collection[tuple[IPAddress, IPAddress]]) -> None:
        """Redirect from lost Pods. A client keeps its source IP, so that network policies apply to it at the replacement."""
        ip = self._ip
        if family_pairs := [f"{client} . {pod}" for client, pod in pairs if pod.version == self._version]:
            self._add("arriving", f"{ip} saddr . {ip} daddr {literal(family_pairs)} goto {self._choose_chain}")

    def redirect_services(self, frontends: Collection[Frontend], own_only: AbstractSet[Frontend]) -> None:
        """Redirect and masquerade this node's connections, and all other clients' unless a frontend is `own_only`."""
        if not frontends:
            return
        mark_and_choose = f"meta mark set meta mark | {MASQUERADE_MARK} goto {self._choose_chain}"
        self._add("own", f"{self._is_to(frontends)} {mark_and_choose}")
        if for_all_clients := set(frontends) - own_only:
            self._add("arriving", f"{self._is_to(for_all_clients)} {mark_and_choose}")
        self._add("source-nat", f"meta mark & {MASQUERADE_MARK} != 0 {self._was_to_ip_of(frontends)} masquerade fully-random")

    def redirect_for_local_pods(
        self,
        frontends: Collection[Frontend],
        own_only: AbstractSet[Frontend],
        backends: Mapping[Frontend, tuple[Backend, ...]],
        pod_networks: Collection[Network],
    ) -> None:
        """Redirect the connections of this node's Pods to the `own_only` frontends.

        As with kube-proxy, a Pod keeps its source IP for network policies, unless it reaches itself (a hairpin).
        """
        ip = self._ip
        own_frontends = own_only & set(frontends)
        networks = [network for network in pod_networks if network.version == self._version]
        if not own_frontends or not networks:
            return
        self._add("arriving", f"{ip} saddr {literal(networks)} {self._is_to(own_frontends)} goto {self._choose_chain}")
        local_pods = NetworkSet(networks)
        backend_ips = [address for frontend in own_frontends for address, _ in backends[frontend]]
        if hairpins := {f"{pod} . {pod}" for pod in backend_ips if pod in local_pods}:
            is_hairpin = f"{ip} saddr . {ip} daddr {literal(hairpins)}"
            self._add("source-nat", f"{self._was_to_ip_of(frontends)} {is_hairpin} masquerade fully-random")

    def _add(self, chain: str, rule: str) -> None:
        self._table.chains[chain].append(rule)

    def _is_to(self, frontends: Collection[Frontend]) -> str:
        """Return the match for packets to one of these frontends."""
        keys = [self._keys[frontend] for frontend in frontends]
        return f"{self._destination} {literal(keys)}"

    def _was_to_ip_of(self, frontends: Collection[Frontend]) -> str:
        """Return the match for connections that went to the IP of one of these frontends before their DNAT."""
        addresses = {frontend.address for frontend in frontends}
        return f"ct original {self._ip} daddr {literal(addresses)}"


def _format_ip(address: IPAddress) -> str:
    """Format an IP for nftables, without shortening IPv6.

    str() would take ten times as long to shorten an IPv6 address, and there may be tens of thousands.
    """
    return str(address) if address.version == 4 else address.packed.hex(":", 2)
