"""Renders the lap's nftables table for one IP version. Pure.

A node that is asked sends the packet back, and never onward. So only the hub's list of nodes matters, and the rules with which
a node answers do not become outdated, even without a speaker.

A SYN is served where it arrives, and only a copy makes the lap. That ends any closed conntrack entry with its ports on the
other nodes, which would claim the connection after a later move.

The rules are hooked in after conntrack's lookup, and before the Service proxy's NAT.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Final

import msgspec

from config.model import IPAddress, NodeName
from metallb_py.kernel.netfilter.ruleset import EXPIRED, Kind, Ruleset, Tee, literal
from speaker.decide.time_limits import RULES_LEASE_S
from speaker.steering.forwarding.lap import ip_rules
from speaker.steering.forwarding.lap.ips import SETTLE_S, History
from speaker.steering.forwarding.lap.nodes import Order
from speaker.steering.forwarding.tunnel.layout import Layout
from speaker.steering.forwarding.tunnel.messages import FROM_CLIENT, Message
from speaker.steering.forwarding.tunnel.state import DEVICE, gateway_of, id_of, sender_of
from speaker.steering.forwarding.tunnel.syntax import HAS_PORTS, NODE, SYN, SYNTAX, TCP, UDP, Syntax, hash_of

NAME: Final = "metallb-py-lap"
KINDS: Final = {  # The family inet has no `dup`.
    version: Kind(syntax.ip, 17475, RULES_LEASE_S, "type filter hook input priority -20", NAME)
    for version, syntax in SYNTAX.items()
}
SHORT_LEASE_S: Final = 5
"""It outlasts the usual detection of a crash, but not two steps of a rollback, which change the rules of another node."""
HEARD_S: Final = 3
"""Once a speaker has been gone for SHORT_LEASE_S, new flows go only to the nodes whose tests have arrived within this time."""
STEPS_PER_S: Final = 8_000
"""How many questions a hub asks in a second, for TCP and for UDP each. Hints and remembered connections do not count."""
SYN_STEPS_PER_S: Final = 1_000

_HASHES: Final = "typeof numgen inc mod 2"
"""The type of a set of hashes. nft 1.0.6 cannot list `typeof jhash`."""
_IN_TUNNEL: Final = f'iifname "{DEVICE}"'
_KNOWN: Final = ("ct status assured", "meta l4proto != tcp ct status confirmed")
"""conntrack has a packet's connection if one of these matches. What is left of a failed handshake does not count."""
_IS_UNPROVEN: Final = f"meta mark & 0 != @short_lease {NODE} != @heard"
_FROM_SENDER: Final = f"{NODE} set ether saddr map @senders"
_FLIP_PORT: Final = f"{HAS_PORTS} @th,16,16 set @th,16,16 ^ 0xffff"
"""A packet that is sent passes the hook `output`, where IPVS would take it. So its destination port is inverted until then."""

type _Chains = dict[str, list[str]]


class Lap(msgspec.Struct, frozen=True):
    """What a speaker tells its rules."""

    ips: Mapping[IPAddress, History] = {}
    order: Order = Order()
    disowned: frozenset[IPAddress] = frozenset()
    """The IPs whose connections this node denies having, so that their hub resets them."""
    node_ips: frozenset[IPAddress] = frozenset()
    """Packets from these addresses test this node, and stay."""
    listens: bool = False
    """Whether the set `clients` notes that clients reach this node."""
    only_answers: bool = False


ONLY_ANSWERS: Final = Lap(only_answers=True)
"""The rules of a node that cannot be a hub, or cannot yet."""


def render(lap: Lap, layout: Layout, version: int, *, has_dup: bool = True) -> Ruleset:
    """Render the table. Without `dup`, as on Talos, iptables' TEE sends the packets."""
    syntax = SYNTAX[version]
    ids = {node: id_of(mac) for node, mac in layout.macs.items()}
    gateways = {id_of(mac): gateway_of(mac, version) for mac in layout.peers}
    tcp = [ids[node] for node in lap.order.tcp if node in ids]
    udp = [ids[node] for node in lap.order.udp if node in ids]
    by_ip = ip_rules.render(lap.ips, ids, syntax)

    chains = _arriving(lap, layout, version) | _answering(syntax) | _asking(syntax) | _searching(tcp, udp, syntax)
    chains |= _sending(has_dup=has_dup)
    hooks = {"arrive": "type filter hook prerouting priority -160", "leave": "type filter hook postrouting priority 300"}

    def ids_of(nodes: Iterable[NodeName]) -> set[int]:
        return {ids[node] for node in nodes if node in ids}

    node_sets: dict[str, Iterable[object]] = {
        "reachable": ids_of(lap.order.reachable),
        "responsive": ids_of(lap.order.responsive),
        "takes_udp": ids_of(lap.order.takes_udp),
    }
    ip_sets: dict[str, Iterable[object]] = {
        "disowned": [ip for ip in lap.disowned if ip.version == version],
        "nodes": [ip for ip in lap.node_ips if ip.version == version],
    }
    sets = {
        **dict.fromkeys(node_sets, f"typeof {NODE}"),
        **dict.fromkeys(ip_sets, f"typeof {syntax.ip} daddr"),
        "heard": f"typeof {NODE}; flags dynamic, timeout; timeout {HEARD_S}s; size 65536",
        "clients": "typeof meta mark; flags dynamic, timeout; timeout 2s; size 64",
        "unsettled": f"{_HASHES}; flags dynamic, timeout; timeout {SETTLE_S}s; size 262144",
        "turned_away": f"{_HASHES}; flags dynamic, timeout; timeout 2s; size 262144",
    }
    maps = {
        "senders": f"typeof ether saddr : {NODE}",
        "gateways": f"typeof {NODE} : {syntax.ip} daddr",
        "after_tcp": f"typeof {NODE} : {NODE}",
        "after_udp": f"typeof {NODE} : {NODE}",
        "found": f"{_HASHES} : {NODE}; flags dynamic, timeout; timeout 3m; size 1048576",
    }
    elements: dict[str, Iterable[object]] = {
        "senders": [f"{sender_of(mac).hex(':')} : {id_of(mac)}" for mac in layout.peers],
        "gateways": _pairs(gateways.items()),
        "after_tcp": _pairs(pairwise(tcp)),
        "after_udp": _pairs(pairwise(udp)),
    }
    return Ruleset(
        {**chains, **by_ip.chains},
        hooks,
        sets,
        {**maps, **by_ip.maps},
        {**elements, **node_sets, **ip_sets, **by_ip.elements},
        constant=("found", *by_ip.constant),
        leases={"short_lease": SHORT_LEASE_S},
        refilled=(*node_sets, *ip_sets),
        # A datagram with an IP unsettles it. That is much quicker than a transaction, and the kernel keeps the time.
        on_datagram=(f"udp length {8 + syntax.bits // 8} update @unsettled {{ {hash_of(f'@th,64,{syntax.bits}')} }}",),
        tee=None if has_dup else Tee("copy", DEVICE, gateways),
    )


def _pairs(pairs: Iterable[tuple[object, object]]) -> list[str]:
    return [f"{key} : {value}" for key, value in dict(pairs).items()]


def _arriving(lap: Lap, layout: Layout, version: int) -> _Chains:
    """Return the chains that sort all packets: into those that stay, clients' unknown ones, and other nodes' messages."""
    syntax = SYNTAX[version]
    ip = syntax.ip
    ttl = syntax.ttl
    # A Pod can forge a node's MAC address, but not the interface.
    from_tunnel = "iifname " + literal({f'"{name}"' for name in (DEVICE, *(link.name for _, link in layout.arrivals))})
    arrive = [
        *(f"{ttl} >= {FROM_CLIENT} {is_known} accept" for is_known in _KNOWN),
        f"{ttl} < {FROM_CLIENT} {from_tunnel} {_FROM_SENDER} goto from-node",
        f"{_IN_TUNNEL} drop",
    ]
    if layout.entries and lap.ips:
        on_entry = "iifname " + literal(f'"{link.name}"' for link in layout.entries)
        own_macs = literal({link.mac.hex(":") for link in layout.entries})
        arrive.append(f"{on_entry} {ttl} >= {FROM_CLIENT} meta pkttype host goto from-client")
        spans = {f"{span.first}-{span.last}" for span in layout.ranges(version)}
        if lap.listens and spans:
            arrive.insert(0, f"{on_entry} {ip} daddr {literal(spans)} update @clients {{ meta mark & 0 }}")
        # With br_netfilter, this hook also sees the frames that a bridge only passes between its ports.
        bridged = [f'meta iifkind "bridge" ether daddr != {own_macs} accept']
    else:
        bridged = []
    return {
        "arrive": arrive,
        "from-client": [
            EXPIRED,
            *bridged,
            "ct state untracked accept",
            "ct direction reply accept",  # A node may have a Service's IP, and connect from it.
            f"{ip} saddr @nodes accept",
            "goto by-ip",
        ],
        "from-node": [
            f"{ttl} {Message.DIRECT} goto direct",
            f"{ttl} {Message.ASK_LAST}-{Message.HINT} goto asked",
            f"{ttl} {Message.MISSED} goto missed",
            f"{ttl} {Message.NOT_THERE} goto forget",
            f"{ttl} {Message.FOUND} goto found",
            f"{ttl} {Message.TEST_ENDED}-{Message.TEST_PASSED} update @heard {{ {NODE} }}",
            f"{ttl} {Message.TEST_PASSED}-{Message.TEST} goto pass",
            f"{_IN_TUNNEL} drop",
            f"{NODE} set 0",
            *(f"{is_known} accept" for is_known in _KNOWN),
            EXPIRED,
            f"{ttl} {Message.SERVE_LAST}-{Message.SERVE} goto by-ip",
        ],
        "keep": [f"{NODE} set 0 accept"],
    }


def _answering(syntax: Syntax) -> _Chains:
    """Return the chains that answer a hub, which is in NODE."""
    is_disowned = f"{syntax.ip} daddr @disowned"
    return {
        "direct": [
            f"{_IN_TUNNEL} goto not-there",  # The IP's interface is down.
            f"{SYN} goto not-there",
            f"{is_disowned} goto not-there",
            *(f"{is_known} goto keep" for is_known in _KNOWN),
            "ct state invalid goto keep",  # It may be a late packet of a healthy connection, which its hub would reset.
            "goto not-there",
        ],
        "asked": [
            f"{SYN} goto refuse",
            f"{is_disowned} goto refuse",
            *(f"{is_known} {syntax.as_message(Message.FOUND)} goto pass" for is_known in _KNOWN),
            "goto refuse",
        ],
        "refuse": [
            # After a rollback, 0.15.0 redirects each question to another interface. A further one would be one too many.
            f'{UDP} iifname != "{DEVICE}" {syntax.as_message(Message.KEEP)} goto pass',
            f"{syntax.ttl} {Message.HINT} goto not-there",
            f"{syntax.ttl} {Message.ASK} {syntax.as_message(Message.MISSED)} goto pass",
            f"{SYN} drop",  # This is the copy.
            f"{syntax.as_message(Message.KEEP)} goto pass",
        ],
        "not-there": [f"{syntax.as_message(Message.NOT_THERE)} goto pass"],
    }


def _asking(syntax: Syntax) -> _Chains:
    """Return the chains in which a hub turns to the one node in NODE."""
    remember = f"update @found {{ {syntax.flow} : {NODE} }}"
    send_directly = f"{remember} {syntax.as_message(Message.DIRECT)} goto ask"
    return {
        "vet": [  # It sets NODE to 0 if that node would swallow the packet.
            f"{_IS_UNPROVEN} {NODE} set 0",
            f"{TCP} {NODE} != @responsive {NODE} set 0",
            f"{UDP} {NODE} != @takes_udp {NODE} set 0",
            f"udp dport 53 {NODE} != @responsive {NODE} set 0",  # Any Pod can answer a query, so none waits for a paused node.
        ],
        "serve": [
            "jump vet",
            f"{NODE} 0 return",
            f"{syntax.ttl} {Message.SERVE} {syntax.as_message(Message.SERVE_LAST)} goto pass",
            f"{syntax.as_message(Message.SERVE)} goto pass",
        ],
        "hint": ["jump vet", f"{NODE} 0 goto search", f"{syntax.as_message(Message.HINT)} goto ask"],
        "found": [
            f"{HAS_PORTS} {remember}",
            f"update @unsettled {{ {hash_of(f'{syntax.ip} daddr')} }}",  # A router may have moved connections unseen.
            f"{syntax.as_message(Message.KEEP)} goto pass",
        ],
        "remembered": [f"{TCP} {NODE} @reachable {send_directly}", f"{UDP} {NODE} @takes_udp {send_directly}", "goto forget"],
        "forget": [f"delete @found {{ {syntax.flow} : {NODE} }}", "goto search"],
    }


def _searching(tcp: Sequence[int], udp: Sequence[int], syntax: Syntax) -> _Chains:
    """Return the chains in which a hub asks these nodes in turn. If their list changes meanwhile, it may begin again."""
    ask_last = syntax.as_message(Message.ASK_LAST)

    def start(nodes: Sequence[int], steps_per_s: int, chain: str) -> str:
        rate = max(steps_per_s // len(nodes), 1)
        return f"limit rate {rate}/second burst {rate} packets {NODE} set {nodes[0]} goto {chain}"

    def step(nodes: Sequence[int]) -> list[str]:
        return [*(f"{NODE} {last} {ask_last} goto ask" for last in nodes[-1:]), f"{syntax.as_message(Message.ASK)} goto ask"]

    search = [f"{SYN} {start(udp, SYN_STEPS_PER_S, 'ask-udp')}", f"{UDP} {start(udp, STEPS_PER_S, 'ask-udp')}"] if udp else []
    search += [f"{SYN} goto finish", f"{UDP} goto finish"]
    if tcp:
        # Beyond the limit, a packet is dropped and not reset. A client repeats it, which a flood of stray packets does not.
        search += [
            f"{syntax.flow} @turned_away {start(tcp, STEPS_PER_S, 'ask-tcp')}",
            start(tcp, STEPS_PER_S, "ask-tcp"),
            f"add @turned_away {{ {syntax.flow} }}",
            "drop",
        ]
    next_udp = f"{NODE} set {NODE} map @after_udp goto ask-udp"
    return {
        "search": search if tcp else [*search, "goto finish"],
        "missed": [
            f"{SYN} goto missed-udp",
            f"{UDP} goto missed-udp",
            f"{NODE} set {NODE} map @after_tcp goto ask-tcp",
            "goto search",
        ],
        "missed-udp": [next_udp, "goto search"],
        "ask-tcp": step(tcp),
        "ask-udp": [f"{_IS_UNPROVEN} goto finish", *step(udp)],
        # A packet on the tunnel's device cannot stay. It returns as KEEP from the node that has just sent it.
        "finish": [f'iifname != "{DEVICE}" goto keep', f"{SYN} drop", f"{_FROM_SENDER} {ask_last} goto pass"],
    }


def _sending(*, has_dup: bool) -> _Chains:
    """Return the chains that send a packet to NODE. That takes a copy, because `fwd` works only ahead of conntrack."""
    return {
        "pass": [_FLIP_PORT, "jump copy", "drop"],
        "ask": [f'{SYN} iifname != "{DEVICE}" goto copy-syn', "goto pass"],
        "copy-syn": [_FLIP_PORT, "jump copy", _FLIP_PORT, "goto keep"],
        "copy": [f'dup to {NODE} map @gateways device "{DEVICE}"'] if has_dup else [],
        # The mark would choose the route of the tunnel's packet, as that of a return path does.
        "leave": [f'oifname != "{DEVICE}" accept', _FLIP_PORT, f"{NODE} set 0 meta mark set 0"],
    }
