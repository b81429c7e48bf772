"""Sends the probes that path.py asks for, and collects the replies. No TCP handshake is ever completed."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Final, Protocol

from msgspec.structs import replace

from config.model import InterfaceName
from metallb_py.kernel.packets import arp, bpf, ndp, sockets, syn, trace
from metallb_py.kernel.packets.ip import IP_ETHERTYPE
from speaker.decide.world import Link
from speaker.health.forwarding_check.probes import LATE_ROUNDS, LinkCounters, Replies, Resolve, Syn, Trace, Watched
from speaker.health.forwarding_check.targets import ProbeGroup
from speaker.health.forwarding_check.trace_sockets import TraceWatch

_TCP_OFFSET: Final = {4: 34, 6: 54}
_DESTINATION_PORT_OFFSET: Final = 2
_ACKNOWLEDGMENT_OFFSET: Final = 8
"""The offsets of this field and the one above count from the start of the TCP header."""
_NEIGHBOR_REPLIES: Final = {
    4: [(bpf.LOAD_HALF, bpf.OPCODE_OFFSET, arp.REPLY)],
    6: [(bpf.LOAD_BYTE, bpf.NEXT_HEADER_OFFSET, ndp.ICMPV6), (bpf.LOAD_BYTE, bpf.ICMP_TYPE_OFFSET, ndp.ADVERTISEMENT)],
}
_NEIGHBOR_ETHERTYPE: Final = {4: arp.ETHERTYPE_ARP, 6: ndp.ETHERTYPE_IPV6}
_RECEIVED_BYTES: Final = 0
_RECEIVED_PACKETS: Final = 1
_SENT_BYTES: Final = 8
_SENT_PACKETS: Final = 9
"""These four are columns of /proc/net/dev."""
_MIN_TTL: Final = {4: (socket.IPPROTO_IP, 21), 6: (socket.IPPROTO_IPV6, 73)}
"""IP_MINTTL and IPV6_MINHOPCOUNT, which make a listener ignore replies. A filter needs CAP_NET_ADMIN on recent kernels."""


class ForwardingCheckSockets(Protocol):
    """The interface for sending the probes of forwarding checks and collecting their replies. ProbeSockets implements it."""

    all_answered: asyncio.Event

    def send(self, probes: Sequence[Syn | Resolve | Trace]) -> None:
        """Send the probes of a new round."""

    def collect(self) -> Replies:
        """End the round, and return its replies."""

    def trace(self, groups: Collection[ProbeGroup]) -> list[Watched]:
        """Return the test packets from other nodes seen before and after the tc and nftables hooks since the last call.

        Capturing continues on the interfaces of these groups.
        """

    def keep(self, groups: Collection[ProbeGroup]) -> None:
        """Close the probe sockets of every interface and IP family that none of these groups of nodes is probed on."""

    def counters(self, link: Link) -> LinkCounters:
        """Return an interface's counters."""

    def close(self) -> None:
        """Close all sockets."""


class ProbeSockets:
    """The packet sockets for probing other nodes.

    Each is open only while a packet is expected, because it slows other traffic.
    """

    def __init__(self) -> None:
        self._ports: dict[tuple[Link, int], _ProbeInterface] = {}  # By interface and IP version.
        self._watches: dict[tuple[Link, int], TraceWatch] = {}
        self.all_answered = asyncio.Event()
        """Set when the round has nothing more to wait for."""

    def _on_reply(self) -> None:
        if not any(interface.is_waiting for interface in self._ports.values()):
            self.all_answered.set()

    def send(self, probes: Sequence[Syn | Resolve | Trace]) -> None:
        """Send the probes of a new round.

        Raises:
            OSError: not all probes were sent, so the round proves nothing.
        """
        self.all_answered.clear()
        for probe in probes:
            interface = self._port(probe.group)
            match probe:
                case Syn():
                    interface.connect(probe)
                case Resolve():
                    interface.resolve(probe)
                case Trace():
                    interface.send_trace(probe)
        for interface in self._ports.values():
            interface.close_unused()

    def _port(self, group: ProbeGroup) -> _ProbeInterface:
        key = group.link, group.source.version
        if key not in self._ports:
            self._ports[key] = _ProbeInterface(*key, self._on_reply)
        return self._ports[key]

    def trace(self, groups: Collection[ProbeGroup]) -> list[Watched]:
        """Return the test packets from other nodes seen before and after the tc and nftables hooks since the last call.

        Capturing continues on the interfaces of these groups, and stops on all others.
        """
        senders = {address for group in groups for address in group.peers.values()}
        needed = dict.fromkeys((group.link, group.source.version) for group in groups)
        for key in self._watches.keys() - needed:
            self._watches.pop(key).close()
        for key in needed.keys() - self._watches.keys():
            self._watches[key] = TraceWatch(*key)
        return [self._watches[key].take(senders) for key in needed]

    def keep(self, groups: Collection[ProbeGroup]) -> None:
        """Close the probe sockets of every interface and IP family that none of these groups of nodes is probed on."""
        needed = {(group.link, group.source.version) for group in groups}
        for key in self._ports.keys() - needed:
            self._ports.pop(key).close()

    def collect(self) -> Replies:
        """End the round, and return its replies, including those that still wait in the kernel."""
        replies = Replies()
        for interface in self._ports.values():
            interface.collect(replies)
        return replies

    def counters(self, link: Link) -> LinkCounters:
        """Return an interface's counters; zeros if they cannot be read."""
        row = _statistics(link.name)
        if not row:
            return LinkCounters()
        return LinkCounters(row[_RECEIVED_BYTES] + row[_SENT_BYTES], row[_RECEIVED_PACKETS] + row[_SENT_PACKETS])

    def close(self) -> None:
        """Close all sockets."""
        self.keep(())
        self.trace(())


@dataclass(slots=True)
class _PendingReply:
    probe: Syn
    flow: syn.Flow
    listener: socket.socket
    rounds_left: int = LATE_ROUNDS
    answered: bool = False


class _ProbeInterface:
    """The probe sockets and pending requests of one interface and IP family."""

    def __init__(self, link: Link, version: int, on_reply: Callable[[], None]) -> None:
        self._link = link
        self._on_reply = on_reply
        self._version = version
        self._pending: dict[int, _PendingReply] = {}  # By the SYN's source port.
        self._answered: dict[Syn, bytes] = {}
        self._asked: dict[bytes, Resolve] = {}  # This round's ARP or NDP requests, by packed target IP.
        self._received: int | None = None
        """The interface's count of received packets after the last round, if a request was unanswered."""
        self._tcp: socket.socket | None = None
        self._neighbors: socket.socket | None = None

    def close(self) -> None:
        self._release(list(self._pending))
        self._asked = {}
        self.close_unused()

    def close_unused(self) -> None:
        """Close the sockets on which no reply is expected, not even a late one."""
        if self._tcp is not None and not self._pending:
            asyncio.get_running_loop().remove_reader(self._tcp)
            self._tcp.close()
            self._tcp = None
        if self._neighbors is not None and not self._asked:
            self._neighbors.close()
            self._neighbors = None

    @property
    def is_waiting(self) -> bool:
        return bool(self._asked) or not all(pending.answered for pending in self._pending.values())

    def _release(self, ports: Sequence[int]) -> None:
        for port in ports:
            self._pending.pop(port).listener.close()

    def _open_tcp(self) -> socket.socket:
        if self._tcp is None:
            acknowledges = (bpf.LOAD_WORD, _TCP_OFFSET[self._version] + _ACKNOWLEDGMENT_OFFSET, syn.CHECK_SEQUENCE + 1)
            self._tcp = self._listen(IP_ETHERTYPE[self._version], acknowledges)
            sockets.bypass_egress_filters(self._tcp)
            asyncio.get_running_loop().add_reader(self._tcp, self._read_tcp, self._tcp)
        return self._tcp

    def _open_neighbors(self) -> socket.socket:
        if self._neighbors is None:
            self._neighbors = self._listen(_NEIGHBOR_ETHERTYPE[self._version], *_NEIGHBOR_REPLIES[self._version])
        return self._neighbors

    def _listen(self, ethertype: int, *fields: tuple[int, int, int]) -> socket.socket:
        """Open a socket for the unicast frames that have these values at these offsets."""
        return sockets.listen(self._link.name, ethertype, bpf.matching(*fields, bpf.UNICAST))

    def connect(self, probe: Syn) -> None:
        # Each SYN has a new port, or conntrack would pin all to one endpoint. A listener that demands TTL 255 keeps this
        # node's kernel from resetting the SYN-ACK by way of the IP's owner.
        family = socket.AF_INET if self._version == 4 else socket.AF_INET6
        with ExitStack() as stack:
            listener = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            listener.setsockopt(*_MIN_TTL[self._version], 255)
            listener.bind((str(probe.group.source), 0))
            listener.listen(0)
            stack.pop_all()
        source_port = listener.getsockname()[1]
        flow = syn.Flow(self._link.mac, probe.mac, probe.group.source, probe.address, source_port, probe.port)
        self._pending[flow.source_port] = _PendingReply(probe, flow, listener)
        # The answer comes from the node's own IP. A stateful firewall on the way, as a hypervisor's, passes it only after a
        # SYN to that IP. The node drops this "opener".
        opener = replace(flow, target=probe.group.peers[probe.via])
        _send(self._open_tcp(), syn.syn_frame(opener, syn.CHECK_SEQUENCE, ttl=1))
        _send(self._open_tcp(), syn.syn_frame(flow, syn.CHECK_SEQUENCE))

    def resolve(self, probe: Resolve) -> None:
        neighbors = self._open_neighbors()
        if not self._asked:
            list(sockets.waiting(neighbors, sockets.FRAMES_PER_ROUND))  # Old replies, to the kernel's own requests.
        self._asked[probe.address.packed] = probe
        source = probe.group.source.packed
        target = probe.address.packed
        if self._version == 4:
            frame = arp.request(self._link.mac, IPv4Address(source), IPv4Address(target))
        else:
            frame = ndp.solicitation(self._link.mac, IPv6Address(source), IPv6Address(target))
        destination_mac = probe.mac or frame[:6]
        _send(neighbors, destination_mac + frame[6:])

    def send_trace(self, probe: Trace) -> None:
        flow = syn.Flow(self._link.mac, probe.mac, probe.group.source, probe.address, trace.SOURCE_PORT, probe.port)
        _send(self._open_tcp(), trace.frame(flow, probe.protocol))

    def _read_tcp(self, tcp: socket.socket) -> None:
        port_offset = _TCP_OFFSET[self._version] + _DESTINATION_PORT_OFFSET
        for frame in sockets.waiting(tcp, sockets.FRAMES_PER_ROUND):
            port = int.from_bytes(frame[port_offset : port_offset + 2])
            pending = self._pending.get(port)
            is_awaited = pending is not None and not pending.answered
            reply = syn.read(frame, port) if is_awaited else None
            if pending is not None and reply:
                pending.answered = True
                self._answered[pending.probe] = frame[6:12]  # The source MAC address.
                _, _, outcome = reply
                if outcome is syn.Outcome.ACCEPTED:
                    with suppress(OSError):
                        tcp.send(syn.rst_frame(pending.flow, syn.CHECK_SEQUENCE))
        self._on_reply()

    def collect(self, replies: Replies) -> None:
        if not (self._pending or self._asked):
            self._received = None
            return
        if self._tcp is not None and self.is_waiting:
            self._read_tcp(self._tcp)
        replies.answered |= self._answered
        if self._neighbors is not None and self._asked:
            self._read_neighbors(self._neighbors, replies)
        self._note_other_traffic(replies)
        self._answered = {}
        self._asked = {}
        for pending in self._pending.values():
            pending.rounds_left -= 1
        finished = [port for port, pending in self._pending.items() if pending.answered or not pending.rounds_left]
        self._release(finished)

    def _read_neighbors(self, neighbors: socket.socket, replies: Replies) -> None:
        read = arp.read if self._version == 4 else ndp.read
        for frame in sockets.waiting(neighbors, sockets.FRAMES_PER_ROUND):
            match read(frame):
                case arp.ArpReply(sender_ip=packed, sender_mac=mac) | ndp.Advertisement(target=packed, mac=mac):
                    asked = self._asked.get(packed)
                    if asked is not None and replies.macs.get(asked.address) == mac:
                        replies.repeated.append(asked.address)
                    elif asked is not None and _is_best_reply(asked, mac, replies):
                        replies.macs[asked.address] = mac

    def _note_other_traffic(self, replies: Replies) -> None:
        """While a request is unanswered, record whether the interface receives anything else."""
        unanswered = any(asked.address not in replies.macs for asked in self._asked.values())
        before = self._received
        self._received = _received_packets(self._link.name) if unanswered else None
        if None not in {before, self._received} and before != self._received:
            replies.receiving.add(self._link.name)


def _is_best_reply(asked: Resolve, mac: bytes, replies: Replies) -> bool:
    """Return whether an ARP or NDP reply should set the node's MAC address.

    Of several replies to a request, the first counts, unless another has the MAC address that the node has published.
    """
    is_first = asked.address not in replies.macs
    is_published = mac == asked.group.macs.get(asked.address)
    return is_first or is_published


def _send(through: socket.socket, frame: bytes) -> None:
    try:
        through.send(frame)
    except OSError as error:
        if error.errno != errno.ENOBUFS:  # A full queue or a filter has dropped it, like any other place on its way might.
            raise


def _received_packets(name: InterfaceName) -> int | None:
    row = _statistics(name)
    return row[_RECEIVED_PACKETS] if row else None


def _statistics(name: InterfaceName) -> list[int]:
    with suppress(OSError):
        for line in Path("/proc/net/dev").read_text(errors="replace").splitlines():
            interface, _, counters = line.partition(":")
            if interface.strip() == name:
                return [int(counter) for counter in counters.split()]
    return []
