"""Runs the BFD sessions of hub.py on UDP sockets and the event loop's clock.

Each session sends from a socket of its own (sender.py), but all receive through shared listeners.
A listener receives on one port, in one IP family and one VRF.
It has two sockets (kernel_filter.py). Packets that only say "still up" queue in the
routine socket, and wake nobody. All others reach the urgent socket. An urgent packet or a timer
calls catch_up(), which reads both sockets, runs the hub's timers and sends its packets.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import secrets
import select
import socket
import time
from collections.abc import Callable, Iterable
from ipaddress import ip_address
from itertools import chain

from metallb_py.kernel.netlink.tcp import source_towards
from metallb_py.kernel.timer import Timer, wait_until
from speaker.bfd.hub import (
    MULTIHOP_PORT,
    SINGLE_HOP_PORT,
    BfdPath,
    Forget,
    Hub,
    HubEffect,
    SessionChanged,
    SessionConfig,
    Transmit,
)
from speaker.bfd.kernel_filter import ArrivalClock
from speaker.bfd.packet import SessionState
from speaker.bfd.sender import dial
from speaker.bfd.sockets import Arrival, ListeningPort, vrf_of

_DEFAULT_VRF_INDEX = 0


class BfdEngine:
    """Runs this node's BFD sessions on UDP sockets.

    Call start(), then apply() for each change, then wait_for_sessions_to_end() and close().
    """

    def __init__(self, on_report: Callable[[SessionChanged | Forget], None], on_fault: Callable[[BfdPath, str], None]) -> None:
        """Create an engine without sessions or sockets.

        `on_report` receives state changes and session ends; `on_fault` receives each new socket error of a path.
        """
        self.hub = Hub(random.random, lambda: secrets.randbits(32))
        self._on_report = on_report
        self._on_fault = on_fault
        self._listeners_by_vrf: dict[int, list[ListeningPort]] = {}
        """The listeners, by the interface index of their VRF."""
        self._poller = select.poll()
        """Finds the sockets with queued packets. The event loop watches only the urgent ones."""
        self._arrival_clock = ArrivalClock(self._now(), time.time())
        self._filtered_discriminators: list[int] = []
        """The sessions that were up when the kernel filter was last set."""
        self._senders: dict[BfdPath, socket.socket] = {}
        self.faults: dict[BfdPath, str] = {}
        """The last socket error of each path, until a packet is sent on it."""
        self._timer = Timer(self.catch_up)
        self._no_sessions = asyncio.Event()
        self._no_sessions.set()

    def start(self) -> None:
        """Listen on the single-hop and multihop BFD ports, for IPv4 and IPv6. Raises OSError if a port is taken."""
        self._listen(_DEFAULT_VRF_INDEX, "")

    def sync_vrfs(self) -> None:
        """Listen in exactly the VRFs that have sessions. Call it regularly: a recreated VRF needs new sockets."""
        needed = {_DEFAULT_VRF_INDEX}
        for path in self.hub.sessions:
            vrf = vrf_of(path)
            if not vrf:
                continue
            try:
                index = socket.if_nametoindex(vrf)
                if index not in self._listeners_by_vrf:
                    self._listen(index, vrf)
                needed.add(index)
            except OSError as error:
                self._record_fault(path, error)
        for index in self._listeners_by_vrf.keys() - needed:
            self._stop_listening(index)
        # A listener may get the packets of other VRFs, so with VRFs it must look up that of each packet.
        uses_vrfs = needed != {_DEFAULT_VRF_INDEX}
        for listener in self._listeners:
            listener.resolve_vrfs = uses_vrfs

    @property
    def _listeners(self) -> list[ListeningPort]:
        return list(chain.from_iterable(self._listeners_by_vrf.values()))

    def _listen(self, index: int, vrf: str) -> None:
        listeners: list[ListeningPort] = []
        self._listeners_by_vrf[index] = listeners
        for port in (SINGLE_HOP_PORT, MULTIHOP_PORT):
            try:
                listeners.append(self._open(socket.AF_INET, port, vrf))
            except OSError:
                self._stop_listening(index)  # So that the next sync_vrfs() tries again.
                raise
            with contextlib.suppress(OSError):  # A host without IPv6 has no IPv6 peers.
                listeners.append(self._open(socket.AF_INET6, port, vrf))

    def _open(self, family: socket.AddressFamily, port: int, vrf: str) -> ListeningPort:
        listener = ListeningPort(family, port, vrf)
        for sock in (listener.urgent, listener.routine):
            self._poller.register(sock, select.POLLIN)
        asyncio.get_running_loop().add_reader(listener.urgent, self.catch_up)
        return listener

    def _stop_listening(self, index: int) -> None:
        for listener in self._listeners_by_vrf.pop(index):
            for sock in (listener.urgent, listener.routine):
                self._poller.unregister(sock)
            asyncio.get_running_loop().remove_reader(listener.urgent)
            listener.close()

    def close(self) -> None:
        """Close all sockets immediately, without notifying the peers."""
        self._timer.cancel()
        for index in list(self._listeners_by_vrf):
            self._stop_listening(index)
        for sender in self._senders.values():
            sender.close()
        self._senders.clear()

    def apply(self, wanted: Iterable[SessionConfig]) -> None:
        """Set the BFD sessions that should exist, starting and ending sessions as needed."""
        effects = self._receive()
        effects += self.hub.apply(wanted, self._now())
        self.sync_vrfs()
        self._apply_effects(effects)

    async def wait_for_sessions_to_end(self, timeout_s: float) -> None:
        """Return when all sessions are removed and their peers have been notified, or after `timeout_s`."""
        await wait_until(self._no_sessions, asyncio.get_running_loop().time() + timeout_s)

    def catch_up(self) -> None:
        """Read all queued packets and run the timers that are due."""
        # Read first: packets that arrived while this process slept must not count as silence.
        effects = self._receive()
        effects += self.hub.tick(self._now())
        self._apply_effects(effects)

    def _receive(self) -> list[HubEffect]:
        """Read all queued packets from the sockets, and pass them to their BFD sessions."""
        readable = {descriptor for descriptor, _ in self._poller.poll(0)}
        urgent: list[Arrival] = []
        routine: list[Arrival] = []
        for listener in self._listeners:
            if listener.urgent.fileno() in readable:
                urgent += listener.read(listener.urgent)
            if listener.routine.fileno() in readable:
                routine += listener.read(listener.routine)

        now = self._now()
        self._arrival_clock.sync(now, time.time())
        effects: list[HubEffect] = []
        # Routine packets go first, because they arrived before any urgent one that ends their session.
        for datagram, wall_time in routine:
            # The packet has waited in its socket, but the detection time counts from its arrival.
            # The kernel stamped that with the wall clock, and the hub needs the monotonic one.
            arrived_at = self._arrival_clock.arrival_time(wall_time)
            effects += self.hub.receive(datagram, arrived_at)
        for datagram, _ in urgent:
            effects += self.hub.receive(datagram, now)
        return effects

    # Sending.

    def _apply_effects(self, effects: Iterable[HubEffect]) -> None:
        """Send the packets and report the state changes of the BFD sessions, then update the socket filter and the timer."""
        for effect in effects:
            match effect:
                case Transmit(path=path, data=data):
                    self._send(path, data)
                case Forget(path=path):
                    self._close_sender(path)
                    self.faults.pop(path, None)
                    self._on_report(effect)
                case SessionChanged():
                    self._on_report(effect)
        if self.hub.sessions:
            self._no_sessions.clear()
        else:
            self._no_sessions.set()
        self._update_filter()
        self._timer.set(self.hub.wake_at())

    def _update_filter(self) -> None:
        """Tell the sockets' BPF filter which sessions are up, so that their keepalives do not wake the process."""
        up = [session.discriminator for session in self.hub.sessions.values() if session.state is SessionState.UP]
        if up != self._filtered_discriminators:
            self._filtered_discriminators = up
            for listener in self._listeners:
                with contextlib.suppress(OSError):  # Out of memory: the old filter stays in effect.
                    listener.set_established(up)

    def _send(self, path: BfdPath, data: bytes) -> None:
        if self._source_changed(path):
            self._close_sender(path)
        try:
            if path not in self._senders:
                self._senders[path] = dial(path)
            self._senders[path].send(data)
        except ConnectionRefusedError:  # The peer is not running BFD yet; the next packet retries.
            self.faults.pop(path, None)
        except OSError as error:
            self._close_sender(path)
            self._record_fault(path, error)
        else:
            self.faults.pop(path, None)

    def _source_changed(self, path: BfdPath) -> bool:
        """Return whether the kernel now prefers another source address for a session that is not up.

        An IPv6 socket goes on sending from a removed address, and reports no error.
        """
        sender = self._senders.get(path)
        session = self.hub.sessions.get(path)
        if sender is None or session is None:
            return False
        source_is_configured = path.local is not None
        if source_is_configured or session.state is SessionState.UP:
            return False
        current_source = ip_address(sender.getsockname()[0])
        return source_towards(path.peer, path.interface) != current_source

    def _record_fault(self, path: BfdPath, error: OSError) -> None:
        problem = error.strerror or str(error)
        if self.faults.get(path) != problem:
            self.faults[path] = problem
            self._on_fault(path, problem)

    def _close_sender(self, path: BfdPath) -> None:
        sender = self._senders.pop(path, None)
        if sender is not None:
            sender.close()

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()
