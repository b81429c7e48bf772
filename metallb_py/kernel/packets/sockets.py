"""Packet sockets: one per interface and protocol, with a kernel filter for the IPs of interest. They need CAP_NET_RAW.

A socket costs the interface's other traffic time even if its filter drops everything. One that listens to IPv4 or IPv6 makes
Linux clone each packet of that family. A tap, which listens to all EtherTypes, costs a fraction of that, and a socket for any
other EtherType nothing. So keep the first two kinds open only while a frame is expected, and open them before the request is
sent. One stays open for as long as its frames fail to come. /proc/net/packet lists the open sockets; a tap has the Proto 0003.

Opening and closing sockets costs an idle speaker a little CPU time, but reusing them would be worse. Binding a bound socket to
another protocol waits for an RCU grace period, which would stall ARP replies and memberlist. So no socket is ever unbound.
"""

from __future__ import annotations

import array
import asyncio
import errno
import os
import socket
import struct
import threading
import typing
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from enum import StrEnum
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Final

from config.model import InterfaceName
from metallb_py.kernel.packets import bpf
from metallb_py.kernel.packets.arp import ETHERTYPE_ARP
from metallb_py.kernel.packets.bpf import MAX_INSTRUCTIONS, Instruction
from metallb_py.kernel.packets.ip import IP_ETHERTYPE
from metallb_py.kernel.packets.ndp import solicited_node

FRAMES_PER_WAKE = 64
"""How many frames to read before yielding to the event loop: memberlist must not wait behind a flood."""
FRAMES_PER_ROUND = 1024
"""How many frames to read at the end of a round of probes, whose result depends on all the answers."""
_MAX_FRAME = 2048
# The socket module does not name these. They are from asm-generic/socket.h, linux/if_packet.h and linux/if_ether.h.
_SO_ATTACH_FILTER: Final = 26
_SO_DETACH_FILTER: Final = 27
_SOL_PACKET: Final = 263
_PACKET_QDISC_BYPASS: Final = 20
_PACKET_IGNORE_OUTGOING: Final = 23
_ETH_P_ALL: Final = 3
_NO_FRAMES: Final = 0
"""In place of an EtherType: the socket only sends."""
_OPTIONS_MEMORY: Final = Path("/proc/sys/net/core/optmem_max")
"""How many octets the kernel allows for the options of a socket, filters included."""
_OPTIONS_MEMORY_OLD: Final = 20480
"""The limit before Linux 6.7, where not every process can read it."""
_CLOSERS: Final = ThreadPoolExecutor(max_workers=8, thread_name_prefix="close")
"""The threads that close sockets (see _Socket). One starts only when all others are busy, and then stays."""
_CLOSING: Final = threading.Semaphore(256)
"""Limits the descriptors that wait for those threads, because a process may have only 1,024."""


class Protocol(StrEnum):
    """What a socket receives: address resolution, echo requests, or responses to TCP probes."""

    ARP = "ARP"
    NDP = "NDP"
    ECHO = "ping"
    ECHO6 = "ping by IPv6"
    TCP = "TCP"
    TCP6 = "TCP by IPv6"


_RECEIVES: Final[dict[Protocol, tuple[int, Callable[[Iterable[bytes], int], tuple[Instruction, ...]]]]] = {
    Protocol.ARP: (ETHERTYPE_ARP, bpf.arp_filter),
    Protocol.NDP: (_ETH_P_ALL, bpf.ndp_filter),
    Protocol.ECHO: (IP_ETHERTYPE[4], bpf.echo_filter),
    Protocol.ECHO6: (IP_ETHERTYPE[6], bpf.echo6_filter),
    Protocol.TCP: (IP_ETHERTYPE[4], bpf.tcp_filter),
    Protocol.TCP6: (IP_ETHERTYPE[6], bpf.tcp6_filter),
}


@cache
def max_instructions() -> int:
    """Return how many instructions a filter may have here. The kernel needs 8 octets for one, and turns some into two."""
    try:
        octets = int(_OPTIONS_MEMORY.read_text())
    except OSError, ValueError:
        octets = _OPTIONS_MEMORY_OLD
    return min(MAX_INSTRUCTIONS, octets // 8 * 3 // 4)


class _Socket(socket.socket):
    """A packet socket that a thread closes, because the kernel then waits for an RCU grace period: 10 ms or much more."""

    def close(self) -> None:
        if self.fileno() < 0 or not _CLOSING.acquire(blocking=False):
            super().close()
            return
        with suppress(RuntimeError):  # No thread could start. The job stays queued for the next one.
            _CLOSERS.submit(_close, self.detach())


def _close(descriptor: int) -> None:
    try:
        os.close(descriptor)
    finally:
        _CLOSING.release()


def open_socket(ethertype: int = _NO_FRAMES) -> socket.socket:
    """Return a socket that receives the frames of an EtherType on all interfaces; by default, none.

    Its close() does not block.
    """
    opened = _Socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.htons(ethertype))
    with suppress(OSError):  # Before Linux 4.20. It matters only to a tap.
        opened.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
    return opened


def listen(interface: str, ethertype: int, program: Sequence[Instruction]) -> socket.socket:
    """Return a socket on one interface. The filter is in place before bind() lets the first frame in."""
    with ExitStack() as on_error:
        opened = on_error.enter_context(open_socket())
        attach(opened, program)
        opened.bind((interface, ethertype))
        on_error.pop_all()
    return opened


def tap(interface: str, program: Sequence[Instruction], vlan: int = 0) -> socket.socket:
    """Return a *tap*: a socket whose filter sees every incoming frame as tcpdump does, before tc, a bridge or a firewall."""
    return listen(interface, _ETH_P_ALL, bpf.restrict_to_vlan(program, vlan))


def waiting(source: socket.socket, limit: int = FRAMES_PER_WAKE) -> Iterator[bytes]:
    """Yield the frames that have arrived."""
    with suppress(OSError):  # No more frames, or the interface went down.
        for _ in range(limit):
            yield source.recv(_MAX_FRAME)


def attach(to: socket.socket, program: Sequence[Instruction], option: int = _SO_ATTACH_FILTER) -> None:
    """Replace a socket's filter (socket(7), SO_ATTACH_FILTER).

    The kernel does it atomically if it has room for both programs at once; otherwise some frames slip through in between.
    """
    layout = "=" + "HBBI" * len(program)
    code = array.array("B", struct.pack(layout, *chain.from_iterable(program)))
    address, _ = code.buffer_info()
    wanted = struct.pack("@HP", len(program), address)
    try:
        to.setsockopt(socket.SOL_SOCKET, option, wanted)
    except OSError as error:
        if error.errno != errno.ENOMEM:
            raise
        to.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)
        to.setsockopt(socket.SOL_SOCKET, option, wanted)


def bypass_egress_filters(packet_socket: socket.socket) -> None:
    """Send past the interface's tc hook, where an eBPF data plane would translate a SYN for a Service before it leaves.

    Such frames are not queued, so send() fails with ENOBUFS while the NIC is busy. A sandboxed kernel may lack the option.
    """
    with suppress(OSError):
        packet_socket.setsockopt(_SOL_PACKET, _PACKET_QDISC_BYPASS, 1)


class FrameSocket(typing.Protocol):
    """What the users of a PacketSocket need from it."""

    def fileno(self) -> int:
        """Return the descriptor, for loop.add_reader."""

    def set_targets(self, targets: Sequence[bytes], *, coarse: bool = False) -> None:
        """Accept only frames about these packed addresses."""

    def frames(self) -> Iterator[bytes]:
        """Yield the waiting frames."""

    def send(self, frame: bytes) -> None:
        """Send one frame."""

    def close(self) -> None:
        """Close the socket."""


type OpenSocket = Callable[[InterfaceName, Protocol], FrameSocket]


class PacketSocket:
    """Sends and receives the frames of a protocol on one interface. Drops everything until set_targets() is called.

    For NDP it also joins the solicited-node group of every target, so that the interface and MLD-snooping switches pass the
    solicitations. That socket is a tap, since it stays open for as long as the node has an IPv6 address to answer for. Until
    its first target it only sends.

    Raises:
        OSError: no such interface, or CAP_NET_RAW is missing.
    """

    def __init__(self, name: InterfaceName, protocol: Protocol) -> None:
        self._index = socket.if_nametoindex(name)
        self._name = name
        ethertype, self._compile = _RECEIVES[protocol]
        self._is_tap = ethertype == _ETH_P_ALL
        self._coarse_filter = bpf.any_arp() if protocol is Protocol.ARP else bpf.any_ndp()
        self._groups = MulticastGroups(name) if protocol is Protocol.NDP else None
        self._socket = listen(name, _NO_FRAMES if self._is_tap else ethertype, self._compile((), MAX_INSTRUCTIONS))
        if protocol in {Protocol.TCP, Protocol.TCP6}:
            bypass_egress_filters(self._socket)

    def fileno(self) -> int:
        """Return the descriptor, for loop.add_reader."""
        return self._socket.fileno()

    def set_targets(self, targets: Sequence[bytes], *, coarse: bool = False) -> None:
        """Accept only frames about these packed addresses; or, if `coarse`, about any address, which is faster to set up.

        Raises:
            OSError: not every multicast group could be joined; the filter is set regardless.
        """
        program = self._coarse_filter if coarse else self._compile(targets, max_instructions() - bpf.VLAN_INSTRUCTIONS)
        if self._is_tap:
            program = bpf.restrict_to_vlan(program, 0)
        attach(self._socket, bpf.restrict_to_link(program, self._index))
        if self._is_tap and targets:
            self._socket.bind((self._name, _ETH_P_ALL))  # Start receiving. Neither this first bind nor a repeat blocks.
        if self._groups is not None:
            self._groups.want({solicited_node(target) for target in targets})

    def frames(self) -> Iterator[bytes]:
        """Yield the waiting frames, at most FRAMES_PER_WAKE.

        Raises:
            OSError: the interface went down; the socket works again when it comes back.
        """
        for _ in range(FRAMES_PER_WAKE):
            try:
                yield self._socket.recv(_MAX_FRAME)
            except BlockingIOError:
                return

    def send(self, frame: bytes) -> None:
        """Send one frame.

        Raises:
            OSError: the interface is down, or its queue is full; the frame is lost.
        """
        self._socket.send(frame)

    def close(self) -> None:
        """Close the socket; frames that wait in it are dropped."""
        self._socket.close()
        if self._groups is not None:
            self._groups.close()


type Key = tuple[InterfaceName, Protocol]


class Listeners(dict[Key, FrameSocket]):
    """Open sockets. The event loop calls `read` with the key of one that has frames."""

    def __init__(self, read: Callable[[Key], None], open_socket: OpenSocket) -> None:
        self._read = read
        self._open_socket = open_socket
        self._targets: dict[Key, Sequence[bytes]] = {}

    def open(self, key: Key) -> None:
        """Open a socket, unless it is open."""
        if key not in self:
            self._add(key, self._open_socket(*key))

    def _add(self, key: Key, opened: FrameSocket) -> None:
        self[key] = opened
        asyncio.get_running_loop().add_reader(opened.fileno(), self._read, key)

    def _renew(self, key: Key) -> None:
        """Replace a tap that has no targets left by a new socket, which receives nothing. Unbinding the tap would block."""
        with suppress(OSError):  # The old one will do.
            opened = self._open_socket(*key)
            self.close([key])
            self._add(key, opened)

    def listen(self, key: Key, targets: Sequence[bytes], *, coarse: bool = False) -> bool:
        """Open a socket and set its targets; return whether they have changed. After an error, the next call tries again."""
        self.open(key)
        previous = self._targets.pop(key, None)
        changed = previous != targets
        _, protocol = key
        if protocol is Protocol.NDP and previous and not targets:
            self._renew(key)
        if changed:
            self[key].set_targets(targets, coarse=coarse)
        self._targets[key] = targets
        return changed

    def close(self, keys: Iterable[Key] | None = None) -> None:
        """Close those of these sockets that are open; by default all."""
        closing = self.keys() if keys is None else self.keys() & keys
        for key in sorted(closing):
            self._targets.pop(key, None)
            asyncio.get_running_loop().remove_reader(self[key].fileno())
            self.pop(key).close()


class MulticastGroups:
    """The IPv6 multicast groups that this node joins on one interface; the kernel reports them by MLD (RFC 3810).

    A socket can hold a few hundred groups (limited by net.core.optmem_max), so this opens as many sockets as necessary.
    """

    def __init__(self, name: InterfaceName) -> None:
        self._index = socket.if_nametoindex(name)
        self._groups: dict[socket.socket, set[bytes]] = {}

    def want(self, groups: set[bytes]) -> None:
        """Join exactly these groups (packed) and leave all others. The next call retries what failed.

        Raises:
            OSError: a group could not be joined; all others are as wanted.
        """
        for subscriber, joined in list(self._groups.items()):
            for group in sorted(joined - groups):
                self._leave(subscriber, group)
            if not joined:
                del self._groups[subscriber]
                subscriber.close()
        failed: OSError | None = None
        missing = groups.difference(*self._groups.values())
        for group in sorted(missing):
            try:
                self._join(group)
            except OSError as error:
                failed = error
        if failed is not None:
            raise failed

    def close(self) -> None:
        """Leave all groups."""
        while self._groups:
            subscriber, _ = self._groups.popitem()
            subscriber.close()

    def _request(self, group: bytes) -> bytes:
        return group + struct.pack("@I", self._index)  # struct ipv6_mreq of linux/in6.h.

    def _join(self, group: bytes, *, on_new_socket: bool = False) -> None:
        if on_new_socket or not self._groups:
            self._groups[socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)] = set()
        newest, joined = next(reversed(self._groups.items()))
        try:
            newest.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, self._request(group))
            joined.add(group)
        except OSError as error:
            socket_is_full = bool(joined) and error.errno in {errno.ENOMEM, errno.ENOBUFS}
            if not socket_is_full:
                raise
            self._join(group, on_new_socket=True)

    def _leave(self, subscriber: socket.socket, group: bytes) -> None:
        try:
            subscriber.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_LEAVE_GROUP, self._request(group))
        except OSError as error:
            if error.errno not in {errno.ENODEV, errno.EADDRNOTAVAIL}:  # The interface, or the membership, is gone already.
                raise
        self._groups[subscriber].remove(group)
