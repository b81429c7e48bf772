"""Builds TCP SYN and RST frames (RFC 9293) over IPv4 and IPv6, and parses the responses.

An ordinary connection to a load balancer IP would not leave the node, because the local kube-proxy intercepts it. A raw frame
goes to the host that announces the IP, as a client's would. The handshake is never completed.
"""

from __future__ import annotations

import struct
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address
from typing import Final

import msgspec

from config.model import IPAddress
from metallb_kernel.packets import ip

_TCP: Final = 6
_SYN, _RST, _ACK = 0x02, 0x04, 0x10
_UNREACHABLE: Final = {4: 3, 6: 1}
"""The ICMP type of Destination Unreachable, by IP version."""
_WINDOW: Final = 1024


class Outcome(StrEnum):
    """The response to a SYN."""

    ACCEPTED = "accepted"
    REFUSED = "refused"


class Flow(msgspec.Struct, frozen=True):
    """A TCP flow to a host on the segment: the MAC addresses (6 bytes), IPs and ports of both ends."""

    source_mac: bytes
    target_mac: bytes
    source: IPAddress
    target: IPAddress
    source_port: int
    target_port: int


def syn_frame(flow: Flow, sequence: int, ttl: int = ip.DEFAULT_TTL) -> bytes:
    """Return the SYN frame."""
    return _frame(flow, sequence, _SYN, ttl)


def rst_frame(flow: Flow, sequence: int) -> bytes:
    """Return the RST frame that aborts the half-open connection."""
    return _frame(flow, sequence + 1 & 0xFFFFFFFF, _RST)


def syn_ack_segment(flow: Flow) -> bytes:
    """Return a SYN-ACK that belongs to no handshake, without Ethernet and IP headers."""
    return _segment(flow, 0, _SYN | _ACK)


def _segment(flow: Flow, sequence: int, flags: int) -> bytes:
    segment = struct.pack("!HHI4xBBH4x", flow.source_port, flow.target_port, sequence, 0x50, flags, _WINDOW)
    return ip.with_checksum(segment, 16, ip.pseudo_header(flow.source.packed + flow.target.packed, _TCP, segment))


def _frame(flow: Flow, sequence: int, flags: int, ttl: int = ip.DEFAULT_TTL) -> bytes:
    ends = flow.source.packed + flow.target.packed
    packet = ip.packet(ends, _TCP, _segment(flow, sequence, flags), ttl=ttl, flags=ip.DONT_FRAGMENT)
    return (flow.target_mac + flow.source_mac + packet).ljust(60, b"\0")


def read(frame: bytes, source_port: int) -> tuple[IPAddress, int, Outcome] | None:
    """Return the remote IP, remote port and outcome of a response to our port; None for any other frame."""
    kind, packet = frame[12:14], frame[14:]
    version = {b"\x08\x00": 4, b"\x86\xdd": 6}.get(kind, 0)
    found = _split(packet, version)
    if found is None:
        return None
    protocol, source, _, rest = found
    if protocol == _TCP and len(rest) >= 20:
        flags = rest[13]
        outcome = Outcome.REFUSED if flags & _RST else Outcome.ACCEPTED if flags & (_SYN | _ACK) == _SYN | _ACK else None
        ours = int.from_bytes(rest[2:4], "big") == source_port
        return (source, int.from_bytes(rest[:2], "big"), outcome) if ours and outcome is not None else None
    if protocol in {1, 58} and rest[:1] == bytes([_UNREACHABLE[version]]):
        about = _split(rest[8:], version)  # The packet that could not be delivered.
        if about is not None and about[0] == _TCP and int.from_bytes(about[3][:2], "big") == source_port:
            return about[2], int.from_bytes(about[3][2:4], "big"), Outcome.REFUSED
    return None


def _split(packet: bytes, version: int) -> tuple[int, IPAddress, IPAddress, bytes] | None:
    """Return protocol, source, target and content of a packet without extension headers; None for another."""
    if version == 4 and len(packet) >= 24 and packet[0] >> 4 == 4:
        return packet[9], IPv4Address(packet[12:16]), IPv4Address(packet[16:20]), packet[(packet[0] & 15) * 4 :]
    if version == 6 and len(packet) >= 44 and packet[0] >> 4 == 6:
        return packet[6], IPv6Address(packet[8:24]), IPv6Address(packet[24:40]), packet[40:]
    return None
