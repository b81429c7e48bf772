"""Encodes and decodes the frames of steering probes. Pure.

A test between the nodes a and b takes four frames:

    a -> b   HELLO      "Is anyone there?"
    a <- b   HERE       "I am, at this MAC address."
    a -> b   PROBE      a UDP datagram with a foreign source IP, which is the frame under test
    a <- b   RECEIVED   "The probe has arrived."

A PROBE goes to the broadcast or all-nodes IP, so no host routes it or answers with an ICMP error. The other frames have no IP
header, so they work on a link without addresses, and pass any filter on source IPs.
"""

from __future__ import annotations

import hashlib
import struct
from enum import IntEnum
from ipaddress import ip_address
from typing import Final

import msgspec

from metallb_py.kernel.packets import ip
from metallb_py.kernel.packets.ip import FOREIGN, IP_ETHERTYPE
from speaker.decide.world import Node

ETHERTYPE: Final = 0x88B5
"""IEEE 802's Local Experimental Ethertype 1."""
PORT: Final = 17475
BROADCAST: Final = b"\xff" * 6
MAGIC: Final = b"mlb1"
BODY_OFFSET: Final = {ETHERTYPE: 14, IP_ETHERTYPE[4]: 42, IP_ETHERTYPE[6]: 62}
"""By EtherType: the body follows the Ethernet header, and in a PROBE the IP and UDP headers too."""
ASKED_MAX: Final = 3
"""How many nodes one HELLO asks to answer."""

EVERY_HOST: Final = {4: ip_address("255.255.255.255"), 6: ip_address("ff02::1")}
_UDP: Final = 17
_UDP_HEADER_SIZE: Final = 8
_UDP_CHECKSUM_OFFSET: Final = 6
_BODY: Final = struct.Struct(f"!4sBB??QQ{ASKED_MAX}Q")


class ProbeStep(IntEnum):
    """The type of a steering probe frame. A test exchanges HELLO, HERE, PROBE and RECEIVED, in that order."""

    HELLO = 1
    DISCOVER = 2
    """A HELLO that also collects MAC addresses. Every node answers it that the sender cannot find by ARP or NDP."""
    HERE = 3
    PROBE = 4
    RECEIVED = 5


class Frame(msgspec.Struct, frozen=True):
    """A decoded steering probe frame. `destination` and `source` are MAC addresses."""

    destination: bytes
    source: bytes
    kind: ProbeStep
    version: int
    """The IP version under test."""
    unnumbered: bool
    """Whether the sender has no address of that version on the link."""
    number: int
    """The number of the attempt. An answer repeats it."""
    sender: int
    """The sender's node_id()."""
    asked: tuple[int, ...] = ()
    """The node_id() of each node that should answer."""
    arp_flux: bool = False
    """Whether another of the sender's interfaces may answer ARP for its address."""


def node_id(node: Node) -> int:
    """Return a hash of a Node's name and first address, because another cluster on the segment may use the same names."""
    first_address = node.addresses[0].packed if node.addresses else b""
    digest = hashlib.sha256(node.name.encode() + first_address).digest()
    return int.from_bytes(digest[:8])


def encode(frame: Frame) -> bytes:
    """Return the Ethernet frame."""
    padding = (0,) * (ASKED_MAX - len(frame.asked))
    asked = frame.asked + padding
    body = _BODY.pack(MAGIC, frame.kind, frame.version, frame.unnumbered, frame.arp_flux, frame.number, frame.sender, *asked)
    if frame.kind is ProbeStep.PROBE:
        return frame.destination + frame.source + _datagram(frame.version, body)
    return frame.destination + frame.source + ETHERTYPE.to_bytes(2) + body


def decode(data: bytes) -> Frame | None:
    """Return the frame, or None if it is not ours. A multicast source is rejected too: packets sent to it would be flooded."""
    destination = data[:6]
    source = data[6:12]
    ethertype = int.from_bytes(data[12:14])
    try:
        body = _BODY.unpack_from(data, BODY_OFFSET[ethertype])
        magic, kind, version, unnumbered, arp_flux, number, sender, *padded_asked = body
        asked = tuple(node for node in padded_asked if node)
        frame = Frame(destination, source, ProbeStep(kind), version, unnumbered, number, sender, asked, arp_flux)
    except (KeyError, ValueError, struct.error):
        return None
    from_multicast = source[0] & 1
    if magic != MAGIC or from_multicast:
        return None
    return frame


def _datagram(version: int, body: bytes) -> bytes:
    """Return the EtherType, IP header and UDP datagram of a PROBE."""
    ip_addresses = FOREIGN[version].packed + EVERY_HOST[version].packed
    udp = struct.pack("!HHHxx", PORT, PORT, _UDP_HEADER_SIZE + len(body)) + body
    pseudo_header = ip.pseudo_header(ip_addresses, _UDP, udp)
    # In UDP, 0 means that there is no checksum.
    checksummed = ip.with_checksum(udp, _UDP_CHECKSUM_OFFSET, pseudo_header, zero=0xFFFF)
    return ip.packet(ip_addresses, _UDP, checksummed, ttl=1)
