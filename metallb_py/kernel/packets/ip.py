"""IP headers and checksums (RFC 791, RFC 8200, RFC 1071).

`addresses` is always the packed source address followed by the packed destination: 8 bytes for IPv4, and 32 for IPv6.
"""

from __future__ import annotations

import struct
from ipaddress import ip_address
from typing import Final

IP_ETHERTYPE: Final = {4: 0x0800, 6: 0x86DD}
DONT_FRAGMENT: Final = 0x4000
DEFAULT_TTL: Final = 64
_IPV4_CHECKSUM_OFFSET: Final = 10
FOREIGN: Final = {4: ip_address("203.0.113.254"), 6: ip_address("2001:db8:ffff::fe")}
"""Stands for a remote client. These addresses are reserved for documentation (RFC 5737, RFC 3849)."""


def packet(addresses: bytes, protocol: int, payload: bytes, *, ttl: int = DEFAULT_TTL, flags: int = 0) -> bytes:
    """Return what follows the MAC addresses in a frame: the EtherType, an IPv4 or IPv6 header, and the payload."""
    is_ipv6 = len(addresses) == 32
    if is_ipv6:
        return struct.pack("!HB3xHBB", IP_ETHERTYPE[6], 0x60, len(payload), protocol, ttl) + addresses + payload
    header = struct.pack("!BxHxxHBBxx", 0x45, 20 + len(payload), flags, ttl, protocol) + addresses
    return IP_ETHERTYPE[4].to_bytes(2) + with_checksum(header, _IPV4_CHECKSUM_OFFSET) + payload


def pseudo_header(addresses: bytes, protocol: int, payload: bytes) -> bytes:
    """Return the words that a checksum of TCP, UDP or ICMPv6 covers besides the payload."""
    return addresses + struct.pack("!HH", protocol, len(payload))


def with_checksum(data: bytes, offset: int, pseudo: bytes = b"", *, zero: int = 0) -> bytes:
    """Return the data with its Internet checksum filled in.

    Args:
        data: A header or segment whose checksum field holds two zero bytes.
        offset: Where that field begins.
        pseudo: The pseudo_header(), if the protocol's checksum covers one.
        zero: What to write if the checksum is 0. UDP needs 0xFFFF, because 0 there means "no checksum" (RFC 768).
    """
    checksum = 0xFFFF - word_sum(pseudo + data)
    if checksum == 0:
        checksum = zero
    return data[:offset] + checksum.to_bytes(2) + data[offset + 2 :]


def word_sum(data: bytes) -> int:
    """Return the ones' complement sum of 16-bit words (RFC 1071); 0xFFFF for data with a valid checksum."""
    padded = data + bytes(len(data) % 2)
    # 0x10000 is 1 modulo 0xFFFF, so the remainder of the whole number is the sum of its words with the carries added.
    remainder = int.from_bytes(padded, "big") % 0xFFFF
    if remainder:
        return remainder
    return 0xFFFF if any(data) else 0
