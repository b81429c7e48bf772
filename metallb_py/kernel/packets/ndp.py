"""Parses and builds Neighbor Solicitations and Neighbor Advertisements (RFC 4861, RFC 4862).

It handles whole Ethernet frames for packet sockets, because an ICMPv6 socket gets no unicast solicitation for an address that
the kernel does not own. Frames that RFC 4861 section 7.1 rejects are dropped here; all other decisions are the responder's.
Scapy's IPv6 layers would cost every speaker 25 MiB of memory, so only the tests use them, to check these frames.
"""

from __future__ import annotations

from enum import StrEnum
from ipaddress import IPv6Address

import msgspec

from metallb_py.kernel.packets import ip

ETHERTYPE_IPV6 = 0x86DD
ICMPV6 = 58
SOLICITATION = 135
ADVERTISEMENT = 136
HOP_LIMIT = 255
"""Forwarding decrements the hop limit, so a packet with this value originated on the link (RFC 4861 section 3.1)."""
SOLICITED = 0x40
OVERRIDE = 0x20

ALL_NODES = IPv6Address("ff02::1").packed
ALL_NODES_MAC = bytes.fromhex("333300000001")
UNSPECIFIED = bytes(16)
_SOLICITED_NODE_PREFIX = IPv6Address("ff02::1:ff00:0").packed[:13]

# Offsets into an Ethernet frame without VLAN tag and an IPv6 packet without extension headers.
_DESTINATION_MAC = slice(0, 6)
_SOURCE_MAC = slice(6, 12)
_ETHERTYPE = slice(12, 14)
_PAYLOAD_LENGTH = slice(18, 20)
_NEXT_HEADER = 20
_HOP_LIMIT = 21
_SOURCE = slice(22, 38)
_DESTINATION = slice(38, 54)
_PAYLOAD = 54
_TYPE = 54
_CODE = 55
_FLAGS = 58
_TARGET = slice(62, 78)
_OPTIONS = 78
_MIN_MESSAGE = 24  # The shortest solicitation or advertisement in octets: one without options.

_SOURCE_LINK_LAYER = 1
_TARGET_LINK_LAYER = 2
_IPV6_ETHERTYPE = ETHERTYPE_IPV6.to_bytes(2, "big")
_MULTICAST = 0xFF  # The first octet of an IPv6 multicast address.


class Drop(StrEnum):
    """Why a frame is ignored."""

    TOO_SHORT = "tooShort"
    NOT_NEIGHBOUR_DISCOVERY = "notNeighbourDiscovery"
    BAD_HOP_LIMIT = "badHopLimit"
    BAD_CODE = "badCode"
    BAD_LENGTH = "badLength"
    BAD_CHECKSUM = "badChecksum"
    BAD_TARGET = "badTarget"
    BAD_OPTION = "badOption"
    BAD_SOURCE = "badSource"
    BAD_DESTINATION = "badDestination"


class Solicitation(msgspec.Struct, frozen=True):
    """A Neighbor Solicitation for `target`. MAC addresses have 6 bytes, IPv6 addresses 16.

    The reply goes to `sender_mac`. `source` is unspecified (all zero) in duplicate address detection (RFC 4862).
    """

    destination_mac: bytes
    sender_mac: bytes
    source: bytes
    target: bytes

    @property
    def is_probe(self) -> bool:
        """Whether this is a duplicate address detection (DAD) probe."""
        return self.source == UNSPECIFIED


class Advertisement(msgspec.Struct, frozen=True):
    """A Neighbor Advertisement: `target` is at `mac`. `source_mac` and `destination_mac` are from the Ethernet header."""

    source_mac: bytes
    mac: bytes
    source: bytes
    target: bytes
    destination_mac: bytes = ALL_NODES_MAC


def read(frame: bytes) -> Solicitation | Advertisement | Drop:
    """Parse an Ethernet frame by the rules of RFC 4861 sections 7.1.1 and 7.1.2. Never raises.

    In addition, a solicitation must be sent to its target or the target's solicited-node group (section 4.3), and must come
    from a unicast address.
    """
    if len(frame) < _OPTIONS:
        return Drop.TOO_SHORT
    is_ipv6 = frame[_ETHERTYPE] == _IPV6_ETHERTYPE and frame[14] >> 4 == 6
    if not is_ipv6 or frame[_NEXT_HEADER] != ICMPV6:
        return Drop.NOT_NEIGHBOUR_DISCOVERY
    if frame[_TYPE] not in {SOLICITATION, ADVERTISEMENT}:
        return Drop.NOT_NEIGHBOUR_DISCOVERY
    if frame[_HOP_LIMIT] != HOP_LIMIT:
        return Drop.BAD_HOP_LIMIT
    if frame[_CODE] != 0:
        return Drop.BAD_CODE
    length = int.from_bytes(frame[_PAYLOAD_LENGTH], "big")
    end = _PAYLOAD + length
    if length < _MIN_MESSAGE or end > len(frame):
        return Drop.BAD_LENGTH
    message = frame[_PAYLOAD:end]
    pseudo_header = ip.pseudo_header(frame[_SOURCE] + frame[_DESTINATION], ICMPV6, message)
    if ip.word_sum(pseudo_header + message) != 0xFFFF:
        return Drop.BAD_CHECKSUM
    target = frame[_TARGET]
    if target[0] == _MULTICAST or target == UNSPECIFIED:
        return Drop.BAD_TARGET
    options = _link_layer_options(frame[_OPTIONS:end])
    if options is None:
        return Drop.BAD_OPTION
    source_mac = frame[_SOURCE_MAC]
    if not _is_unicast(source_mac) or frame[_SOURCE.start] == _MULTICAST:
        return Drop.BAD_SOURCE
    if frame[_TYPE] == SOLICITATION:
        return _solicitation(frame, source_mac, target, options)
    return _advertisement(frame, source_mac, target, options)


def _is_unicast(mac: bytes) -> bool:
    is_group_address = mac[0] & 1
    return not is_group_address and any(mac)


def _solicitation(frame: bytes, source_mac: bytes, target: bytes, options: dict[int, bytes]) -> Solicitation | Drop:
    source = frame[_SOURCE]
    destination = frame[_DESTINATION]
    sender = options.get(_SOURCE_LINK_LAYER)
    group = solicited_node(target)
    if source == UNSPECIFIED:
        if destination != group:
            return Drop.BAD_DESTINATION
        if sender is not None:
            return Drop.BAD_OPTION
    elif destination not in {target, group}:
        return Drop.BAD_DESTINATION
    sender = source_mac if sender is None else sender
    if not _is_unicast(sender):
        return Drop.BAD_SOURCE
    return Solicitation(frame[_DESTINATION_MAC], sender, source, target)


def _advertisement(frame: bytes, source_mac: bytes, target: bytes, options: dict[int, bytes]) -> Advertisement | Drop:
    if frame[_DESTINATION.start] == _MULTICAST and frame[_FLAGS] & SOLICITED:
        return Drop.BAD_DESTINATION
    claimed = options.get(_TARGET_LINK_LAYER, source_mac)
    return Advertisement(source_mac, claimed, frame[_SOURCE], target, frame[_DESTINATION_MAC])


def _link_layer_options(options: bytes) -> dict[int, bytes] | None:
    """Return the link-layer addresses by option type; None if the options are malformed (RFC 4861 section 4.6)."""
    addresses: dict[int, bytes] = {}
    at = 0
    while at < len(options):
        if at + 2 > len(options):
            return None
        kind = options[at]
        size = options[at + 1] * 8
        if size == 0 or at + size > len(options):
            return None
        if kind in {_SOURCE_LINK_LAYER, _TARGET_LINK_LAYER}:
            if size != 8:
                return None  # Not the size of an Ethernet address.
            addresses.setdefault(kind, options[at + 2 : at + 8])
        at += size
    return addresses


def solicited_node(target: bytes) -> bytes:
    """Return the packed solicited-node multicast address of a target (RFC 4291 section 2.7.1)."""
    return _SOLICITED_NODE_PREFIX + target[13:]


def solicitation(mac: bytes, source: IPv6Address, target: IPv6Address) -> bytes:
    """Return an ordinary multicast Neighbor Solicitation (RFC 4861 section 7.2.2)."""
    group = solicited_node(target.packed)
    message = bytes([SOLICITATION, 0, 0, 0, 0, 0, 0, 0]) + target.packed + bytes([_SOURCE_LINK_LAYER, 1]) + mac
    return _framed(mac, source.packed, b"\x33\x33" + group[-4:], group, message)


def probe(mac: bytes, address: IPv6Address) -> bytes:
    """Return a DAD probe: a Neighbor Solicitation from the unspecified address (RFC 4862 section 5.4.2)."""
    group = solicited_node(address.packed)
    message = bytes([SOLICITATION, 0, 0, 0, 0, 0, 0, 0]) + address.packed
    return _framed(mac, UNSPECIFIED, b"\x33\x33" + group[-4:], group, message)


def announcement(mac: bytes, source: bytes, address: IPv6Address) -> bytes:
    """Return the unsolicited advertisement of an address, from a packed source to all nodes (RFC 4861 section 7.2.6)."""
    return _framed(mac, source, ALL_NODES_MAC, ALL_NODES, _advertise(mac, address.packed, OVERRIDE))


def reply_to(request: Solicitation, mac: bytes, source: bytes) -> bytes:
    """Return the unicast reply to a solicitation that is not a DAD probe.

    Unsolicited advertisements set the Override flag and solicited ones do not: in a planned move two nodes may reply, and the
    new owner's announcement must win (RFC 4861 section 7.2.4 requires the same of a proxy).
    """
    return _framed(mac, source, request.sender_mac, request.source, _advertise(mac, request.target, SOLICITED))


def with_option(frame: bytes, kind: int, value: bytes) -> bytes:
    """Append an option with a value of 6 octets to a message."""
    message = frame[_TYPE : _CODE + 1] + bytes(2) + frame[_FLAGS:] + bytes([kind, 1]) + value
    return _framed(frame[_SOURCE_MAC], frame[_SOURCE], frame[_DESTINATION_MAC], frame[_DESTINATION], message)


def _advertise(mac: bytes, target: bytes, flags: int) -> bytes:
    return bytes([ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0]) + target + bytes([_TARGET_LINK_LAYER, 1]) + mac


def _framed(mac: bytes, source: bytes, destination_mac: bytes, destination: bytes, message: bytes) -> bytes:
    message = ip.with_checksum(message, 2, ip.pseudo_header(source + destination, ICMPV6, message))
    return destination_mac + mac + ip.packet(source + destination, ICMPV6, message, ttl=HOP_LIMIT)
