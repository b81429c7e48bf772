"""Renders the two nftables tables of the tunnel. Pure. Like the forwarding rules, they outlast a speaker's restart."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from typing import Final

from config.model import AddressRange
from metallb_py.kernel.netfilter.ruleset import EXPIRED, Kind, Ruleset, literal
from metallb_py.kernel.netlink.vxlan import arrival_mac
from speaker.decide.time_limits import RULES_LEASE_S
from speaker.steering.forwarding.model.draining import DIRECT_RETURN_IDLE_S, IDLE_S
from speaker.steering.forwarding.model.tunnel import DEVICE
from speaker.steering.forwarding.rules.families import FAMILIES
from speaker.steering.forwarding.tunnel.layout import Layout

NAME: Final = "metallb-py-tunnel"
DELIVERY_LEASE_S: Final = DIRECT_RETURN_IDLE_S + IDLE_S
"""Longer than any drain, during which a node without a speaker still gets its connections' packets, and new UDP flows."""
DELIVERY: Final = Kind("netdev", 17470, DELIVERY_LEASE_S, 'type filter hook ingress device "lo" priority -20', NAME)
MSS: Final = Kind("inet", 17471, RULES_LEASE_S, "type filter hook input priority -20", NAME)

ASK: Final = 0x88B5
ANSWER: Final = 0x88B6
"""The EtherTypes of a test, which IEEE 802 reserves for local use."""
_HEADERS: Final = {4: 40, 6: 60}
"""The bytes of the IP and TCP headers."""


def delivery(layout: Layout, index: int) -> Ruleset:
    """Render the rules for the frames that come out of the tunnel, and that the forwarding rules have left on this node.

    Packets for external IPs go to a tc filter, which lets them arrive on their interface. Forwarding comes first, because
    recent kernels drop a packet at its fourth redirect. The kernel answers tests itself, so a node without a speaker does too.
    """
    own = layout.mac.hex(":")
    to_device = f'fwd to "{DEVICE}"'
    rules = ["meta mark & 0 != @lease drop", f"ether daddr != {own} drop"]  # The first matches once the lease has expired.
    as_if_new = "meta pkttype set host meta mark set 0"  # The mark is that of the outer packet.
    for version, family in FAMILIES.items():
        arrivals = (arrival for arrival in layout.arrivals if arrival.addresses.first.version == version)
        # The ranges overlap, so their order must stay.
        for link_index, group in groupby(arrivals, key=lambda arrival: arrival.link.index):
            spans = _literal(arrival.addresses for arrival in group)
            to_link = f"ether daddr set {arrival_mac(link_index).hex(':')} {to_device}"
            rules.append(f"{family.ip} daddr {spans} {as_if_new} {to_link}")
    rules += [
        f"ether type {ASK:#x} ether type set {ANSWER:#x} ether daddr set ether saddr ether saddr set {own} {to_device}",
        f"ether type != {ANSWER:#x} drop",
    ]
    chain = f"deliver-at-{index}"  # A re-created device needs a new chain, so the name has its index.
    return Ruleset({chain: rules}, {chain: f'type filter hook ingress device "{DEVICE}" priority 0'})


def lower_mss(layout: Layout, mtu: int) -> Ruleset:
    """Render the rules that ask clients for TCP segments which fit into the tunnel. Any connection may be forwarded later."""
    rules = ["tcp flags & (syn | ack) != syn | ack accept", EXPIRED]
    for version, family in FAMILIES.items():
        if spans := [span for span, _ in layout.arrivals if span.first.version == version]:
            rules.append(f"{family.ip} saddr {_literal(spans)} tcp option maxseg size set {mtu - _HEADERS[version]}")
    # This comes after NAT has given a reply the external IP. The kernel never raises an MSS.
    return Ruleset({"lower-mss": rules}, {"lower-mss": "type filter hook postrouting priority 110"})


def _literal(spans: Iterable[AddressRange]) -> str:
    return literal({f"{span.first}-{span.last}" if span.size > 1 else span.first for span in spans})
