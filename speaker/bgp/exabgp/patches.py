"""Patches ExaBGP and runs it. Start at run(), which shows what each function replaces; the function says why.

speaker/processes/spawner.py starts this process ahead of time, with the arguments of `exabgp`.
It imports everything and then waits for GO on its standard input, so that ExaBGP starts quickly.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import socket
import sys
import time
from collections import Counter, defaultdict
from copy import copy
from types import SimpleNamespace
from typing import Any

from exabgp.application.main import main
from exabgp.bgp import timer
from exabgp.bgp.message import Notification, Notify
from exabgp.bgp.message.open.capability import Capabilities, Capability
from exabgp.bgp.neighbor import Neighbor
from exabgp.reactor import delay, loop
from exabgp.reactor.api import API
from exabgp.reactor.network.error import NetworkError
from exabgp.reactor.peer import Peer
from exabgp.rib import outgoing

from speaker.bgp.exabgp.dialing import DialingPeer
from speaker.processes.spawner import GO

UNUSED_MAX_S = 60.0
"""How long to wait for GO. A node that no BGPPeer selects then gets its memory back."""
SHORT_SLEEPS = 40
SHORT_SLEEP_MS = 5
DECONFIGURED = 6, 3
"""Cease, Peer De-configured (RFC 4486 section 4)."""
SEND_TRIES = 100
"""How often to try to send the NOTIFICATION to a router that accepts no more data."""
SHUTDOWN_COMMUNICATION_MAX = 255
MULTIPROTOCOL = 1
IPV4_UNICAST = bytes([0, 1, 0, 1])
"""The value of the multiprotocol capability for AFI 1, SAFI 1."""
USED_CAPABILITIES = frozenset(
    {
        MULTIPROTOCOL,
        2,  # Route refresh
        5,  # Extended next hop
        6,  # Extended message
        64,  # Graceful restart
        65,  # 4-octet ASN
        70,  # Enhanced route refresh
    }
)

_original_unpack_capability = Capability.unpack
_original_unpack_capabilities = Capabilities.unpack
_original_remove_self = Neighbor.remove_self
_original_eq = Neighbor.__eq__
_original_remove = Peer.remove
_original_wait_for_io = loop.Reactor._wait_for_io  # noqa: SLF001 - As below.
_original_close = Peer._close  # noqa: SLF001 - ExaBGP has no hook for this; its version is pinned.

_sleeps = itertools.count()

_KEY_FIELDS = ("peer-address", "local-address", "local-as", "router-id")
_unreported_counts: defaultdict[tuple[str, ...], Counter[str]] = defaultdict(Counter)
"""The message counts since the last `counters` command, by the neighbor's _KEY_FIELDS."""


def for_neighbor(neighbor: Neighbor, route: Any) -> Any:
    """Return the route to send to a neighbor, copied only if its next hop is `self`.

    ExaBGP's remove_self() turns `next-hop self` into the session's address. It deep-copies every route
    for that, and a withdrawal does so again (see to_withdraw()), which takes two thirds of ExaBGP's
    CPU time. Our commands (api.py) name the next hop and one neighbor, so they need no copy.
    """
    return _original_remove_self(neighbor, route) if route.nlri.nexthop.SELF else route


def is_unchanged(before: Neighbor, after: Neighbor) -> bool:
    """Return whether a neighbor can keep its connection after a reload.

    ExaBGP's own comparison overlooks a new interface or VRF.
    """
    same_device = before["source-interface"] == after["source-interface"]
    return bool(same_device and _original_eq(before, after))


def to_withdraw(route: Any) -> Any:
    """Copy just enough of a route to withdraw it: a withdrawal changes only the NLRI."""
    copied = copy(route)
    copied.nlri = copy(route.nlri)
    return copied


def remove(peer: Peer) -> None:
    """Send a NOTIFICATION to a removed neighbor, so that its router keeps no route.

    ExaBGP only closes the connection, which a router takes for a graceful restart (RFC 4724).
    """
    if peer.proto is not None:
        with contextlib.suppress(NetworkError):
            sending = peer.proto.new_notification(Notify(*DECONFIGURED))
            for _ in itertools.islice(sending, SEND_TRIES):  # Each step of the generator tries to write.
                pass
    _original_remove(peer)


def wait_for_io(reactor: loop.Reactor, sleep_ms: int) -> Any:
    """Shorten the first sleeps of ExaBGP's loop.

    Nothing wakes the loop for a connection that is being opened, so each session would wait for two or three whole sleeps.
    """
    if sleep_ms and next(_sleeps) < SHORT_SLEEPS:
        sleep_ms = min(sleep_ms, SHORT_SLEEP_MS)
    return _original_wait_for_io(reactor, sleep_ms)


def decode_capability(code: int, earlier: dict[int, Any], value: bytes) -> Any:
    """Decode a capability, merged with an earlier one of the same code; None if there is no usable one.

    `earlier` has the capabilities decoded so far from this OPEN. A code may repeat, as multiprotocol
    does for each family. decode_capabilities() removes the None results afterwards.

    ExaBGP ends the session for any capability that it cannot decode. We ignore those, and all
    that we do not use (RFC 5492 section 3).
    """
    previous = earlier.get(code)
    if code not in USED_CAPABILITIES:
        return previous
    merge_with = {} if previous is None else {code: previous}
    try:
        return _original_unpack_capability(code, merge_with, value)
    except Notify:
        return previous


def decode_capabilities(parameters: bytes) -> Any:
    """Return the capabilities in the optional parameters of an OPEN, without the ignored ones."""
    decoded = _original_unpack_capabilities(parameters)
    usable = {code: capability for code, capability in decoded.items() if capability is not None}
    # A router without this capability speaks IPv4 unicast (RFC 4271). ExaBGP would negotiate no family.
    usable.setdefault(MULTIPROTOCOL, _original_unpack_capability(MULTIPROTOCOL, {}, IPV4_UNICAST))
    return Capabilities(usable)


def _save_counters(peer: Peer) -> None:
    """Move a peer's message counters to _unreported_counts."""
    key = tuple(str(peer.neighbor[field]) for field in _KEY_FIELDS)
    for name, count in peer.stats.items():
        if name.startswith(("send-", "receive-")) and count:
            _unreported_counts[key][name] += count
            peer.stats[name] = 0


def close(peer: Peer, message: str = "", error: object = "") -> None:
    """Save the message counters before ExaBGP resets them, which would hide a flapping session."""
    _save_counters(peer)
    _original_close(peer, message, error)


def report_counters(_api: API, reactor: Any, service: str, *_: object) -> bool:
    """Handle the command `counters`: write one event for each neighbor that sent or received messages.

    The command is our addition, and supervisor.py polls it. `service` names the API process that asked.
    """
    for peer in reactor._peers.values():  # noqa: SLF001 - As above.
        _save_counters(peer)
    for (address, local, local_as, router_id), counts in _unreported_counts.items():
        neighbor = {
            "address": {"peer": address, "local": local},
            "asn": {"local": local_as},
            "router-id": router_id,
        }
        # api.py requires the key "exabgp" in an event.
        event = {"exabgp": "", "type": "counters", "neighbor": neighbor, "counts": counts}
        reactor.processes.write(service, json.dumps(event))
    _unreported_counts.clear()
    reactor.processes.answer_done(service)
    return True


def wait_for_go() -> None:
    """Block this preloaded ExaBGP process until the spawner tells it to start, and exit if it never does.

    The message, GO, brings a new standard error.
    """
    descriptors: list[int] = []
    with socket.socket(fileno=os.dup(0)) as spawner, contextlib.suppress(TimeoutError):
        spawner.settimeout(UNUSED_MAX_S)
        _, descriptors, _, _ = socket.recv_fds(spawner, len(GO), 1)
    if not descriptors:
        sys.exit()
    stderr = descriptors[0]
    null = os.open(os.devnull, os.O_RDWR)
    os.dup2(null, 0)
    os.dup2(null, 1)
    os.dup2(stderr, 2)
    os.close(null)
    os.close(stderr)


def run() -> None:
    """Wait for the spawner, then patch and run ExaBGP."""
    wait_for_go()

    # Copy routes less.
    Neighbor.remove_self = for_neighbor
    outgoing.deepcopy = to_withdraw

    # Change how sessions start and end.
    loop.Peer = DialingPeer
    loop.Reactor._wait_for_io = wait_for_io  # noqa: SLF001 - As above.
    Neighbor.__eq__ = is_unchanged
    Peer.remove = remove

    # ExaBGP's timers follow the wall clock, so a step of that clock would end sessions.
    monotonic_clock = SimpleNamespace(time=time.monotonic)
    timer.time = monotonic_clock
    delay.time = monotonic_clock

    # Accept an OPEN with unusable or missing capabilities.
    Capability.unpack = decode_capability
    Capabilities.unpack = decode_capabilities

    # Accept a Shutdown Communication as long as RFC 9003 allows.
    Notification.SHUTDOWN_COMM_MAX_LEGACY = SHUTDOWN_COMMUNICATION_MAX

    # Count BGP messages.
    Peer._close = close  # noqa: SLF001 - As above.
    API.register("counters", neighbor=False)(report_counters)

    main()
