"""Decides when ExaBGP connects to a router, and when it gives a connection up.

By itself, ExaBGP waits two minutes for the answer to a SYN, backs off to a minute between attempts,
and detects a dead connection only by the hold timer. patches.py therefore replaces its class Peer
with DialingPeer, which runs inside the ExaBGP process.

ExaBGP uses generators as coroutines: `yield` returns control to its loop, which resumes each peer
about 14 times a second. The yielded ACTION says how soon; LATER means that the peer is waiting.
A session passes through these methods of Peer, which DialingPeer overrides:

    _establish()    opens it, by _connect() for TCP and _read_open() for the router's OPEN
    _main()         runs while it is established
    _reset()        ends it by _close(), and prepares the next attempt
"""

from __future__ import annotations

import contextlib
import math
import os
import socket
import time
from collections.abc import Iterator
from ipaddress import ip_address
from itertools import islice
from pathlib import Path
from typing import Any, Final, NoReturn

from exabgp.bgp.message import Notify
from exabgp.reactor.network.error import NetworkError
from exabgp.reactor.peer import ACTION, Interrupted, Peer, Protocol

from metallb_py.kernel.netlink import tcp
from speaker.bgp.exabgp import reasons
from speaker.bgp.exabgp.liveness import Liveness

ATTEMPT_S: Final = 2.5
"""How long to wait for the answer to a SYN before starting afresh. The kernel repeats it once in that time."""
OPEN_WAIT_S: Final = 10.0
"""How long to wait for a router's OPEN at first. It doubles each time, so a slow router gets its session too."""
SILENCE_MAX_S: Final = 90.0
"""How long a router may not even acknowledge TCP keepalives, if the session has no hold timer."""
OTHER_PROGRAM_POLL_S: Final = 0.5
POLLS_BEFORE_REPORT: Final = 5
"""How many polls must find another program connected to the router. A brief connection may be just a speaker's probe."""
_NO_SOCKET: Final = -1
# The code and subcode of a NOTIFICATION (RFC 4486).
CEASE: Final = 6
ADMINISTRATIVE_SHUTDOWN: Final = 2

_had_session: set[tuple[str, ...]] = set()
"""The _router() of each neighbor with which this process has had a session."""


class DialingPeer(Peer):  # type: ignore[misc]  # ExaBGP has no type annotations.
    """ExaBGP's Peer with faster reconnection and detection of dead connections. It uses these inherited attributes.

    proto       the connection (a Protocol), or None; `proto.connection.io` is its socket
    neighbor    the settings in effect
    _neighbor   the settings from a reload that are yet to be applied, or None
    _teardown   the Cease subcode once the session has been asked to end, or None
    _restart    whether to connect again after the session has ended
    _restarted  whether the next OPEN has the Restart State bit
    _delay      the backoff between attempts
    """

    _neighbor: Any
    _liveness: Liveness | None = None
    _open_wait_s = OPEN_WAIT_S

    def __init__(self, neighbor: Any, reactor: Any) -> None:
        """Create the peer, with the Restart State bit set only before its router's first session.

        A neighbor that returns after a BFD failure is a new Peer, but the speaker has not restarted (RFC 4724 section 4.2).
        """
        super().__init__(neighbor, reactor)
        self._restarted = _router(neighbor) not in _had_session

    def _connect(self) -> Iterator[Any]:
        """Repeat short attempts until TCP is connected, then start watching the connection."""
        while self.proto is None:
            yield from self._wait_for_other_program()
            yield from self._attempt()
        self._liveness = Liveness(self.proto.connection.io, self._test_connection)

    def _read_open(self) -> Iterator[Any]:
        """Wait for the router's OPEN, with a timeout."""
        deadline = time.monotonic() + self._open_wait_s
        for action in super()._read_open():
            still_waiting = action is ACTION.LATER
            if still_waiting and time.monotonic() > deadline:
                self._open_wait_s *= 2
                self._give_up(reasons.NO_OPEN)
            yield action

    def _establish(self) -> Iterator[Any]:
        """Open the session, and check the connection at every step."""
        for action in super()._establish():
            self._check_connection()
            yield action
        self._open_wait_s = OPEN_WAIT_S

    def _main(self) -> Iterator[Any]:
        """Run the established session, and check the connection at every step."""
        _had_session.add(_router(self.neighbor))
        if self._neighbor is self.neighbor:
            # A reload came while the session opened, so the pending settings are in effect already.
            # ExaBGP would apply them again, and fail.
            self._neighbor = None
        for action in super()._main():
            self._check_connection()
            yield action
            if self._teardown == ADMINISTRATIVE_SHUTDOWN:
                # The speaker ends the session for good (api.teardown()). With graceful restart, ExaBGP
                # would send no NOTIFICATION, and the router would expect us back. Raising Notify sends one.
                self._restart = False
                raise Notify(CEASE, ADMINISTRATIVE_SHUTDOWN)

    def _reset(self, message: str = "", error: object = "") -> None:
        """Limit the backoff to the BGPPeer's connectTime."""
        # ExaBGP has no setting for it, so config_file.py puts it into the description.
        _, _, connect_time = self.neighbor["description"].partition("retry=")
        self._delay._next = min(self._delay._next, float(connect_time))  # noqa: SLF001 - Its version is pinned.
        super()._reset(message, error)

    def _close(self, message: str = "", error: object = "") -> None:
        # Dropping the Liveness closes its test connection. BIRD accepts no other while that is open.
        self._liveness = None
        super()._close(message, error)

    # The methods below are our own, and override nothing.

    def _attempt(self) -> Iterator[Any]:
        """Run ExaBGP's own _connect() for about ATTEMPT_S. It sets `proto` if it succeeds."""
        deadline = time.monotonic() + ATTEMPT_S
        steps = super()._connect()
        for action in steps:
            yield action
            if time.monotonic() > deadline:
                # An answer may have come while this process did not run. ExaBGP needs two steps to take it.
                yield from islice(steps, 2)
                return

    def _check_connection(self) -> None:
        """End the session if its connection is dead."""
        if self._liveness is None or self.socket() == _NO_SOCKET:
            return
        # If the session has a hold timer, that timer limits the silence.
        silence_max_s = math.inf if self.proto.negotiated.holdtime else SILENCE_MAX_S
        if self._liveness.is_dead(silence_max_s):
            self._give_up(reasons.UNANSWERED)

    def _give_up(self, reason: str) -> NoReturn:
        """Close the connection without a NOTIFICATION, and report this reason."""
        self._close(reason)
        self._delay.reset()
        raise NetworkError(reason)

    def _test_connection(self) -> Iterator[bool]:
        """Yield False until the router has accepted a second connection, which is closed at once.

        liveness.py uses this to tell an unreachable router from one that has forgotten the session.
        """
        while True:
            next_attempt_at = time.monotonic() + ATTEMPT_S
            if not self._other_program_has_session():
                with contextlib.closing(Protocol(self)) as test:
                    next(test.connect())  # This sends the SYN, with all the socket options of the session.
                    while time.monotonic() < next_attempt_at:
                        if _is_connected(test.connection.io):
                            return
                        yield False
            while time.monotonic() < next_attempt_at:  # Time is left only if the attempt was skipped.
                yield False

    def _wait_for_other_program(self) -> Iterator[Any]:
        """Wait while another program on this node has a session with the router.

        The router might take our connection for a restart of that program, and end its session
        (RFC 4724 section 4.2).
        """
        polls = 0
        while not self._teardown and self._other_program_has_session():
            polls += 1
            if polls == POLLS_BEFORE_REPORT:
                self._report_down_reason(reasons.HELD_BY_OTHER)
            poll_at = time.monotonic() + OTHER_PROGRAM_POLL_S
            while time.monotonic() < poll_at:
                yield ACTION.LATER
        if polls >= POLLS_BEFORE_REPORT:
            self._report_down_reason("")  # The reported reason no longer holds.
        if self._teardown:
            raise Interrupted("the neighbor has changed")

    def _report_down_reason(self, reason: str) -> None:
        """Send the speaker a `down` event with this reason."""
        self.reactor.processes.down(self.neighbor, reason)

    def _other_program_has_session(self) -> bool:
        """Return whether another program on this node is connected to the router from the session's source address."""
        neighbor = self.neighbor
        router = ip_address(str(neighbor["peer-address"]))
        # auto_discovery means `local-address auto`: the session has no fixed source address.
        source = None if neighbor.auto_discovery else ip_address(str(neighbor["local-address"]))
        port = neighbor["connect"]
        device = neighbor["source-interface"] or ""
        connections = tcp.connections_with(router, port, source, device)
        return any(not _is_ours(connection) for connection in connections)


def _router(neighbor: Any) -> tuple[str, ...]:
    """Return a stable key for a neighbor. ExaBGP's name() does not suit: it changes with a discovered source address."""
    return tuple(str(neighbor[field]) for field in ("peer-address", "source-interface", "connect", "router-id"))


def _is_connected(connection: socket.socket | None) -> bool:
    """Return whether a socket is connected. The kernel is asked, because ExaBGP takes a refused connection for established."""
    if connection is None:
        return False
    try:
        connection.getpeername()
    except OSError:
        return False
    return True


def _is_ours(connection: tcp.Connection) -> bool:
    """Return whether a connection belongs to this ExaBGP, or to an earlier one of the same user."""
    if os.geteuid() != 0:
        return connection.uid == os.geteuid()
    # Many programs run as root, so look for the socket among this process's own.
    for descriptor in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            if descriptor.stat().st_ino == connection.inode:
                return True
    return False
