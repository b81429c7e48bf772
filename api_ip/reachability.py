"""Decides whose fault it is when a standby cannot connect to the node that holds the IP. Pure.

The holder cannot see that its own firewall keeps clients out. So the other nodes, the standbys, connect to it as clients
would, and complain in their heartbeats if that fails. One complaint is no proof, because either end may be broken.
It counts against the standby, and against the holder only if a second node agrees and no new connection gets through.
"""

from __future__ import annotations

from math import inf
from typing import Final, NamedTuple

from api_ip.heartbeat import INTERVAL_S, Flaw, Heartbeat, State
from api_ip.peers import MAX_PEERS

FAILED_CONNECTIONS: Final = 2
"""A standby complains when this many connections in a row have failed."""
WITNESSES: Final = 2
COMPLAINT_S: Final = 2.0
"""A complaint counts for this long, unless it is repeated."""
OBJECTION_S: Final = 2 * INTERVAL_S
"""The time that other standbys get to contradict a complaint."""
REMEMBER_S: Final = 60.0
"""A complaint that goes on after a shorter break, as after a move, is not a new one."""
RETRY_S: Final = 600.0
"""A standby cannot learn that its firewall was repaired. It assumes so after this time."""


class Attempts:
    """A standby's latest connections to the present holder."""

    def __init__(self) -> None:
        self.failures = 0
        self.holder_works = False

    def record(self, *, connected: bool, connected_on_link: bool) -> None:
        """Take a result. A connection on the link ignores this node's routes through other interfaces."""
        self.failures = 0 if connected else self.failures + 1
        self.holder_works = connected or connected_on_link

    @property
    def failing(self) -> bool:
        """Whether too many have failed for it to be chance."""
        return self.failures >= FAILED_CONNECTIONS

    @property
    def undecided(self) -> bool:
        """Whether a failure still awaits its confirmation."""
        return 0 < self.failures < FAILED_CONNECTIONS


class _Complaint(NamedTuple):
    began_at: float
    heard_at: float
    about_this_node: bool


class Reachability:
    """The failed connections that count against this node. They put it in one of four states, which `flaw` returns.

        NONE              nothing counts against it
        CANNOT_CONNECT    as a standby, it could not connect to a ready holder; this ends when it can
        UNREACHABLE       WITNESSES nodes agree that it was unreachable as the holder; retry() ends this after RETRY_S
        FAILS_BOTH_WAYS   it has both faults

    A new connection to this node as the holder returns it to NONE.
    """

    def __init__(self) -> None:
        self.unreachable_at: float | None = None
        self._cannot_connect = False
        self._complaints: dict[bytes, _Complaint] = {}
        self._reached_at = -inf
        self._disputed_until = -inf

    @property
    def flaw(self) -> Flaw:
        """What the failures amount to."""
        if self.unreachable_at is None:
            return Flaw.CANNOT_CONNECT if self._cannot_connect else Flaw.NONE
        return Flaw.FAILS_BOTH_WAYS if self._cannot_connect else Flaw.UNREACHABLE

    def disputed(self, now: float) -> bool:
        """Return whether the holder needs to hear how this standby's connections fare."""
        return now < self._disputed_until

    def on_connected(self) -> None:
        """Take note that this standby has connected to the holder."""
        self._cannot_connect = False

    def on_failing(self, now: float, holder: Heartbeat) -> None:
        """Take note that this standby cannot connect to a ready holder."""
        self._disputed_until = now + COMPLAINT_S
        # If the holder could not connect to its own predecessor, blame it and not this node, so that the IP can move back.
        if holder.flaw not in {Flaw.CANNOT_CONNECT, Flaw.FAILS_BOTH_WAYS}:
            self._cannot_connect = True

    def on_reached(self, now: float) -> None:
        """Take note of a new connection to this holder. An old one proves nothing, because firewalls let it go on."""
        self._reached_at = now
        self._cannot_connect = False
        self.unreachable_at = None

    def on_heartbeat(self, now: float, heartbeat: Heartbeat, *, holding: bool) -> None:
        """Take another node's heartbeat."""
        if heartbeat.state is State.CONNECTED:
            self._complaints.pop(heartbeat.mac, None)
            if holding:
                self.on_reached(now)
            return
        complains = heartbeat.state is State.CANNOT_CONNECT
        holders_flaw: int = Flaw.NONE
        if heartbeat.state is State.READY:
            holders_flaw = heartbeat.flaw
        if complains or holders_flaw >= Flaw.CANNOT_CONNECT:
            self._disputed_until = now + COMPLAINT_S
        # Record an unreachable holder too: if it later complains about its successor, that is not a new complaint.
        if complains or holders_flaw >= Flaw.UNREACHABLE:
            self._record(now, heartbeat.mac, about_this_node=complains and holding)

    def retry(self, now: float) -> None:
        """Forget that this standby was unreachable, if that was long ago."""
        if self.unreachable_at is not None and now > self.unreachable_at + RETRY_S:
            self.unreachable_at = None

    def step(self, now: float, *, holding: bool) -> None:
        """Advance to `now`."""
        beginnings = []
        for mac, complaint in list(self._complaints.items()):
            age_s = now - complaint.heard_at
            if age_s > REMEMBER_S:
                del self._complaints[mac]
            elif age_s < COMPLAINT_S and complaint.about_this_node:
                beginnings.append(complaint.began_at)
        witnesses = len(beginnings)
        if self._cannot_connect:
            witnesses += 1  # This node has seen a failure itself.
        if not holding:
            self._reached_at = -inf
        elif witnesses >= WITNESSES:
            agreed_at = max(beginnings)
            contradicted = self._reached_at > agreed_at
            if not contradicted and now >= agreed_at + OBJECTION_S:
                self.unreachable_at = now

    def _record(self, now: float, mac: bytes, *, about_this_node: bool) -> None:
        if known := self._complaints.get(mac):
            self._complaints[mac] = _Complaint(known.began_at, now, about_this_node)
        elif len(self._complaints) < MAX_PEERS:
            self._complaints[mac] = _Complaint(now, now, about_this_node)
