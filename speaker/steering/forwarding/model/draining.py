"""Connection draining: tracks a node that gets no new connections to an IP, but still serves its old ones.

Example: an IP has moved from node a to node b. b has a PeerDrain for a, and forwards packets to a until a reports no
connections, has been faulty for a grace period, or is not heard of any more. a has an OwnDrain, and counts its connections:

    SERVING -> EMPTY -> DONE

A node that is EMPTY reports so, but keeps its rules for one more poll interval. Until the other nodes have changed their
rules, they still send it packets that it must pass on. A count that finds a connection makes it SERVING again.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

import msgspec

from speaker.decide.buckets import BucketSet
from speaker.decide.time_limits import FORWARD_TO_LOST_S, RULES_LEASE_S

POLL_INTERVAL_S: Final = 2.0
"""How often draining nodes are polled, count and report. A running speaker also gets this long to change its rules."""
UPDATE_GRACE_S: Final = 10.0
"""The time that a starting or stalled speaker gets to update its rules."""
IDLE_S: Final = 600
"""A connection that is idle for this long is no longer forwarded."""
DIRECT_RETURN_IDLE_S: Final = 3 * 3600
"""The idle timeout with direct server return, where buckets move without a fault. It exceeds TCP's default keepalive time."""


class DrainFault(Enum):
    """Why a node cannot serve all its connections."""

    LOST = auto()
    """Neither its speaker nor its host answers. It may only be paused."""
    BROKEN = auto()
    """It reports that it cannot forward or reply."""
    FULL = auto()
    """Its conntrack table is full, so it drops new flows. Its TCP connections drain as usual."""


class PeerDrain(msgspec.Struct, gc=False):  # There may be one for each node and IP, which would prolong garbage collections.
    """The state of another node that still serves old connections to an IP, but gets no new ones."""

    since: float
    """When the node began to drain."""
    heard_at: float
    """When the node last reported on the IP, or else when it began to drain."""
    is_guess: bool = True
    """Whether the node is *unconfirmed*: it is only presumed to have connections, as after a partition.

    False once this speaker has seen the node lose buckets, or has been told that it drains.
    """
    connections: int | None = None
    """The number of connections that the node has last reported."""
    has_unreliable_link: bool = False
    """Whether the node's link flaps or loses packets."""
    fault: DrainFault | None = None
    fault_at: float = math.inf
    """When this speaker learned of the fault. Without a fault, this time and the next two are infinite."""
    udp_until: float = math.inf
    """Until when a faulty node gets UDP packets. That may end before TCP, since the node would swallow new flows too."""
    tcp_until: float = math.inf
    """Until when a faulty node gets TCP packets."""

    @property
    def rules_end_at(self) -> float:
        """When the node's rules expire if its speaker runs no more."""
        return self.heard_at + RULES_LEASE_S

    def follow_link(self, fault: DrainFault | None, *, reported_unreliable: bool) -> None:
        """Record whether the draining node's link flaps or loses packets. While it is unreachable, its last report counts."""
        stays_unreliable = self.has_unreliable_link and fault is DrainFault.LOST
        self.has_unreliable_link = stays_unreliable or reported_unreliable

    def follow_fault(self, fault: DrainFault | None, silent_at: float, grace_s: float, now: float) -> bool:
        """Record the draining node's fault, and set when TCP and UDP forwarding to it ends. Return whether the fault is new.

        For example, a host stops answering at 10 s (`silent_at`), and is declared lost at 11 s (`now`). It then gets UDP
        until 10 s + FORWARD_TO_LOST_S, and TCP until 11 s + `grace_s`.
        """
        is_new = fault is not None and fault is not self.fault
        self.fault = fault
        if fault is None:
            self.fault_at = math.inf
            self.udp_until = math.inf
        elif is_new:
            self.fault_at = now
            failed_at = min(now, silent_at)
            self.udp_until = failed_at + FORWARD_TO_LOST_S
        self.tcp_until = self.fault_at + grace_s
        return is_new


class DrainProgress(Enum):
    """How far this node is in draining its old connections to an IP."""

    SERVING = auto()
    """It has connections, or may still get some."""
    EMPTY = auto()
    """It has no connections and says so, but keeps its rules."""
    DONE = auto()
    """Its rules can be removed."""


@dataclass(slots=True)
class OwnDrain:
    """The state of this node while it serves old connections to an IP, but gets no new ones."""

    since: float
    """When this node began to drain."""
    counted_at: float
    """When its connections were last counted, or else when it began to drain."""
    counts: Counter[int] | None = None
    """The connections in each bucket; None before the first count."""
    progress: DrainProgress = DrainProgress.SERVING
    _stays_until: float = field(default=0.0, init=False)
    """The earliest time at which EMPTY becomes DONE."""

    def connections_in(self, buckets: BucketSet) -> int:
        """Return how many of this node's connections were in these hash buckets when they were last counted."""
        counts = self.counts or Counter()
        return sum(count for bucket, count in counts.items() if bucket in buckets)

    def stay_until(self, until: float) -> None:
        """Keep this node's forwarding rules for the IP at least until this time, even without connections."""
        self._stays_until = max(self._stays_until, until)

    def record_count(self, counts: Counter[int], drained: BucketSet, now: float, *, may_get_more: bool) -> None:
        """Record this node's connection count per hash bucket, and advance towards DONE if the `drained` buckets have none.

        `may_get_more` says that new connections can still arrive here, so that a count of zero proves nothing.
        """
        self.counts = counts
        self.counted_at = now
        if may_get_more or self.connections_in(drained):
            self.progress = DrainProgress.SERVING
        elif self.progress is DrainProgress.SERVING:
            self.progress = DrainProgress.EMPTY
            self.stay_until(now + POLL_INTERVAL_S)
        elif now >= self._stays_until:
            self.progress = DrainProgress.DONE
