"""Decides whether this node's link to the clients is bad. A pure state machine.

There is one rule. Evidence is the node's lost carrier, or a witness (witnesses.py) that answers it badly, and it counts only if
another node did clearly better at the same time. Two such outages within a minute are flapping (flapping.py).

Trouble between the speakers is no evidence. It only decides how often the witnesses are asked:

    pace       when                                                 what it shows
    RESTING    all is well                                          nothing is sent
    WATCHING   a member was missed lately, or the link flaps        outages
    COUNTING   memberlist loses pings, here or on a node that asks  outages and loss

Only regular pings keep a node counting, so a rate limit that its requests run into cannot sustain them. The nodes that it compares
itself with ask at the same pace, so they meet the same limit.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from enum import Enum
from typing import Final, NamedTuple

from config.model import IPAddress, NodeName
from speaker.health import tally
from speaker.health.flapping import Flaps, FlapState
from speaker.health.messages import LinkQuery, LinkReport
from speaker.health.tally import Tally
from speaker.health.witness_log import WitnessLog

WATCH_S: Final = 15.0
"""How long the witnesses are asked after a member was missed, or has returned."""
CONFIRM_S: Final = 20.0
"""How long an outage waits for another node to confirm that it had none."""
URGENT_QUERY_S: Final = 0.5
ROUTINE_QUERY_S: Final = 8.0
"""The time between two queries while a verdict is pending, and while they only keep the others counting."""
_COUNT_FOR_S: Final = 2 * ROUTINE_QUERY_S + 1
_REPORT_LASTS_S: Final = 2.0
_LOSSES_TO_ASK: Final = 3


class WitnessPace(Enum):
    """How often this node probes its routers, as the seconds between two requests."""

    RESTING = math.inf
    WATCHING = 0.5
    COUNTING = 0.2


class _Outage(NamedTuple):
    began_at: float
    ended_at: float
    lost_carrier: bool


class OwnLink:
    """The state machine that detects flapping and packet loss on this node's link.

    Call update() after each input, and at wake_at().
    """

    def __init__(self, now: float) -> None:
        self.lost_share: float | None = None
        """The share of lost requests, while the link counts as lossy."""
        self._log = WitnessLog()
        self._flaps = Flaps(now)
        self._unconfirmed: list[_Outage] = []
        self._reports: dict[NodeName, tuple[LinkReport, float]] = {}
        """The latest of each node, and when it arrived."""

        self._has_carrier = True
        self._carrier_changed_at = now
        self._carrier_outage_at = math.inf
        """When the present lack of carrier becomes an outage."""

        self._watch_until = -math.inf
        self._count_for_others_until = -math.inf
        self._loses_pings_until = -math.inf
        self._queried_at = -math.inf

    @property
    def is_flapping(self) -> bool:
        """Whether the link keeps failing."""
        return self._flaps.state is FlapState.FLAPPING

    @property
    def router_is_silent(self) -> bool:
        """Whether all witnesses have been silent for longer than a pause."""
        return self._log.silent_since is not None

    # When to ask the witnesses

    def start_watching(self, now: float) -> None:
        """Probe the routers for the next WATCH_S, because a member was missed or has returned."""
        self._watch_until = now + WATCH_S

    def loses_pings(self, until: float) -> None:
        """Take note that memberlist loses pings."""
        self._loses_pings_until = until

    @property
    def _counts_until(self) -> float:
        return max(self._loses_pings_until, self._count_for_others_until)

    def pace(self, now: float) -> WitnessPace:
        """Return how often the routers should be probed now."""
        if now < self._counts_until:
            return WitnessPace.COUNTING
        if now < self._watch_until or self.is_flapping:
            return WitnessPace.WATCHING
        return WitnessPace.RESTING

    # This node's evidence

    def set_carrier(self, now: float, *, has_carrier: bool, patience_s: float) -> None:
        """Record a change of carrier. Its loss is an outage if it outlasts `patience_s`."""
        if has_carrier == self._has_carrier:
            return
        if now >= self._carrier_outage_at:
            self._unconfirmed.append(_Outage(self._carrier_changed_at, now, lost_carrier=True))
        self._has_carrier = has_carrier
        self._carrier_changed_at = now
        self._carrier_outage_at = math.inf if has_carrier else now + patience_s

    def asked(self, witness: IPAddress, at: float, pace: WitnessPace, *, answered: bool, busy: bool) -> None:
        """Record a request that was sent at this time and pace. Its loss on a `busy` link does not count against this node."""
        silent_since = self._log.silent_since
        if answered and silent_since is not None:
            self._unconfirmed.append(_Outage(silent_since, at, lost_carrier=False))
        self._log.record(witness, at, answered=answered, counts_loss=pace is WitnessPace.COUNTING, busy=busy)

    # The comparison with other nodes

    def take_query(self, now: float) -> LinkQuery | None:
        """Return a query for other nodes' link statistics, if one is due."""
        if now < self._query_at(now):
            return None
        self._queried_at = now
        return LinkQuery(window_s=now - self._log.lossy_since(now), loses_pings=now < self._loses_pings_until)

    def _query_at(self, now: float) -> float:
        if self._unconfirmed or self._awaits_loss_verdict(now):
            return self._queried_at + URGENT_QUERY_S
        if now < self._loses_pings_until:
            return self._queried_at + ROUTINE_QUERY_S
        return math.inf

    def _awaits_loss_verdict(self, now: float) -> bool:
        if self.lost_share is not None or now >= self._counts_until:
            return False
        own = tally.total(self._own_tallies(now).values())
        return own.lost >= _LOSSES_TO_ASK and own.share > tally.TOLERATED

    def answer(self, query: LinkQuery, now: float) -> LinkReport:
        """Return this node's link statistics in reply to another node's query."""
        if query.loses_pings:
            self._count_for_others_until = now + _COUNT_FOR_S
        tallies = self._log.tallies(since=now - query.window_s, with_busy=True)
        carrier_s = now - self._carrier_changed_at if self._has_carrier else 0.0
        answered_s = max(0.0, now - self._log.answered_since)
        return LinkReport(tallies, carrier_s, answered_s)

    def reported(self, sender: NodeName, report: LinkReport, now: float) -> None:
        """Store another node's link report, and count the local outages that it did not share."""
        self._reports[sender] = (report, now)
        for outage in sorted(self._unconfirmed):
            if _was_spared(report, outage, now):
                self._unconfirmed.remove(outage)
                self._flaps.outage_ended(outage.began_at, outage.ended_at)

    # The verdicts

    def update(self, now: float, *, silence_counts: bool) -> None:
        """Expire old evidence, and reevaluate flapping and packet loss.

        `silence_counts` says that speakers are missing too, so a silent router may mean an outage.
        """
        self._unconfirmed = [outage for outage in self._unconfirmed if now < outage.ended_at + CONFIRM_S]
        self._reports = {node: (report, at) for node, (report, at) in self._reports.items() if now < at + _REPORT_LASTS_S}
        self._flaps.update(now, down_since=self._down_since(now, silence_counts=silence_counts))
        self._judge_loss(now)

    def _down_since(self, now: float, *, silence_counts: bool) -> float | None:
        """Return when the link's current outage began; None if there is none.

        No other node can confirm an outage while it lasts. But if all are in contact, it is the witness that has failed.
        """
        if now >= self._carrier_outage_at:
            return self._carrier_changed_at
        return self._log.silent_since if silence_counts else None

    def _judge_loss(self, now: float) -> None:
        by_witness = self._own_tallies(now)
        own = tally.total(by_witness.values())
        if now >= self._counts_until or own.share <= tally.TOLERATED:
            self.lost_share = None
            return
        was_lossy = self.lost_share is not None
        if was_lossy or tally.is_clearly_worse(own, self._others_tallies(by_witness)):
            self.lost_share = own.share

    def _own_tallies(self, now: float) -> dict[str, Tally]:
        return self._log.tallies(since=self._log.lossy_since(now))

    def _others_tallies(self, own: dict[str, Tally]) -> Iterator[Tally]:
        """Yield the loss counts of each other node that reaches all the routers to which this one has lost requests."""
        lossy_witnesses = {witness for witness, counted in own.items() if counted.lost}
        for report, _ in self._reports.values():
            if lossy_witnesses <= report.tallies.keys():
                yield tally.total(report.tallies[witness] for witness in lossy_witnesses)

    def wake_at(self, now: float) -> float | None:
        """Return when a verdict may change, or a query is due."""
        times = [self._flaps.wake_at, self._carrier_outage_at, self._counts_until, self._query_at(now)]
        return min((at for at in times if at is not None and now < at < math.inf), default=None)


def _was_spared(other: LinkReport, outage: _Outage, now: float) -> bool:
    """Return whether another node has been well since the middle of an outage. The two notice its start and end at other times."""
    middle_at = (outage.began_at + outage.ended_at) / 2
    needed_s = now - middle_at
    kept_carrier = outage.lost_carrier and other.carrier_s >= needed_s
    return kept_carrier or other.answered_s >= needed_s
