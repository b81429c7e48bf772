"""Turns the frame of an ICMP echo request (RFC 792, RFC 4443) into the frame of its reply.

The kernel replies only for its own addresses, which load balancer IPs are not. Fragmented, corrupt, broadcast and multicast
requests get no reply, nor do those without a unicast source.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address
from typing import Final

from config.model import IPAddress
from metallb_py.kernel.packets import ip
from metallb_py.kernel.packets.ip import word_sum

IPV4: Final = b"\x08\x00"
IPV6: Final = b"\x86\xdd"
ETHERNET: Final = 14
_ICMP: Final = 1
_ICMPV6: Final = 58
_ECHO_REQUEST: Final = b"\x08\x00"
_ECHO_REQUEST_V6: Final = b"\x80\x00"
_ECHO_REPLY: Final = b"\x00\x00"
_ECHO_REPLY_V6: Final = b"\x81\x00"
"""These four are an ICMP type and code."""
_FRAGMENT: Final = 0x3FFF
"""The flag "more fragments" and the offset."""


def reply(frame: bytes) -> tuple[IPAddress, bytes] | None:
    """Return the pinged IP and the reply frame; None if the frame gets no reply."""
    if not frame or frame[0] & 1:  # Sent to a group address.
        return None
    ethertype = frame[12:ETHERNET]
    packet = frame[ETHERNET:]
    answer = None
    if ethertype == IPV4:
        answer = _reply_v4(packet)
    elif ethertype == IPV6:
        answer = _reply_v6(packet)
    if answer is None:
        return None
    target, reply_packet = answer
    swapped_macs = frame[6:12] + frame[:6]
    return target, swapped_macs + reply_packet


def _reply_v4(packet: bytes) -> tuple[IPAddress, bytes] | None:
    length = int.from_bytes(packet[2:4], "big")
    if not 28 <= length <= len(packet):
        return None
    header = packet[:20]
    message = packet[20:length]
    is_icmp_without_options = header[0] == 0x45 and header[9] == _ICMP
    if not is_icmp_without_options or message[:2] != _ECHO_REQUEST:
        return None
    is_fragment = int.from_bytes(header[6:8], "big") & _FRAGMENT
    is_corrupt = word_sum(header) != 0xFFFF or word_sum(message) != 0xFFFF
    if is_fragment or is_corrupt:
        return None
    source = IPv4Address(header[12:16])
    target = IPv4Address(header[16:20])
    if source.is_multicast or source.is_reserved or source.is_unspecified:
        return None
    body = ip.with_checksum(_ECHO_REPLY + bytes(2) + message[4:], 2)
    return target, ip.packet(target.packed + source.packed, _ICMP, body)


def _reply_v6(packet: bytes) -> tuple[IPAddress, bytes] | None:
    length = int.from_bytes(packet[4:6], "big")
    addresses = packet[8:40]
    message = packet[40 : 40 + length]
    is_complete = 8 <= length <= len(message)
    if not is_complete or packet[6] != _ICMPV6 or message[:2] != _ECHO_REQUEST_V6:
        return None
    pseudo_header = ip.pseudo_header(addresses, _ICMPV6, message)  # Its sum is the same for the reply.
    source = IPv6Address(addresses[:16])
    target = IPv6Address(addresses[16:])
    is_corrupt = word_sum(pseudo_header + message) != 0xFFFF
    if source.is_multicast or source.is_unspecified or is_corrupt:
        return None
    body = ip.with_checksum(_ECHO_REPLY_V6 + bytes(2) + message[4:], 2, pseudo_header)
    return target, ip.packet(target.packed + source.packed, _ICMPV6, body)
