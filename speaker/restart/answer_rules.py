"""The nftables table that answers ARP and NDP for a node's IPs while it has no speaker. Pure.

A request is rewritten into its reply, and sent back. The replies are those of the speaker: they have the node's own MAC
address, and for NDP its link-local address. An IP is answered until another host claims it, or the table's lease ends.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from ipaddress import IPv6Address
from typing import Final

from config.model import IPAddress
from metallb_py.kernel.netfilter.flows import MODULUS, jhash
from metallb_py.kernel.netfilter.ruleset import EXPIRED, Kind, Ruleset, literal
from speaker.decide.time_limits import REPLACEMENT_S
from speaker.decide.world import Link

KIND: Final = Kind(
    "netdev", 17480, int(REPLACEMENT_S), 'type filter hook ingress device "lo" priority -20', "metallb-py-answers"
)
UNCLAIMED: Final = "unclaimed"
"""The set of the IPs that no other host has claimed. It holds hashes, since nft 1.0.6 has no name for an NDP target."""
PROXY_STARTING: Final = "proxy-starting"
"""An empty chain. It tells the next speaker that this one was still waiting for the Service proxy's first rules."""

_ARP_SENDER: Final = f"jhash arp saddr ip mod {MODULUS} seed 1"
_ARP_TARGET: Final = f"jhash arp daddr ip mod {MODULUS} seed 1"
_NDP_TARGET: Final = f"jhash @th,64,128 mod {MODULUS} seed 1"
_SOLICITATION: Final = 135 << 8
_ADVERTISEMENT: Final = 136 << 8
"""The ICMPv6 type and code."""
_SOLICITED: Final = 0x4000
"""The first 16 bits of an advertisement's flags."""
_GROUP_ANCHORS: Final = IPv6Address("fe80::ffff:ffff:ff00:0")


def key(address: IPAddress) -> int:
    """Return the element that stands for an IP in the table's sets."""
    return jhash(address.packed, 1)


def group_anchor(address: IPAddress) -> IPv6Address:
    """Return a link-local address with the solicited-node multicast group of an IPv6 address (RFC 4291 section 2.7.1).

    It sorts after the interface's real link-local addresses, so that no speaker sends from it.
    """
    return _GROUP_ANCHORS + (int(address) & 0xFFFFFF)


def render(ips_by_link: Mapping[Link, Collection[IPAddress]], *, proxy_starting: bool) -> Ruleset:
    """Return the table that answers for these IPs on each interface.

    The chains hook into the interfaces that the speaker answers on, so a bridge, bond or VLAN has already done its part.
    """
    own_macs = literal({link.mac.hex(":") for link in ips_by_link})
    chains: dict[str, list[str]] = {PROXY_STARTING: []} if proxy_starting else {}
    hooks = {}
    for link, addresses in ips_by_link.items():
        name = f"at-{link.index}"
        hooks[name] = f'type filter hook ingress device "{link.name}" priority -15'
        chains[name] = [
            "meta l4proto { tcp, udp } accept",
            EXPIRED,
            "vlan id != 0 accept",  # It is for a VLAN interface above this one.
            "meta pkttype other accept",
            f"ether saddr {own_macs} accept",
            f"delete @{UNCLAIMED} {{ {_ARP_SENDER} }}",
            f"icmpv6 type nd-neighbor-advert delete @{UNCLAIMED} {{ {_NDP_TARGET} }}",
            *_arp_replies(link, [address for address in addresses if address.version == 4]),
            *_ndp_replies(link, [address for address in addresses if address.version == 6]),
        ]
    keys = {key(address) for addresses in ips_by_link.values() for address in addresses}
    declaration = f"typeof numgen inc mod 2; flags dynamic, timeout; size {len(keys) + 1}; timeout {KIND.lease_s}s"
    return Ruleset(chains, hooks, {UNCLAIMED: declaration}, elements={UNCLAIMED: keys})


def _is_answered(target: str, addresses: Collection[IPAddress]) -> str:
    return f"{target} {literal(map(key, addresses))} {target} @{UNCLAIMED}"


def _send_back(link: Link) -> str:
    return f'ether daddr set ether saddr ether saddr set {link.mac.hex(":")} fwd to "{link.name}"'


def _arp_replies(link: Link, addresses: Collection[IPAddress]) -> list[str]:
    if not addresses:
        return []
    # Swap the sender's IP (at bit 112) and the target's (192), with the target's MAC address (144) as scratch space.
    swap_ips = "@nh,144,32 set @nh,192,32 @nh,192,32 set @nh,112,32 @nh,112,32 set @nh,144,32"
    set_macs = f"arp daddr ether set arp saddr ether arp saddr ether set {link.mac.hex(':')}"
    is_request = f"arp operation request {_is_answered(_ARP_TARGET, addresses)}"
    return [f"{is_request} arp operation set reply {swap_ips} {set_macs} {_send_back(link)}"]


def _ndp_replies(link: Link, addresses: Collection[IPAddress]) -> list[str]:
    """Return the rules for a solicitation with the sender's MAC address, and for one without. DAD probes get no reply.

    nft updates the checksum only when it writes a named field. So the source address first gets, by name, a value that
    makes up for all that the raw statements then change.
    """
    if not addresses or link.link_local is None:
        return []
    source = int.from_bytes(link.link_local)
    option = int.from_bytes(b"\x02\x01" + link.mac)
    added = source + _ADVERTISEMENT - _SOLICITATION + _SOLICITED

    is_request = f"icmpv6 type nd-neighbor-solicit ip6 saddr != :: {_is_answered(_NDP_TARGET, addresses)}"
    reply = f"@nh,64,128 set {source:#x} @th,0,16 set {_ADVERTISEMENT:#x} @th,32,16 set {_SOLICITED:#x} {_send_back(link)}"
    # The old option is copied into the source address, so that overwriting it there takes it out of the checksum.
    replace_option = (
        f"ip6 saddr set :: @nh,64,64 set @th,192,64 ip6 saddr set ::{(added + option) % 0xFFFF:x} @th,192,64 set {option:#x}"
    )
    return [
        f"ip6 length 32 {is_request} ip6 daddr set ip6 saddr {replace_option} {reply}",
        f"ip6 length 24 {is_request} ip6 daddr set ip6 saddr ip6 saddr set ::{added % 0xFFFF:x} {reply}",
    ]
