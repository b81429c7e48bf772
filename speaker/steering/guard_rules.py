"""Renders the guard: rules that stop a received packet from making this node send with a source IP that is not its own. Pure.

    the packet                                       without these rules                       with them
    for an external IP, and no proxy translates it   is routed on with its sender's IP         is dropped, or TCP is refused
    a forwarding check                               is answered from the external IP          is answered from the node's IP
    a trace (a test packet with TTL 1)               gets Time Exceeded from the external IP   gets no answer

A false drop is worse than a stray packet. So a client's packet is dropped only if a Service has its IP, and if it would go from
an uplink back to an uplink. That spares the rest of a pool, what Pods and virtual machines send or get, and what a bridge only
passes through. Checks and traces are recognized by their headers.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from config.model import Config, InterfaceAddress, IPAddress
from metallb_py.kernel.netfilter.ruleset import EXPIRED, Kind, Ruleset, literal
from metallb_py.kernel.packets import syn, trace
from speaker.decide.interfaces import is_configured
from speaker.decide.time_limits import RULES_LEASE_S
from speaker.decide.world import Link

KIND: Final = Kind(
    "inet", port=17479, lease_s=RULES_LEASE_S, hook="type filter hook prerouting priority -310", name="metallb-py-guard"
)
SETS: Final = {4: "ips4", 6: "ips6"}
"""The sets of the Services' external IPs."""
REFUSE_AFTER_MS: Final = 2500
"""A SYN is refused only when it is repeated after this time, as it is at 3 s. Until then, kube-proxy may yet open the port."""
REFUSALS_PER_S: Final = 100

_SYN_SETS: Final = {
    "new-syns": f"typeof tcp sequence; flags dynamic, timeout; timeout {REFUSE_AFTER_MS}ms; size 4096",
    "known-syns": "typeof tcp sequence; flags dynamic, timeout; timeout 10s; size 4096",
}
_RATE_LIMIT: Final = f"limit rate {REFUSALS_PER_S}/second burst {REFUSALS_PER_S} packets"
_SYN: Final = "tcp flags & (syn | ack | rst) == syn"
_HOOKS: Final = {
    "input": "type filter hook input priority -10",
    "forward": "type filter hook forward priority -10",
    "late": "type filter hook forward priority 10",  # What kube-proxy or a firewall drops must stay unanswered.
    "postrouting": "type filter hook postrouting priority 110",  # After the proxy has restored the external IP.
}
_IP: Final = {4: "ip", 6: "ip6"}
_TTL: Final = {4: "ip ttl", 6: "ip6 hoplimit"}
_ICMP: Final = {4: "icmp", 6: "icmpv6"}
_QUOTED_PORT_BIT: Final = {4: 224, 6: 384}
"""Where an ICMP error quotes the source port. TCP's sequence number follows 32 bits later."""
_OUR_SEGMENT: Final = f"tcp doff 5 tcp window {syn.WINDOW}"
_CHECK: Final = f"tcp sequence {{ {syn.CHECK_SEQUENCE}, {syn.CHECK_SEQUENCE + 1} }} {_OUR_SEGMENT}"
"""A check's SYN, and the reset that follows its answer."""


def render(config: Config, links: Collection[Link], own: Collection[InterfaceAddress], macs: Collection[bytes]) -> Ruleset:
    """Return the table, with empty sets.

    `own` has the address by which the other speakers know this node in each subnet. Frames for this node have one of `macs`.
    """
    chains: dict[str, list[str]] = {name: [] for name in _HOOKS}
    chains["test"] = [EXPIRED, f"tcp sport {trace.SOURCE_PORT} drop", f"{_CHECK} drop"]
    chains["closed"] = [  # Only a SYN is refused: any other segment may be a late one of a healthy connection.
        f"{_SYN} tcp sequence @new-syns drop",
        f"{_SYN} tcp sequence @known-syns {_RATE_LIMIT} accept",  # On to the chain "late".
        f"{_SYN} add @new-syns {{ tcp sequence }} add @known-syns {{ tcp sequence }}",
        "drop",
    ]
    # A reset, because the kernel holds back ICMP errors for a client to which it has just sent a redirect.
    chains["refuse"] = ["meta l4proto tcp reject with tcp reset"]
    ranges = [span for pool in config.pools.values() for span in pool.ranges]
    for version, ip in _IP.items():
        # A Pod in the host's network would answer a trace, and the node itself the SYN that opens firewalls for a check.
        chains["input"].append(f"{_TTL[version]} 1 {_OUR_SEGMENT} goto test")
        pools = {f"{span.first}-{span.last}" for span in ranges if span.first.version == version}
        if not pools:
            continue
        chains["forward"].append(f"{ip} daddr {literal(pools)} goto transit{version}")
        chains["late"].append(f"{ip} daddr {literal(pools)} {_SYN} tcp sequence @known-syns goto late-transit{version}")
        chains["postrouting"].append(f"{ip} saddr {literal(pools)} goto answer{version}")
        chains[f"transit{version}"] = _transit(version, config, links, macs, "closed")
        chains[f"late-transit{version}"] = _transit(version, config, links, macs, "refuse")
        chains[f"answer{version}"] = _answer(version, own)
    sets = {name: f"typeof {_IP[version]} daddr" for version, name in SETS.items()}
    return Ruleset(chains, _HOOKS, sets | _SYN_SETS)


def without_refusals(rules: Ruleset) -> Ruleset:
    """Return the table for a kernel that lacks nft_limit or nft_reject_inet. It drops all packets for a closed port."""
    return replace(rules, chains={**rules.chains, "closed": ["drop"], "refuse": ["drop"]})


def elements(addresses: Collection[IPAddress]) -> Mapping[str, list[IPAddress]]:
    """Return these external IPs by the name of their set."""
    return {name: [address for address in addresses if address.version == version] for version, name in SETS.items()}


def _transit(version: int, config: Config, links: Collection[Link], macs: Collection[bytes], target: str) -> list[str]:
    """Return the rules for a packet to a pool's IP that the kernel is about to route on. A stray one goes to `target`."""
    ip = _IP[version]
    rules = [EXPIRED, "ct status dnat accept"]  # An endpoint may have an IP of a pool too.
    uplinks = [link for link in links if _is_uplink(link, config)]
    if macs:  # With br_netfilter, this hook also sees the frames that a bridge passes between its ports.
        own_macs = literal({mac.hex(":") for mac in macs})
        rules.append(f'meta iifkind "bridge" ether daddr != {own_macs} accept')
    rules += [f"{_CHECK} drop", f"{ip} daddr != @{SETS[version]} accept"]
    rules += [f'iifname "{link.name}" oifname "{link.name}" goto {target}' for link in uplinks]
    if len(uplinks) > 1:
        # A node may be the router to the segment on which another node announces the IP.
        for link in uplinks:
            rules += [f'oifname "{link.name}" {ip} daddr {subnet} accept' for subnet in link.subnets_of(version)]
        rules.append(f"iifname {_names(uplinks)} oifname {_names(uplinks)} goto {target}")
    return rules


def _is_uplink(link: Link, config: Config) -> bool:
    """Return whether an interface leads to a gateway, to a BGP router, or to the segment of a pool."""
    if link.gateways or link.link_local_gateways or is_configured(link, config):
        return True
    return any(link.has_neighbor(peer.address) if peer.address else peer.interface == link.name for peer in config.peers)


def _names(links: Iterable[Link]) -> str:
    return literal(f'"{link.name}"' for link in links)


def _answer(version: int, own: Collection[InterfaceAddress]) -> list[str]:
    """Return the rules for a packet that is about to leave from a pool's IP."""
    ip = _IP[version]
    port_bit = _QUOTED_PORT_BIT[version]
    rules = [
        EXPIRED,
        f"{_ICMP[version]} type time-exceeded @th,{port_bit},16 {trace.SOURCE_PORT} drop",
        f"{_ICMP[version]} type {{ destination-unreachable, time-exceeded }} @th,{port_bit + 32},32 {syn.CHECK_SEQUENCE} drop",
    ]
    answers_check = f"tcp ackseq {syn.CHECK_SEQUENCE + 1}"
    sources = [address for address in own if address.version == version]
    return rules + [f"{answers_check} {ip} daddr {source.network} {ip} saddr set {source.ip} accept" for source in sources]
