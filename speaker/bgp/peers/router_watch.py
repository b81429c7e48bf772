"""Runs discovery.py on raw ICMPv6 sockets, on the interfaces of unnumbered peers.

An unnumbered peer names an interface instead of an address, and Router Advertisements reveal its router.
announcer.py sets the interfaces with want() and reads `routers`. The callback `dirty` signals that `routers` has changed.
The task is idle without unnumbered peers. It needs CAP_NET_RAW, which the speaker has and ExaBGP lacks.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import sys
from collections.abc import Callable, Mapping
from ipaddress import IPv6Address
from typing import Final

import msgspec

from config.model import InterfaceName
from metallb_py.kernel.timer import wait_until
from metallb_py.telemetry.log_protocol import Logger
from speaker.bgp.peers.discovery import ADVERTISEMENT_TYPE, HOP_LIMIT, Discovery, SendIcmpv6

MESSAGES_PER_WAKE: Final = 16
RETRY_S: Final = 5.0
_ICMP6_FILTER: Final = 1  # linux/icmpv6.h; the socket module does not name it.
_MAX_MESSAGE: Final = 1500


class _Socket(msgspec.Struct, frozen=True):
    """The socket of an interface, with our address and the interface's index when it was opened."""

    address: IPv6Address
    index: int
    socket: socket.socket


class RouterWatch:
    """Discovers routers on the interfaces passed to want()."""

    def __init__(self, dirty: Callable[[], None], log: Logger) -> None:
        self._dirty = dirty
        self._log = log
        self._discovery = Discovery()
        self._wanted: Mapping[InterfaceName, IPv6Address] = {}
        self._sockets: dict[InterfaceName, _Socket] = {}
        self._errors: dict[InterfaceName, str] = {}
        """Why the socket of an interface could not be opened. It is tried again at least every RETRY_S."""
        self._wake = asyncio.Event()

    @property
    def routers(self) -> Mapping[InterfaceName, IPv6Address]:
        """The link-local address of the router discovered on each interface."""
        return self._discovery.routers

    def want(self, own: Mapping[InterfaceName, IPv6Address]) -> None:
        """Discover routers on exactly these interfaces, given with our own link-local addresses."""
        if own != self._wanted:
            self._wanted = dict(own)
            self._wake.set()

    async def run(self) -> None:
        """Send and receive Router Advertisements on the wanted interfaces, until cancelled."""
        loop = asyncio.get_running_loop()
        try:
            while True:
                self._wake.clear()
                self._sync_sockets()
                before = self.routers
                listening = {name: entry.address for name, entry in self._sockets.items()}
                # Discovery.want() ends with tick(), so this also runs the timers that are due.
                self._apply_effects(self._discovery.want(listening, loop.time()))
                self._report_changes(before)
                wake_at = self._discovery.wake_at()
                if self._errors:
                    retry_at = loop.time() + RETRY_S
                    wake_at = retry_at if wake_at is None else min(wake_at, retry_at)
                await wait_until(self._wake, wake_at)
        finally:
            for name in list(self._sockets):
                self._close(name)

    def _sync_sockets(self) -> None:
        for name, entry in list(self._sockets.items()):
            still_wanted = self._wanted.get(name) == entry.address
            interface_replaced = _interface_index(name) != entry.index
            if interface_replaced or not still_wanted:
                self._close(name)
        self._errors = {name: error for name, error in self._errors.items() if name in self._wanted}
        for name, address in self._wanted.items():
            if name not in self._sockets:
                self._open(name, address)

    def _open(self, name: InterfaceName, address: IPv6Address) -> None:
        """Start listening on an interface. A repeated error is logged only once."""
        try:
            index = socket.if_nametoindex(name)
            sock = _open_socket(name, address, index)
        except OSError as error:
            if self._errors.get(name) != str(error):
                self._log.warning("router_discovery_failed", interface=name, error=str(error))
            self._errors[name] = str(error)
            return
        self._errors.pop(name, None)
        self._sockets[name] = _Socket(address, index, sock)
        asyncio.get_running_loop().add_reader(sock, self._read, name, sock)

    def _close(self, name: InterfaceName) -> None:
        closed = self._sockets.pop(name).socket
        asyncio.get_running_loop().remove_reader(closed)
        closed.close()

    def _read(self, name: InterfaceName, sock: socket.socket) -> None:
        before = self.routers
        now = asyncio.get_running_loop().time()
        for _ in range(MESSAGES_PER_WAKE):
            try:
                message, ancillary, _, sender = sock.recvmsg(_MAX_MESSAGE, socket.CMSG_SPACE(4))
            except OSError:  # No more messages, or the interface is down for the moment.
                break
            source, _, _zone = sender[0].partition("%")
            effects = self._discovery.handle(name, IPv6Address(source), _hop_limit(ancillary), message, now)
            self._apply_effects(effects)
        self._report_changes(before)
        self._wake.set()  # The next deadline may be earlier now.

    def _apply_effects(self, effects: list[SendIcmpv6]) -> None:
        for send in effects:
            sock = self._sockets[send.interface].socket
            with contextlib.suppress(OSError):  # The interface is down; try again next time.
                sock.sendto(send.message, (str(send.destination), 0))

    def _report_changes(self, before: Mapping[InterfaceName, IPv6Address]) -> None:
        for name, router in self.routers.items():
            if router != before.get(name):
                self._log.info("router_found", interface=name, router=str(router))
        if self.routers != before:
            self._dirty()


def _interface_index(name: InterfaceName) -> int:
    """Return the index of an interface, which changes when it is recreated; 0 if it does not exist."""
    try:
        return socket.if_nametoindex(name)
    except OSError:
        return 0


def _hop_limit(ancillary: list[tuple[int, int, bytes]]) -> int:
    for _level, kind, data in ancillary:
        if kind == socket.IPV6_HOPLIMIT:
            return int.from_bytes(data, sys.byteorder)
    return 0


def _advertisement_filter() -> bytes:
    """Return an ICMPv6 filter that passes only Router Advertisements (RFC 3542 section 3.2)."""
    blocked_types = [0xFFFFFFFF] * 8  # One bit for each of the 256 types.
    word, bit = divmod(ADVERTISEMENT_TYPE, 32)
    blocked_types[word] &= ~(1 << bit)
    return struct.pack("=8I", *blocked_types)


def _open_socket(name: InterfaceName, address: IPv6Address, index: int) -> socket.socket:
    """Return a socket for the router advertisements of one link."""
    opened = socket.socket(socket.AF_INET6, socket.SOCK_RAW | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC, socket.IPPROTO_ICMPV6)
    try:
        opened.setsockopt(socket.IPPROTO_ICMPV6, _ICMP6_FILTER, _advertisement_filter())
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, name.encode() + b"\0")
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVHOPLIMIT, 1)
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, HOP_LIMIT)
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        opened.bind((str(address), 0, 0, index))
        # Discard what arrived before the socket was bound: it may come from other links.
        with contextlib.suppress(BlockingIOError):
            for _ in range(MESSAGES_PER_WAKE):
                opened.recv(1)
    except OSError:
        opened.close()
        raise
    return opened
