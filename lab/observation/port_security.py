"""Judges a node's frames as a switch with port security and ARP and ND inspection does."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv6Address, ip_address
from typing import Final

from config.model import IPAddress
from config.networks import Network
from lab.network.topology import Node

_ARP: Final = b"\x08\x06"
_IPV4: Final = b"\x08\x00"
_IPV6: Final = b"\x86\xdd"
_ICMPV6: Final = 58
_NEIGHBOR_MESSAGES: Final = (135, 136)
_LINK_LAYER_OPTIONS: Final = (1, 2)
_FIRST_OPTION: Final = 78  # After the headers of Ethernet (14), IPv6 (40) and the NDP message (24).


class Offence(StrEnum):
    """Why a strict switch would object to a frame."""

    SOURCE_MAC = "another host's source MAC address"
    SOURCE_IP = "another host's source IP"
    PROXY_ANSWER = "ARP or NDP for another host"


@dataclass(frozen=True, slots=True)
class Port:
    """What a switch port allows: its node's MAC address and IPs, and the external IPs, which are in the `pools`."""

    mac: bytes
    ips: Collection[IPAddress]
    pools: Collection[Network]

    def offence(self, frame: bytes) -> Offence | None:
        """Return what is wrong with a frame that the node has sent; None if nothing is."""
        if frame[6:12] != self.mac:
            return Offence.SOURCE_MAC
        ethertype = frame[12:14]
        if ethertype == _ARP:
            return self._inspect(frame[22:28], frame[28:32])  # The sender's MAC address and IP.
        if ethertype == _IPV4 and not self._allows(frame[26:30]):
            return Offence.SOURCE_IP
        if ethertype == _IPV6:
            return self._ipv6_offence(frame)
        return None

    def _ipv6_offence(self, frame: bytes) -> Offence | None:
        source = frame[22:38]
        if not self._allows(source):
            return Offence.SOURCE_IP
        if frame[20] != _ICMPV6 or frame[54] not in _NEIGHBOR_MESSAGES:  # IPv6's next header, and the ICMPv6 type.
            return None
        is_advertisement = frame[54] == _NEIGHBOR_MESSAGES[1]
        claimed_ip = frame[62:78] if is_advertisement else source  # An advertisement claims its target.
        option = frame[_FIRST_OPTION : _FIRST_OPTION + 8]
        names_mac = bool(option) and option[0] in _LINK_LAYER_OPTIONS
        return self._inspect(option[2:] if names_mac else self.mac, claimed_ip)

    def _inspect(self, claimed_mac: bytes, claimed_ip: bytes) -> Offence | None:
        is_own = claimed_mac == self.mac and self._allows(claimed_ip)
        return None if is_own else Offence.PROXY_ANSWER

    def _allows(self, packed: bytes) -> bool:
        """Return whether the node may use an IP. It may use the unspecified one, as the source of probes for IP conflicts."""
        address = ip_address(packed)
        return address.is_unspecified or address in self.ips or any(address in pool for pool in self.pools)


def port_of(node: Node, pools: Collection[Network]) -> Port:
    """Return the switch port of a lab's node. Its link-local address is derived from its MAC address (RFC 4291)."""
    mac = bytes.fromhex(node.mac.replace(":", ""))
    identifier = bytes([mac[0] ^ 2]) + mac[1:3] + b"\xff\xfe" + mac[3:]
    link_local = IPv6Address(b"\xfe\x80" + bytes(6) + identifier)
    return Port(mac, {node.ip, node.ip6, link_local}, pools)
