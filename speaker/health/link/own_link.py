"""Decides whether this node's link to the clients is bad. A pure state machine.

It flaps if it loses carrier twice within a minute (flapping.py), unless all nodes do, as when a switch reboots.
It is lossy if a router (routers.py) answers it badly, and most nodes well (tally.py).

Trouble between the speakers is no evidence. It only decides how often the routers are asked:

    pace       when                                                 what it shows
    RESTING    all is well                                          nothing is sent
    WATCHING   a member was missed lately                           whether this node has dropped out (dropouts.py)
    COUNTING   memberlist loses pings, here or on a node that asks  loss too

Only the loss of memberlist's regular pings keeps a node COUNTING. So if its requests run into a router's rate limit, that
loss cannot prolong the counting. The nodes that it compares itself with ask at the same pace, so they meet the same limit.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from enum import Enum, auto
from typing import Final

from config.model import NodeName
from speaker.health import tally
from speaker.health.link.flapping import Flaps
from speaker.health.link.router_log import RouterLog
from speaker.health.reports.messages import LinkQuery, LinkReport
from speaker.health.tally import Loss, Tally

WATCH_S: Final = 15.0
"""How long the routers are asked after a member was missed, or has returned."""
CONFIRM_S: Final = 20.0
"""How long an outage waits for another node to confirm that it had none."""
URGENT_QUERY_S: Final = 0.5
ROUTINE_QUERY_S: Final = 8.0
"""The time between two queries while a verdict is pending, and while they only keep the others counting."""
_COUNT_FOR_S: Final = 2 * ROUTINE_QUERY_S + 1
_REPORT_LASTS_S: Final = 2.0
_LOSSES_TO_ASK: Final = 3


class RouterPace(Enum):
    """How often this node probes its routers, as the seconds between two requests."""

    RESTING = math.inf
    WATCHING = 0.5
    COUNTING = 0.2


class _Carrier(Enum):
    """Whether the link has carrier. It goes from UP to LOST, from LOST to OUTAGE, and from both back to UP."""

    UP = auto()
    LOST = auto()
    """It may still return before the other nodes notice."""
    OUTAGE = auto()


class OwnLink:
    """The state machine that detects flapping and packet loss on this node's link.

    Call update() after each input, and at wake_at().
    """

    def __init__(self, now: float) -> None:
        self.loss: Loss | None = None
        self.compared_nodes: Sequence[NodeName] = ()
        self.log = RouterLog()
        self._flaps = Flaps(now)
        self._unconfirmed_outage: tuple[float, float] | None = None
        """The start and end of the last outage, until another node says that it kept its carrier meanwhile."""
        self._reports: dict[NodeName, tuple[LinkReport, float]] = {}
        """The latest link report of each node, and when it arrived."""

        self._carrier = _Carrier.UP
        self._carrier_changed_at = now
        self._outage_at = now
        """When LOST becomes OUTAGE."""

        # The ends of the reasons for a pace: one for WATCHING, and two for COUNTING.
        self._watch_until = -math.inf
        self._count_for_others_until = -math.inf
        self._loses_pings_until = -math.inf
        self._queried_at = -math.inf

    @property
    def is_flapping(self) -> bool:
        """Whether the link keeps failing."""
        return self._flaps.is_flapping

    # When to ask the routers

    def start_watching(self, now: float) -> None:
        """Probe the routers for the next WATCH_S, because a member was missed or has returned."""
        self._watch_until = now + WATCH_S

    def loses_pings(self, until: float) -> None:
        """Measure packet loss to the routers until this time, because memberlist is losing pings."""
        self._loses_pings_until = until

    @property
    def _counts_until(self) -> float:
        return max(self._loses_pings_until, self._count_for_others_until)

    def pace(self, now: float) -> RouterPace:
        """Return how often the routers should be probed now."""
        if now < self._counts_until:
            return RouterPace.COUNTING
        if now < self._watch_until:
            return RouterPace.WATCHING
        return RouterPace.RESTING

    # This node's evidence

    def set_carrier(self, now: float, *, has_carrier: bool, patience_s: float) -> None:
        """Record a change of carrier. Its loss is an outage if it outlasts `patience_s`."""
        self._notice_outage(now)
        match (self._carrier, has_carrier):
            case (_Carrier.UP, False):
                self._carrier = _Carrier.LOST
                self._outage_at = now + patience_s
            case (_Carrier.LOST, True):
                self._carrier = _Carrier.UP
            case (_Carrier.OUTAGE, True):
                self._carrier = _Carrier.UP
                self._unconfirmed_outage = (self._carrier_changed_at, now)
            case _:
                return
        self._carrier_changed_at = now

    def _notice_outage(self, now: float) -> None:
        if self._carrier is _Carrier.LOST and now >= self._outage_at:
            self._carrier = _Carrier.OUTAGE

    # The comparison with other nodes

    def take_query(self, now: float) -> LinkQuery | None:
        """Return a query for other nodes' link statistics, if one is due."""
        if now < self._query_at(now):
            return None
        self._queried_at = now
        return LinkQuery(window_s=now - self.log.lossy_since(now), loses_pings=now < self._loses_pings_until)

    def _query_at(self, now: float) -> float:
        if self._unconfirmed_outage or self._awaits_loss_verdict(now):
            return self._queried_at + URGENT_QUERY_S
        if now < self._loses_pings_until:
            return self._queried_at + ROUTINE_QUERY_S
        return math.inf

    def _awaits_loss_verdict(self, now: float) -> bool:
        if (self.loss is not None and self.loss.is_minority) or self.pace(now) is not RouterPace.COUNTING:
            return False
        own = tally.total(self._own_tallies(now).values())
        return own.lost >= _LOSSES_TO_ASK and own.share > tally.TOLERATED

    def answer(self, query: LinkQuery, now: float) -> LinkReport:
        """Return this node's link statistics in reply to another node's query."""
        if query.loses_pings:
            self._count_for_others_until = now + _COUNT_FOR_S
        tallies = self.log.tallies(since=now - query.window_s, with_busy=True)
        carrier_s = now - self._carrier_changed_at if self._carrier is _Carrier.UP else 0.0
        return LinkReport(tallies, carrier_s)

    def reported(self, sender: NodeName, report: LinkReport, now: float) -> None:
        """Store another node's link report, and count a loss of carrier that it did not share."""
        self._reports[sender] = (report, now)
        if self._unconfirmed_outage is None:
            return
        began_at, ended_at = self._unconfirmed_outage
        middle_at = (began_at + ended_at) / 2  # A switch takes its ports down and up at slightly different times.
        if report.carrier_s >= now - middle_at:
            self._unconfirmed_outage = None
            self._flaps.outage_ended(began_at, ended_at)

    # The verdicts

    def update(self, now: float) -> None:
        """Expire old evidence, and reevaluate flapping and packet loss."""
        if now >= self._carrier_changed_at + CONFIRM_S:
            self._unconfirmed_outage = None
        self._reports = {node: (report, at) for node, (report, at) in self._reports.items() if now < at + _REPORT_LASTS_S}
        self._notice_outage(now)
        self._flaps.update(now, down_since=self._carrier_changed_at if self._carrier is _Carrier.OUTAGE else None)
        self._judge_loss(now)

    def _judge_loss(self, now: float) -> None:
        by_router = self._own_tallies(now)
        own = tally.total(by_router.values())
        if self.pace(now) is not RouterPace.COUNTING or own.share <= tally.TOLERATED:
            self.loss = None
        elif self.loss is None or not self.loss.is_minority:  # Another node's later fault does not mend this link.
            self.loss = self._compare(by_router) or self._compare(self._most_shared(by_router)) or self.loss

    def _compare(self, own: dict[str, Tally]) -> Loss | None:
        return tally.compare(tally.total(own.values()), self._others_tallies(own))

    def _own_tallies(self, now: float) -> dict[str, Tally]:
        return self.log.tallies(since=self.log.lossy_since(now))

    def _most_shared(self, own: dict[str, Tally]) -> dict[str, Tally]:
        """Leave out a lossy router that fewer nodes ask than another, such as the BGP peer of only some nodes."""
        lossy = [router for router, counted in own.items() if counted.lost]
        askers = {router: sum(router in report.tallies for report, _ in self._reports.values()) for router in lossy}
        most = max(askers.values(), default=0)
        return {router: counted for router, counted in own.items() if not counted.lost or askers[router] == most}

    def _others_tallies(self, own: dict[str, Tally]) -> dict[NodeName, Tally]:
        """Return each compared node's counts for the routers to which this one has lost requests; zero if they are unknown."""
        lossy_routers = {router for router, counted in own.items() if counted.lost}
        tallies = dict.fromkeys(self.compared_nodes, Tally())
        for node, (report, _) in self._reports.items():
            if lossy_routers <= report.tallies.keys():
                tallies[node] = tally.total(report.tallies[router] for router in lossy_routers)
        return tallies

    def wake_at(self, now: float) -> float | None:
        """Return when flapping and packet loss must be reevaluated, or other nodes queried for their link statistics."""
        times = [self._flaps.wake_at, self._counts_until, self._query_at(now)]
        if self._carrier is _Carrier.LOST:
            times.append(self._outage_at)
        return min((at for at in times if at is not None and now < at < math.inf), default=None)
