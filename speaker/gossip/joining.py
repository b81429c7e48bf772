"""The state machine that joins the other speakers at startup and holds back announcements until then.

A speaker that has just started sees only itself and would win every election. So it announces nothing until it has joined the
memberlist cluster or can assume that it is alone. It contacts a few random speaker Pods at a time until enough have answered;
each answer lists all members. joiner.py feeds it the speaker Pods, the members and the result of each attempt, and carries out
its effects.

When all speakers start together, the first to join would take IPs that belong to the others. So while no member announces yet,
a speaker also waits for as long as the membership grows.

After a power cut, the Pods of nodes that are still off stay listed. So a speaker that has reason to expect that gives up early.
That gives no IP two owners, because it then probes each IP first (deferral.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, StrEnum, auto

import msgspec

from config.model import IPAddress, NodeName
from memberlist.rng import Rng

SEEDS = 8
"""How many Pods to contact at a time, and again every BATCH_INTERVAL_S."""
BATCH_INTERVAL_S = 0.05
IN_FLIGHT_MAX = 128
"""The most concurrent attempts. Each needs a socket."""
ANSWERS_NEEDED = 3
"""How many Pods must answer a join. A single answer might come from a speaker that has just started too."""
AFTER_ANSWER_S = 1.0
"""How long to keep contacting further Pods after the first answer."""
ALONE_S = 3.0
"""After this long without another speaker Pod, this speaker assumes that it is alone.
After this long without a new member, the membership counts as settled."""
JOIN_WAIT_MAX_S = 15.0
"""The longest that unresponsive Pods can hold back announcements."""
OTHERS_OFF_WAIT_S = 0.5
"""Replaces JOIN_WAIT_MAX_S if the other nodes may be off. A running speaker answers within milliseconds."""
SETTLE_S = 0.05
"""How long to wait for concurrent attempts after the first answer, which may come from a new speaker."""
RETRY_S = 1.0
"""The pause between attempts until one succeeds."""
REJOIN_S = 60.0
"""The pause between later attempts for Pods that are not members."""
LOST_FOR_S = 120.0
"""How long the majority retries a lost member quickly. A minority never slows down, so every partition ends when it heals."""
LOST_RETRY_S = 0.25
JOIN_TIMEOUT_S = 3.0
"""The timeout of an attempt."""
BATCH_JOIN_TIMEOUT_S = 1.0
"""The timeout when there are many Pods to contact."""
LOST_JOIN_TIMEOUT_S = 1.5
"""The timeout for a former member: during a partition none answers, and the kernel repeats a SYN after 1 s, then less often."""


class ReleaseCause(StrEnum):
    """Why a starting speaker may begin to announce: it has joined the others, is alone, or got no answer."""

    JOINED = "joined"
    ALONE = "alone"
    OTHERS_OFF = "othersOff"
    NOBODY_ANSWERED = "nobodyAnswered"


class Join(msgspec.Struct, frozen=True):
    """Try to join through these IPs concurrently, and call join_ended() for each within `limit_s`."""

    seeds: tuple[IPAddress, ...]
    limit_s: float = JOIN_TIMEOUT_S


class Released(msgspec.Struct, frozen=True):
    """Effect: the wait to join memberlist is over, and the speaker may announce IPs."""

    cause: ReleaseCause
    detail: str


Effect = Join | Released


class JoinPhase(Enum):
    """How far a starting speaker is. It only moves down this list."""

    HELD = auto()
    """It must not announce IPs yet."""
    RELEASED = auto()
    """It may announce, but the membership still grows."""
    SETTLED = auto()


class _Listing(Enum):
    """What the API server says about other speaker Pods. Each list leads to ALONE or OTHERS."""

    AWAITED = auto()
    ALONE = auto()
    """There is none. A held speaker is released after ALONE_S in this state."""
    OTHERS = auto()
    """There are some. If none answers, a held speaker is released after JOIN_WAIT_MAX_S in this state."""


class JoinState:
    """The state machine that joins the memberlist cluster. Each input returns the effects that are due; so does tick().

    Call tick() at wake_at().

    `rng` picks the Pods to contact: if all speakers of a large cluster contacted the same few, those would be overloaded.
    """

    def __init__(self, rng: Rng) -> None:
        self.phase = JoinPhase.HELD
        self._rng = rng
        self._others: Mapping[IPAddress, NodeName] = {}
        self._listing = _Listing.AWAITED
        self._listing_since = 0.0
        self._others_may_be_off = False
        self._members: frozenset[NodeName] = frozenset()
        self._in_flight: set[IPAddress] = set()
        self._contacted: set[IPAddress] = set()
        """The Pods contacted in this round."""
        self._answers = 0
        self._lost_at: dict[NodeName, float] = {}
        self._has_ever_lost_member = False
        self._forming = False
        self._search = True
        self._most_members = 1
        self._settles_at: float | None = None
        """When the membership counts as settled, unless it grows again; None if it has not grown lately."""
        self._answered_at: float | None = None
        self._next_round_at: float | None = None
        self._next_batch_at: float | None = None

    @property
    def join_wait(self) -> str:
        """Why this starting speaker must not announce IPs yet; empty once it may."""
        if self.phase is not JoinPhase.HELD:
            return ""
        if self._listing is _Listing.AWAITED:
            return "the API server has not listed the speaker Pods yet"
        if self._listing is _Listing.ALONE:
            return f"no other speaker Pod is known; waiting {ALONE_S:g} s in case one appears"
        if self._forming and len(self._members) > 1:
            return "the other speakers are still starting"
        return f"{len(self._others)} other speaker Pods are listed, but none has been joined yet"

    @property
    def in_progress(self) -> bool:
        """Whether a round of join attempts is in progress."""
        return bool(self._in_flight) or self._next_batch_at is not None

    def pods_listed(self, others: Mapping[IPAddress, NodeName], now: float, *, may_be_off: bool = False) -> list[Effect]:
        """Set the running speaker Pods other than our own, by address, each with its node.

        Their nodes `may_be_off` if this one has just booted, or if none of them is Ready.
        """
        previous = self._others
        self._others = others
        self._others_may_be_off = may_be_off
        listing = _Listing.OTHERS if others else _Listing.ALONE
        if listing is not self._listing:
            self._listing = listing
            self._listing_since = now
        if others.keys() - previous.keys():
            self._next_round_at = now  # A new Pod is contacted at once.
        return self.tick(now)

    def members_changed(
        self, names: frozenset[NodeName], now: float, *, forming: bool = False, search: bool = True
    ) -> list[Effect]:
        """Set the members, this one included. The cluster is `forming` while none of them announces.

        Without `search`, a speaker in a majority leaves missing Pods to the others, so that not all contact a dead node.
        """
        self._forming = forming
        self._search = search
        effects = self._catch_up(names)
        self._change_members(names, now)
        return effects + self.tick(now)

    def join_ended(self, seed: IPAddress, now: float, *, answered: bool) -> list[Effect]:
        """Record the end of an attempt to join through one Pod."""
        self._in_flight.discard(seed)
        if answered:
            self._answers += 1
            if self._answered_at is None:
                self._answered_at = now
        self._end_round(now)
        return self.tick(now)

    def tick(self, now: float) -> list[Effect]:
        """Return the join attempts that are due, and Released once the speaker may announce."""
        effects: list[Effect] = []
        if self._next_round_at is not None and now >= self._next_round_at:
            self._begin_round(now)
        if self._next_batch_at is not None and now >= self._next_batch_at:
            effects += self._next_batch(now)
        if self._settles_at is not None and now >= self._settles_at:
            self._settles_at = None
        if self.phase is JoinPhase.HELD and (release := self._release(now)) is not None:
            self.phase = JoinPhase.RELEASED
            effects.append(release)
        if self.phase is JoinPhase.RELEASED and self._settles_at is None:
            self.phase = JoinPhase.SETTLED
        return effects

    def wake_at(self) -> float | None:
        """Return when tick() is due next; None if only an event can change anything."""
        times = [at for at in (self._next_round_at, self._next_batch_at, self._settles_at) if at is not None]
        if self.phase is JoinPhase.HELD:
            times += self._release_times()
        return min(times, default=None)

    def _release_times(self) -> list[float]:
        """Return the deadlines at which this speaker may stop waiting for other members and begin to announce."""
        times = []
        if self._listing is _Listing.ALONE:
            times.append(self._listing_since + ALONE_S)
        if self._is_growing():
            return times
        if self._listing is _Listing.OTHERS:
            times.append(self._listing_since + self._wait_limit_s())
        if self._answered_at is not None and self._next_batch_at is None:
            times.append(self._answered_at + SETTLE_S)
        return times

    def _others_seem_off(self) -> bool:
        has_heard_anyone = self._answered_at is not None or len(self._members) > 1
        return self._others_may_be_off and not has_heard_anyone

    def _wait_limit_s(self) -> float:
        return OTHERS_OFF_WAIT_S if self._others_seem_off() else JOIN_WAIT_MAX_S

    def _begin_round(self, now: float) -> None:
        self._contacted = set()
        self._answers = 0
        if self._missing():
            self._next_round_at = None
            self._next_batch_at = now
        else:
            self._next_round_at = now + REJOIN_S
            self._next_batch_at = None

    def _next_batch(self, now: float) -> list[Effect]:
        """Return join attempts for a few speaker Pods that have not been tried in this round."""
        untried = [address for address in self._missing() if address not in self._contacted]
        free_sockets = max(0, IN_FLIGHT_MAX - len(self._in_flight))
        room = min(SEEDS, free_sockets)
        if len(untried) <= room:
            chosen = tuple(sorted(untried, key=int))
            self._next_batch_at = None
        else:
            chosen = tuple(self._rng.sample(untried, room))
            self._next_batch_at = now + BATCH_INTERVAL_S
        self._in_flight.update(chosen)
        self._contacted.update(chosen)
        self._end_round(now)
        if not chosen:
            return []
        is_one_of_many = self._next_batch_at is not None or len(self._contacted) > SEEDS
        if is_one_of_many:
            return [Join(chosen, BATCH_JOIN_TIMEOUT_S)]
        limit_s = LOST_JOIN_TIMEOUT_S if self._is_searching(now) else JOIN_TIMEOUT_S
        return [Join(chosen, limit_s)]

    def _end_round(self, now: float) -> None:
        """Stop contacting Pods once enough have answered or most are members; schedule the next round when all attempts end."""
        late = self._answered_at is not None and now >= self._answered_at + AFTER_ANSWER_S
        most_are_members = 2 * len(self._members) > len(self._others)
        if late or self._answers >= ANSWERS_NEEDED or most_are_members:
            self._next_batch_at = None
        if not self._in_flight and self._next_batch_at is None:
            self._next_round_at = now + self._pause_s(now)

    def _catch_up(self, names: frozenset[NodeName]) -> list[Effect]:
        """After a network partition, return a join through the first member that is back, to learn of all others.

        Some may have started meanwhile.
        A member can return by a mere ping, and the watch on the Pods may resume much later.
        """
        was_alone = self._has_ever_lost_member and len(self._members) == 1
        if not was_alone:
            return []
        returned = [address for address, node in self._others.items() if node in names]
        return [Join(tuple(returned[:1]))] if returned else []

    def _change_members(self, names: frozenset[NodeName], now: float) -> None:
        lost = self._members - names
        self._members = names
        self._has_ever_lost_member |= bool(lost)
        # Growth must not hold back announcements for ever.
        waited_too_long = self._listing is _Listing.OTHERS and now >= self._listing_since + 2 * JOIN_WAIT_MAX_S
        may_wait = self.phase is JoinPhase.RELEASED or (self.phase is JoinPhase.HELD and not waited_too_long)
        if len(names) > self._most_members and may_wait:
            self._most_members = len(names)
            self._settles_at = now + ALONE_S
        losses = self._lost_at | dict.fromkeys(lost, now)
        still_lost = {node: at for node, at in losses.items() if node not in names}
        self._lost_at = {node: at for node, at in still_lost.items() if now - at <= LOST_FOR_S}
        if lost and not self._in_flight and self._recently_lost(now):
            self._next_round_at = now + LOST_RETRY_S

    def _recently_lost(self, now: float) -> bool:
        """Return whether a speaker whose Pod still exists has recently dropped out of memberlist."""
        loss_times = (self._lost_at[node] for node in self._others.values() if node in self._lost_at)
        return any(now - lost_at <= LOST_FOR_S for lost_at in loss_times)

    def _is_majority(self) -> bool:
        speaker_count = 1 + len(self._others)
        return 2 * len(self._members) > speaker_count

    def _is_searching(self, now: float) -> bool:
        """Return whether this speaker has lost members, either recently or so many that it may be the one cut off."""
        may_be_cut_off = self._has_ever_lost_member and not self._is_majority()
        return self._recently_lost(now) or may_be_cut_off

    def _pause_s(self, now: float) -> float:
        if self._is_searching(now):
            return LOST_RETRY_S
        return RETRY_S if self._answered_at is None else REJOIN_S

    def _missing(self) -> list[IPAddress]:
        """Return the speaker Pods that are neither in memberlist nor being contacted."""
        left_to_others = self.phase is not JoinPhase.HELD and not self._search and self._is_majority()
        if left_to_others:
            return []
        outside = [address for address, node in self._others.items() if node not in self._members]
        return [address for address in outside if address not in self._in_flight]

    def _is_growing(self) -> bool:
        return self._forming and self._settles_at is not None

    def _release(self, now: float) -> Released | None:
        if self._listing is _Listing.AWAITED:
            return None
        if self._others and not self._in_flight and not self._missing():
            return Released(ReleaseCause.JOINED, "all listed speakers are members")
        if self._is_growing():
            all_joined = bool(self._others) and self._members.issuperset(self._others.values())
            return Released(ReleaseCause.JOINED, "all listed speakers are members") if all_joined else None
        overdue = self._listing is _Listing.OTHERS and now >= self._listing_since + self._wait_limit_s()
        waited_for_more_answers = self._answered_at is not None and now >= self._answered_at + SETTLE_S
        answered_and_done = self._answered_at is not None and not self._in_flight
        joined_by_others = len(self._members) > 1 and self._settles_at is None
        has_joined = waited_for_more_answers or answered_and_done or joined_by_others
        if has_joined and (self._next_batch_at is None or overdue):
            return Released(ReleaseCause.JOINED, f"{len(self._members)} members")
        if self._listing is _Listing.ALONE and now >= self._listing_since + ALONE_S:
            return Released(ReleaseCause.ALONE, f"no other speaker Pod was listed for {ALONE_S:g} s")
        if overdue and self._others_seem_off():
            return Released(ReleaseCause.OTHERS_OFF, f"{len(self._others)} speaker Pods are listed, but their nodes seem off")
        if overdue:
            return Released(
                ReleaseCause.NOBODY_ANSWERED,
                f"{len(self._others)} speaker Pods are listed, none answered in {JOIN_WAIT_MAX_S:g} s",
            )
        return None
