"""Sends and receives the heartbeats and the ARP or NDP messages about the IP. Needs CAP_NET_RAW.

A heartbeat has an EtherType of its own, which some firewalls drop. So each one is sent twice: as itself, and as a "copy", which
is an ordinary ARP or NDP message about the IP with a summary of the heartbeat in it (heartbeat.py).

There is one socket for each thing that a node wants to know:

    heartbeats()    what the other nodes say
    copies()        the same, where a firewall drops their heartbeats
    answers()       which hosts say by ARP or NDP that they have the IP
    had_traffic()   whether packets for the IP arrive here
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from ipaddress import IPv4Address, IPv6Address

from api_ip import heartbeat
from api_ip.heartbeat import Heartbeat
from api_ip.interface import Interface, Snapshot
from config.model import InterfaceName, IPAddress
from metallb_py.kernel.packets import arp, bpf, ndp, sockets
from metallb_py.kernel.packets.ip import IP_ETHERTYPE

Check = tuple[int, int, int]
"""A condition of a socket filter: the load instruction, the offset and the expected value."""


class Lan:
    """Four packet sockets, which `stack` closes. The kernel drops frames about other IPs, and the clients' requests."""

    def __init__(self, ip: IPAddress, interface: Interface, stack: ExitStack) -> None:
        def listen(ethertype: int, *checks: Check) -> socket.socket:
            program = bpf.restrict_to_link(bpf.matching(*checks), interface.index)
            return stack.enter_context(sockets.listen(interface.name, ethertype, program))

        self._ip = ip
        self.heartbeat_socket = listen(heartbeat.ETHERTYPE, *bpf.has_octets(heartbeat.ETHERNET_HEADER, heartbeat.prefix(ip)))
        destination = bpf.IPV4_TARGET_OFFSET if ip.version == 4 else bpf.IPV6_DESTINATION_OFFSET
        self._traffic_socket = listen(IP_ETHERTYPE[ip.version], *bpf.has_octets(destination, ip.packed))
        self._traffic_socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 0)  # The minimum, since one packet is enough.
        if ip.version == 4:
            self.copy_socket = listen(arp.ETHERTYPE_ARP, *is_copy(ip))
            self._neighbor_socket = listen(arp.ETHERTYPE_ARP, *bpf.has_octets(bpf.SENDER_OFFSET, ip.packed))
        else:
            self.copy_socket = listen(ndp.ETHERTYPE_IPV6, *is_copy(ip))
            advertisement = bpf.LOAD_BYTE, bpf.ICMP_TYPE_OFFSET, ndp.ADVERTISEMENT
            self._neighbor_socket = listen(
                ndp.ETHERTYPE_IPV6, advertisement, *bpf.has_octets(bpf.IPV6_TARGET_OFFSET, ip.packed)
            )
            groups = stack.enter_context(closing(sockets.MulticastGroups(InterfaceName(interface.name))))
            groups.want({ndp.solicited_node(ip.packed)})

    def had_traffic(self) -> bool:
        """Return whether a packet for the IP has arrived since the last call."""
        packets = list(sockets.waiting(self._traffic_socket))
        return bool(packets)

    def heartbeats(self) -> list[Heartbeat]:
        """Return the valid heartbeats that have arrived."""
        decoded = (heartbeat.decode(self._ip, frame) for frame in sockets.waiting(self.heartbeat_socket))
        return [message for message in decoded if message is not None]

    def copies(self) -> list[Heartbeat]:
        """Return the heartbeats whose copies have arrived. They lack the list of clients."""
        decoded = (heartbeat.decode_copy(self._ip, frame) for frame in sockets.waiting(self.copy_socket))
        return [message for message in decoded if message is not None]

    def answers(self) -> Iterator[bytes]:
        """Yield the MAC address in each ARP or NDP message that says where the IP is."""
        for frame in sockets.waiting(self._neighbor_socket):
            message = arp.read(frame) if self._ip.version == 4 else ndp.read(frame)
            match message:
                case arp.ArpRequest(sender_mac=mac) | arp.ArpReply(sender_mac=mac) | ndp.Advertisement(mac=mac):
                    yield mac

    def send_heartbeat(self, message: Heartbeat, link: Snapshot, *, announce: bool) -> None:
        """Broadcast a heartbeat and its copy. With `announce`, the copy points the neighbor caches of the LAN at this node."""
        _send(self.heartbeat_socket, heartbeat.encode(self._ip, message))
        frame = self._announcement(link) if announce else self._request(link)
        if frame:
            _send(self._neighbor_socket, heartbeat.encode_copy(self._ip, message, frame))

    def probe(self, link: Snapshot) -> None:
        """Ask who has the IP."""
        if frame := self._request(link):
            _send(self._neighbor_socket, frame)

    def _announcement(self, link: Snapshot) -> bytes:
        if isinstance(self._ip, IPv4Address):
            return arp.announcement(link.mac, self._ip)
        # A reverse path filter on another holder would drop a packet from the IP itself.
        return ndp.announcement(link.mac, link.source or self._ip.packed, self._ip)

    def _request(self, link: Snapshot) -> bytes | None:
        """Return a frame that asks who has the IP. For IPv6 it is no DAD probe: a host just adding the IP would give it up."""
        if isinstance(self._ip, IPv4Address):
            return arp.probe(link.mac, self._ip)
        if not link.source:
            return None
        return ndp.solicitation(link.mac, IPv6Address(link.source), self._ip)


def is_copy(ip: IPAddress) -> list[Check]:
    """Return the checks of a socket filter for the copies of heartbeats."""
    magic = bpf.LOAD_HALF, heartbeat.SUMMARY_OFFSETS[ip.version], int.from_bytes(heartbeat.SUMMARY_MAGIC)
    if ip.version == 4:
        return [magic, *bpf.has_octets(bpf.TARGET_OFFSET, ip.packed)]
    not_routed = bpf.LOAD_HALF, bpf.NEXT_HEADER_OFFSET, ndp.ICMPV6 << 8 | ndp.HOP_LIMIT
    return [not_routed, magic, *bpf.has_octets(bpf.IPV6_TARGET_OFFSET, ip.packed)]


def _send(through: socket.socket, frame: bytes) -> None:
    with suppress(OSError):  # The interface is down or busy. Every frame is repeated.
        through.send(frame)
