"""Decides which BGP sessions are blocked because BFD detected a path failure. No I/O; bfd_watch.py drives it.

A path is the pair of endpoints that one BFD session watches. It has failed when that session goes from Up to Down.
Its BGP sessions are then blocked: they are ended and kept down. These cases block nothing:

* The router disables BFD with AdminDown (RFC 5882 section 3.2).
* BFD never came up. So a router without BFD still gets its BGP session.
* Our own BFD process stalls or crashes. The router may end the BGP session, but there is no reason to keep it down.

A block ends with the first of these:

* BFD is up again, or its session is removed.
* The router accepts a probe, which is a TCP connection to its BGP port. Some routers run BFD only for established
  BGP sessions, such as FRR with `bgp listen range`. Without probes, BFD and BGP would wait for each other.
* BLOCK_MAX_S have passed.

A speaker that has just started also blocks its sessions with graceful restart, until BFD is up or one detection
time has passed. If the previous speaker crashed, the router has yet to notice that its BFD session is dead.
It would then end the new BGP session, and drop the routes that it has kept.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from typing import Final

import msgspec

from speaker.bfd.messages import Notification, PathName, SessionEnded, SessionSpec, StateChanged, Status
from speaker.bgp.model import Neighbor, NeighborKey
from speaker.bgp.peers.model import Bfd, Peering

BLOCK_MAX_S: Final = 60.0
"""The longest block. After it the BGP session is tried, whatever BFD and the probes say."""
START_BLOCK_MAX_S: Final = 10.0
"""The longest block after the speaker's start. A router that runs BFD only after BGP has to wait that long."""
PROBE_DELAY_S: Final = 2.0
"""The delay from a BFD failure to the first TCP probe. It doubles with each further failure within FLAP_WINDOW_S."""
FLAP_WINDOW_S: Final = 2 * BLOCK_MAX_S
PROBE_INTERVAL_S: Final = 1.0
REPORT_AFTER_S: Final = 30.0
"""How long a BFD session may be down before it is reported."""


class _Path(msgspec.Struct):
    """The path that one BFD session watches, and the BGP sessions that depend on it."""

    peerings: list[Peering]
    blocked: bool = False
    block_expires_at: float = -inf
    failed_at: float = -inf
    """When the path last failed."""
    probe_delay_s: float = PROBE_DELAY_S
    """The time from `failed_at` to the first probe."""
    probe_at: float = inf
    """When the next probe is due, while `blocked` by a failure."""
    down_since: float | None = None
    """Since when BFD is not up, whatever the reason. Used only for reporting."""

    def fail(self, now: float) -> None:
        flapping = now < self.failed_at + FLAP_WINDOW_S
        if flapping:
            self.probe_delay_s = min(2 * self.probe_delay_s, BLOCK_MAX_S)
        else:
            self.probe_delay_s = PROBE_DELAY_S
        self.blocked = True
        self.block_expires_at = now + BLOCK_MAX_S
        self.failed_at = now
        self.probe_at = now + self.probe_delay_s


class BfdGate:
    """The state machine that blocks BGP sessions while their BFD session is down. Times are in seconds.

    Pass in the peers with want(), and BFD's events with handle(). Call tick() at the time that wake_at() returns,
    probe the routers that it names, and call reached() for each that accepts. overdue() has no effect on blocking.
    """

    def __init__(self, started_at: float) -> None:
        self._started_at = started_at
        self._paths: dict[PathName, _Path] = {}

    @property
    def blocked(self) -> frozenset[NeighborKey]:
        """The BGP sessions to keep down now, because their BFD session has failed or is still starting."""
        keys: set[NeighborKey] = set()
        for path in self._paths.values():
            if path.blocked:
                keys.update(peering.neighbor.key for peering in path.peerings)
        return frozenset(keys)

    @property
    def peerings(self) -> Mapping[PathName, list[Peering]]:
        """The configured BFD sessions, each with the peers that it protects."""
        return {name: path.peerings for name, path in self._paths.items()}

    def overdue(self, status: Status, now: float) -> list[PathName]:
        """Record a status of the BFD process; return the configured sessions that have been down for REPORT_AFTER_S."""
        up = {session.path for session in status.sessions if session.state == "up"}
        overdue = []
        for name, path in self._paths.items():
            if name in up:
                path.down_since = None
            elif path.down_since is None:
                path.down_since = now
            elif path.down_since + REPORT_AFTER_S <= now:
                overdue.append(name)
        return overdue

    def want(self, peerings: Iterable[Peering], now: float) -> tuple[SessionSpec, ...]:
        """Set the peers of this node; return their BFD sessions.

        Peers at one address share one, with the timers of the first.
        """
        specs: dict[PathName, SessionSpec] = {}
        peerings_by_path: dict[PathName, list[Peering]] = {}
        for peering in peerings:
            if peering.bfd is not None:
                spec = _spec(peering.bfd)
                specs.setdefault(spec.name, spec)
                peerings_by_path.setdefault(spec.name, []).append(peering)

        previous = self._paths
        self._paths = {}
        for name, protected in peerings_by_path.items():
            # A known path keeps its block and timers.
            path = previous.get(name) or self._new_path(protected, specs[name], now)
            path.peerings = protected
            self._paths[name] = path
        return tuple(specs.values())

    def _new_path(self, peerings: list[Peering], spec: SessionSpec, now: float) -> _Path:
        """Return the initial state of a BFD session.

        Its BGP sessions are kept down while the router may still have the previous speaker's BFD session.
        """
        detection_s = spec.detect_multiplier * spec.transmit_interval_ms / 1000
        expires_at = self._started_at + min(detection_s, START_BLOCK_MAX_S)
        routes_are_kept = all(peering.neighbor.graceful_restart_s is not None for peering in peerings)
        blocked = routes_are_kept and now < expires_at
        return _Path(peerings, blocked=blocked, block_expires_at=expires_at)

    def handle(self, notification: Notification, now: float) -> None:
        """Handle a notification from the BFD process."""
        if not isinstance(notification, StateChanged | SessionEnded):
            return
        path = self._paths.get(notification.path)
        if path is None:
            return
        if isinstance(notification, SessionEnded) or notification.state == "up":
            path.blocked = False
        elif _is_path_failure(notification):
            path.fail(now)

    def reached(self, name: PathName, now: float) -> None:
        """Unblock the BGP sessions to a router, because it has accepted a TCP probe.

        An answer within the probe delay is ignored: its probe was sent before the latest failure.
        """
        path = self._paths.get(name)
        if path is not None and path.failed_at + path.probe_delay_s <= now:
            path.blocked = False

    def wake_at(self) -> float | None:
        """Return when tick() must be called next; None if no timer is set."""
        deadlines = []
        for path in self._paths.values():
            if path.blocked:
                deadlines += [path.probe_at, path.block_expires_at]
        return min(deadlines, default=None)

    def tick(self, now: float) -> dict[PathName, Neighbor]:
        """Unblock the BGP sessions that have been kept down for the maximum time; return the routers to probe by TCP now."""
        probes = {}
        for name, path in self._paths.items():
            if path.block_expires_at <= now:
                path.blocked = False
            if path.blocked and path.probe_at <= now:
                path.probe_at = now + PROBE_INTERVAL_S
                probes[name] = path.peerings[0].neighbor
        return probes


def _is_path_failure(change: StateChanged) -> bool:
    went_down = change.before == "up" and change.state == "down"
    router_disabled_bfd = change.peer_state == "admin_down"
    return went_down and not router_disabled_bfd and not change.caused_by_stall


def _spec(bfd: Bfd) -> SessionSpec:
    return SessionSpec(
        peer=str(bfd.peer),
        local="" if bfd.local is None else str(bfd.local),
        interface=bfd.interface,
        multihop=bfd.multihop,
        minimum_ttl=bfd.minimum_ttl,
        transmit_interval_ms=bfd.transmit_interval_ms,
        receive_interval_ms=bfd.receive_interval_ms,
        detect_multiplier=bfd.detect_multiplier,
        passive=bfd.passive,
    )
