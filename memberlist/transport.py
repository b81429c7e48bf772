"""A member's sockets: UDP and a TCP listener on the same port, and short-lived streams.

The sockets are non-blocking and driven by event loop callbacks, without tasks or threads. Socket events become inputs for the
core, in order. Network errors are reported as inputs too, never raised.
"""

from __future__ import annotations

import asyncio
import errno
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol

import msgspec

from memberlist.config import IPAddress
from memberlist.effects import (
    Endpoint,
    Failure,
    Input,
    Liveness,
    LivenessChecked,
    PacketReceived,
    PacketRefused,
    StreamAccepted,
    StreamConnected,
    StreamEnded,
    StreamReceived,
)

_DATAGRAM_MAX: Final = 65536
_DATAGRAMS_PER_TURN: Final = 64  # Then yield to other callbacks.
_READ_WAITING_TURNS: Final = 16
_CHUNK: Final = 65536
_RECEIVE_BUFFER: Final = 2 * 1024 * 1024
_BIND_TRIES: Final = 10
_BACKLOG: Final = 1024  # The kernel must keep accepting other members' liveness checks while this process is stopped.
_FLUSH_S: Final = 5.0  # How long a peer that reads nothing can keep a closing stream open.
_ACCEPT_PAUSE_S: Final = 0.1  # Without free file descriptors, accept would fail in a busy loop.
_OUT_OF_RESOURCES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
_FAILURES: Final = {
    errno.ECONNREFUSED: Failure.REFUSED,
    errno.EHOSTUNREACH: Failure.UNREACHABLE,
    errno.ENETUNREACH: Failure.UNREACHABLE,
    errno.ENETDOWN: Failure.UNREACHABLE,
    errno.ETIMEDOUT: Failure.TIMED_OUT,
}


def _liveness(code: int) -> Liveness:
    """Return what an error code of connect says about the kernel at the other end."""
    if code == 0:
        return Liveness.ANSWERED
    return Liveness.REFUSED if code in {errno.ECONNREFUSED, errno.ECONNRESET} else Liveness.SILENT


def _connect_has_ended(sock: socket.socket) -> bool:
    poll = select.poll()
    poll.register(sock, select.POLLOUT)
    return bool(poll.poll(0))


class _Stream(msgspec.Struct):
    number: int
    sock: socket.socket
    connecting: bool
    outgoing: bytearray = msgspec.field(default_factory=bytearray)
    closing: asyncio.TimerHandle | None = None


class _Check(msgspec.Struct):
    number: int
    sock: socket.socket
    timer: asyncio.TimerHandle | None = None
    connecting: bool = False


class Sockets(Protocol):
    """What an agent needs from its Transport."""

    port: int

    def open(self, address: IPAddress, port: int) -> None:
        """Start listening."""

    def close(self) -> None:
        """Close everything."""

    def send(self, to: Endpoint, data: bytes) -> None:
        """Send a datagram."""

    def read_waiting(self) -> None:
        """Report the datagrams and the results of checks that have arrived."""

    def check_liveness(self, number: int, to: Endpoint, timeout_s: float) -> None:
        """Find out whether a host's kernel answers."""

    def open_stream(self, number: int, to: Endpoint, data: bytes) -> None:
        """Connect, and send data."""

    def write_stream(self, number: int, data: bytes) -> None:
        """Send data on a stream."""

    def close_stream(self, number: int) -> None:
        """Close a stream once its data is sent."""


type MakeSockets = Callable[[Callable[[Input], None]], Sockets]
"""Takes the function to which the sockets report."""


class Transport:
    """The sockets. `report` is called with every input, and may be called from within another method."""

    def __init__(self, report: Callable[[Input], None]) -> None:
        self._report = report
        self._loop = asyncio.get_running_loop()
        self._packets: socket.socket | None = None
        self._listener: socket.socket | None = None
        self._accept_pause: asyncio.TimerHandle | None = None
        self._streams: dict[int, _Stream] = {}
        self._checks: dict[int, _Check] = {}
        self._last_accepted = 0
        self._version = 4
        self._source: str | None = None
        self.port = 0

    def open(self, address: IPAddress, port: int) -> None:
        """Bind both sockets to one port, any free one for 0. OSError when that is not possible."""
        attempts = _BIND_TRIES if port == 0 else 1  # A free TCP port may be taken for UDP.
        for attempt in range(attempts):
            listener = self._bound(socket.SOCK_STREAM, address, port)
            chosen: int = listener.getsockname()[1]
            try:
                packets = self._bound(socket.SOCK_DGRAM, address, chosen)
            except OSError:
                listener.close()
                if attempt == attempts - 1:
                    raise
                continue
            break
        listener.listen(_BACKLOG)
        self._listener = listener
        self._packets = packets
        self.port = chosen
        self._version = address.version
        self._source = None if address.is_unspecified else str(address)
        self._loop.add_reader(packets, self._read_packets)
        self._loop.add_reader(listener, self._accept)

    @staticmethod
    def _bound(kind: socket.SocketKind, address: IPAddress, port: int) -> socket.socket:
        sock = socket.socket(socket.AF_INET6 if address.version == 6 else socket.AF_INET, kind)
        try:
            sock.setblocking(False)
            if kind is socket.SOCK_STREAM:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            else:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
            sock.bind((str(address), port))
        except OSError as fault:
            sock.close()
            raise OSError(fault.errno, f"memberlist cannot bind {Endpoint(address, port)}: {fault.strerror}") from fault
        return sock

    def close(self) -> None:
        """Close every socket at once; unsent data is lost."""
        if self._accept_pause is not None:
            self._accept_pause.cancel()
        for stream in list(self._streams.values()):
            self._drop(stream)
        for check in list(self._checks.values()):
            self._close_check(check)
        for sock in (self._packets, self._listener):
            if sock is not None:
                self._loop.remove_reader(sock)
                sock.close()
        self._packets = None
        self._listener = None

    # Datagrams.

    def send(self, to: Endpoint, data: bytes) -> None:
        """Send a datagram; report PacketRefused when the system cannot send it."""
        if self._packets is None:
            return
        if to.address.version != self._version:  # Otherwise sendto would try to resolve the address as a hostname.
            self._report(PacketRefused(to))
            return
        try:
            self._packets.sendto(data, (to.host, to.port))
        except BlockingIOError, InterruptedError:
            pass  # The send queue is full: treat it as packet loss.
        except OSError:
            self._report(PacketRefused(to))

    def read_waiting(self) -> None:
        """Report finished checks and received packets, so that no member is judged while its answer is unread."""
        for check in list(self._checks.values()):
            is_open = check.number in self._checks  # A report may close the transport.
            if is_open and check.connecting and _connect_has_ended(check.sock):
                self._connected(check)
        for _ in range(_READ_WAITING_TURNS):
            if not self._read_packets():
                return

    def _read_packets(self) -> bool:
        """Read at most one turn's worth of datagrams; return whether there may be more."""
        for _ in range(_DATAGRAMS_PER_TURN):
            if self._packets is None:
                return False
            try:
                data, source = self._packets.recvfrom(_DATAGRAM_MAX)
            except OSError:  # Nothing more to read, or an error from an earlier send.
                return False
            if data:
                self._report(PacketReceived(Endpoint.of(source[0], source[1]), data))
        return True

    # Liveness checks.

    def check_liveness(self, number: int, to: Endpoint, timeout_s: float) -> None:
        """Connect, close, and report one LivenessChecked. A check that cannot start counts as a timeout."""
        sock = self._new_stream_socket(to)
        if sock is None:
            self._loop.call_soon(self._report, LivenessChecked(number, Liveness.SILENT))
            return
        check = _Check(number, sock)
        self._checks[number] = check
        try:
            if self._source is not None:
                sock.bind((self._source, 0))  # Test the same path that gossip uses.
            code = sock.connect_ex((to.host, to.port))
        except OSError as fault:
            code = fault.errno or errno.EIO
        if code == errno.EINPROGRESS:
            check.connecting = True
            check.timer = self._loop.call_later(timeout_s, self._timed_out, check)
            self._loop.add_writer(sock, self._connected, check)
        else:
            check.timer = self._loop.call_later(0, self._answered, check, _liveness(code))

    def _timed_out(self, check: _Check) -> None:
        """End a check at its timeout. Look at the socket first: after a stall, the event loop may not have done so yet."""
        if _connect_has_ended(check.sock):
            self._connected(check)
        else:
            self._answered(check, Liveness.SILENT)

    def _connected(self, check: _Check) -> None:
        code = check.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        self._answered(check, _liveness(code))

    def _answered(self, check: _Check, outcome: Liveness) -> None:
        self._close_check(check)
        self._report(LivenessChecked(check.number, outcome))

    def _close_check(self, check: _Check) -> None:
        if check.timer is not None:
            check.timer.cancel()
        self._checks.pop(check.number, None)
        self._loop.remove_writer(check.sock)
        check.sock.close()

    # Streams.

    def open_stream(self, number: int, to: Endpoint, data: bytes) -> None:
        """Connect and send; report StreamConnected, StreamReceived and at last StreamEnded."""
        sock = self._new_stream_socket(to)
        if sock is None:
            self._report(StreamEnded(number, Failure.BROKEN))
            return
        stream = _Stream(number, sock, connecting=True, outgoing=bytearray(data))
        self._streams[number] = stream
        try:
            if self._source is not None and to.address.version == self._version:
                sock.bind((self._source, 0))  # Otherwise TCP pings from another address would hide that this one is lost.
            code = sock.connect_ex((to.host, to.port))
        except OSError as fault:
            code = fault.errno or errno.EIO
        if code in {0, errno.EINPROGRESS}:
            self._loop.add_writer(sock, self._on_writable, stream)
        else:
            self._end(stream, _FAILURES.get(code, Failure.BROKEN))

    @staticmethod
    def _new_stream_socket(to: Endpoint) -> socket.socket | None:
        """Return a socket; None when the system has none left, so that only this attempt fails."""
        try:
            sock = socket.socket(socket.AF_INET6 if to.address.version == 6 else socket.AF_INET, socket.SOCK_STREAM)
        except OSError:
            return None
        sock.setblocking(False)
        return sock

    def write_stream(self, number: int, data: bytes) -> None:
        """Send bytes on a stream, now or as soon as it accepts them."""
        stream = self._streams.get(number)
        if stream is None or stream.closing is not None:
            return
        stream.outgoing += data
        if not stream.connecting:
            self._loop.add_writer(stream.sock, self._on_writable, stream)

    def close_stream(self, number: int) -> None:
        """Close a stream once everything is sent; report nothing more about it."""
        stream = self._streams.get(number)
        if stream is None or stream.closing is not None:
            return
        if stream.connecting or not stream.outgoing:
            self._drop(stream)
            return
        self._loop.remove_reader(stream.sock)
        stream.closing = self._loop.call_later(_FLUSH_S, self._drop, stream)

    def _accept(self) -> None:
        if self._listener is None:
            return
        try:
            sock, source = self._listener.accept()
        except OSError as fault:
            if fault.errno in _OUT_OF_RESOURCES:
                self._loop.remove_reader(self._listener)
                self._accept_pause = self._loop.call_later(_ACCEPT_PAUSE_S, self._accept_again)
            return
        sock.setblocking(False)
        self._last_accepted += 1
        stream = _Stream(self._last_accepted, sock, connecting=False)
        self._streams[stream.number] = stream
        self._loop.add_reader(sock, self._on_readable, stream)
        self._report(StreamAccepted(stream.number, Endpoint.of(source[0], source[1])))

    def _accept_again(self) -> None:
        if self._listener is not None:
            self._loop.add_reader(self._listener, self._accept)

    def _on_readable(self, stream: _Stream) -> None:
        try:
            data = stream.sock.recv(_CHUNK)
        except BlockingIOError, InterruptedError:
            return
        except OSError as fault:
            self._end(stream, _FAILURES.get(fault.errno or 0, Failure.BROKEN))
            return
        if data:
            self._report(StreamReceived(stream.number, data))
        else:
            self._end(stream, None)

    def _on_writable(self, stream: _Stream) -> None:
        if stream.connecting:
            code = stream.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code:
                self._end(stream, _FAILURES.get(code, Failure.BROKEN))
                return
            stream.connecting = False
            self._loop.add_reader(stream.sock, self._on_readable, stream)
            self._report(StreamConnected(stream.number))
            if stream.number not in self._streams:  # The report has closed it.
                return
        try:
            sent = stream.sock.send(stream.outgoing)
        except BlockingIOError, InterruptedError:
            return
        except OSError as fault:
            self._end(stream, _FAILURES.get(fault.errno or 0, Failure.BROKEN))
            return
        del stream.outgoing[:sent]
        if not stream.outgoing:
            self._loop.remove_writer(stream.sock)
            if stream.closing is not None:
                self._drop(stream)

    def _end(self, stream: _Stream, failure: Failure | None) -> None:
        closing = stream.closing is not None
        self._drop(stream)
        if not closing:
            self._report(StreamEnded(stream.number, failure))

    def _drop(self, stream: _Stream) -> None:
        if stream.closing is not None:
            stream.closing.cancel()
        self._streams.pop(stream.number, None)
        self._loop.remove_reader(stream.sock)
        self._loop.remove_writer(stream.sock)
        with suppress(OSError):
            stream.sock.close()
