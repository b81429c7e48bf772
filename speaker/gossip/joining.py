"""The state machine that joins the other speakers at startup and holds back announcements until then.

A speaker that has just started sees only itself and would win every election. So it announces nothing until it has joined the
memberlist cluster or can assume that it is alone. It contacts a few random speaker Pods at a time until enough have answered;
each answer lists all members. joiner.py feeds it the speaker Pods, the members and the result of each attempt, and carries out
its effects.

When all speakers start together, the first to join would take IPs that belong to the others. So while no member announces yet, a
speaker also waits for as long as the membership grows.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import assert_never

import msgspec

from config.model import IPAddress, NodeName
from memberlist.rng import Rng

SEEDS = 8
"""How many Pods to contact at a time, and again every BATCH_INTERVAL_S."""
BATCH_INTERVAL_S = 0.05
IN_FLIGHT_MAX = 128
"""The most concurrent attempts. Each needs a socket."""
ANSWERS_NEEDED = 3
"""A single answer might come from a speaker that has just started too."""
AFTER_ANSWER_S = 1.0
"""How long to keep contacting further Pods after the first answer."""
ALONE_S = 3.0
"""How long no other speaker Pod must be listed before this speaker assumes that it is alone, and no member must have joined
before the membership counts as settled."""
JOIN_WAIT_MAX_S = 15.0
"""The longest that unresponsive Pods can hold back announcements."""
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


class PodsListed(msgspec.Struct, frozen=True):
    """The running speaker Pods other than our own, by address, each with its node."""

    others: Mapping[IPAddress, NodeName]


class MembersChanged(msgspec.Struct, frozen=True):
    """The names of all members, our own included. The cluster is `forming` while none of them announces.

    In a majority, only the speakers that `search` contact Pods that are no members, so that a dead node is not called by all.
    """

    names: frozenset[NodeName]
    forming: bool = False
    search: bool = True


class JoinEnded(msgspec.Struct, frozen=True):
    """An attempt to join through one Pod has ended."""

    seed: IPAddress
    answered: bool


Event = PodsListed | MembersChanged | JoinEnded


class ReleaseCause(StrEnum):
    """Why the speaker may announce now."""

    JOINED = "joined"
    ALONE = "alone"
    NOBODY_ANSWERED = "nobodyAnswered"


class Join(msgspec.Struct, frozen=True):
    """Try to join through these IPs concurrently; each attempt ends with a JoinEnded within `limit_s`."""

    seeds: tuple[IPAddress, ...]
    limit_s: float = JOIN_TIMEOUT_S


class Released(msgspec.Struct, frozen=True):
    """From now on the speaker may announce."""

    cause: ReleaseCause
    detail: str


Effect = Join | Released


class JoinState:
    """A state machine: call handle() for each event and tick() at wake_at().

    `rng` picks the Pods to contact: if all speakers of a large cluster contacted the same few, those would be overloaded.
    """

    def __init__(self, rng: Rng) -> None:
        self._rng = rng
        self._others: Mapping[IPAddress, NodeName] | None = None
        self._members: frozenset[NodeName] = frozenset()
        self._in_flight: set[IPAddress] = set()
        self._contacted: set[IPAddress] = set()
        """The Pods contacted in this round."""
        self._answers = 0
        self._lost_at: dict[NodeName, float] = {}
        self._has_lost = False
        self._released = False
        self._forming, self._search = False, True
        self._largest, self._settles_at = 1, 0.0
        self.settled = False
        """Whether this speaker is released and the membership has once stopped growing."""
        self._alone_since: float | None = None
        self._listed_since: float | None = None
        self._answered_at: float | None = None
        self._next_round_at: float | None = None
        self._next_batch_at: float | None = None

    @property
    def join_wait(self) -> str:
        """Why nothing may be announced yet; empty once released."""
        if self._released:
            return ""
        if self._others is None:
            return "the API server has not listed the speaker Pods yet"
        if not self._others:
            return f"no other speaker Pod is known; waiting {ALONE_S:g} s in case one appears"
        if self._forming and len(self._members) > 1:
            return "the other speakers are still starting"
        return f"{len(self._others)} other speaker Pods are listed, but none has been joined yet"

    @property
    def in_progress(self) -> bool:
        """Whether a round of join attempts is in progress."""
        return bool(self._in_flight) or self._next_batch_at is not None

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event; return its effects."""
        match event:
            case PodsListed():
                self._listed(event.others, now)
            case MembersChanged():
                self._forming, self._search = event.forming, event.search
                self._change_members(event.names, now)
            case JoinEnded():
                self._in_flight.discard(event.seed)
                if event.answered:
                    self._answers += 1
                    self._answered_at = now if self._answered_at is None else self._answered_at
                self._end_round(now)
            case _:
                assert_never(event)
        return self.tick(now)

    def tick(self, now: float) -> list[Effect]:
        """Do everything that is due at `now`."""
        effects: list[Effect] = []
        if self._next_round_at is not None and now >= self._next_round_at:
            missing = bool(self._missing())
            self._next_round_at = None if missing else now + REJOIN_S
            self._contacted, self._answers, self._next_batch_at = set(), 0, now if missing else None
        if self._next_batch_at is not None and now >= self._next_batch_at:
            effects += self._next_batch(now)
        if now >= self._settles_at:
            self._settles_at = 0.0
        if not self._released and (released := self._release(now)) is not None:
            self._released = True
            effects.append(released)
        self.settled |= self._released and not self._settles_at
        return effects

    def wake_at(self) -> float | None:
        """Return when tick() is due next; None if only an event can change anything."""
        times = [at for at in (self._next_round_at, self._next_batch_at) if at is not None]
        if self._settles_at:
            times.append(self._settles_at)
        if not self._released:
            times += [
                since + wait
                for since, wait in (
                    (self._alone_since, ALONE_S),
                    (self._listed_since, JOIN_WAIT_MAX_S),
                    (self._answered_at if self._next_batch_at is None else None, SETTLE_S),
                )
                if since is not None and (wait == ALONE_S or not self._is_growing())
            ]
        return min(times, default=None)

    def _next_batch(self, now: float) -> list[Effect]:
        """Contact a few Pods that were not contacted in this round."""
        left = [address for address in self._missing() if address not in self._contacted]
        room = max(0, min(SEEDS, IN_FLIGHT_MAX - len(self._in_flight)))
        chosen = tuple(sorted(left, key=int) if len(left) <= room else self._rng.sample(left, room))
        self._next_batch_at = now + BATCH_INTERVAL_S if len(left) > len(chosen) else None
        self._in_flight.update(chosen)
        self._contacted.update(chosen)
        self._end_round(now)
        if not chosen:
            return []
        if self._next_batch_at is not None or len(self._contacted) > SEEDS:
            return [Join(chosen, BATCH_JOIN_TIMEOUT_S)]
        return [Join(chosen, LOST_JOIN_TIMEOUT_S if self._is_searching(now) else JOIN_TIMEOUT_S)]

    def _end_round(self, now: float) -> None:
        """Stop contacting Pods once enough have answered or most are members; schedule the next round when all attempts end."""
        late = self._answered_at is not None and now >= self._answered_at + AFTER_ANSWER_S
        if late or self._answers >= ANSWERS_NEEDED or 2 * len(self._members) > len(self._others or {}):
            self._next_batch_at = None
        if not self._in_flight and self._next_batch_at is None:
            self._next_round_at = now + self._pause_s(now)

    def _listed(self, others: Mapping[IPAddress, NodeName], now: float) -> None:
        before, self._others = self._others, others
        if not others:
            self._listed_since = None
            self._alone_since = self._alone_since if before is not None and self._alone_since is not None else now
        else:
            self._alone_since = None
            self._listed_since = self._listed_since if self._listed_since is not None else now
        if others.keys() - (before or {}).keys():
            self._next_round_at = now  # A new Pod is contacted at once.

    def _change_members(self, names: frozenset[NodeName], now: float) -> None:
        lost = self._members - names
        self._members = names
        self._has_lost |= bool(lost)
        in_time = self._released or self._listed_since is None or now < self._listed_since + 2 * JOIN_WAIT_MAX_S
        if len(names) > self._largest and in_time and not self.settled:
            self._largest, self._settles_at = len(names), now + ALONE_S
        known = self._lost_at | dict.fromkeys(lost, now)
        self._lost_at = {node: at for node, at in known.items() if node not in names and now - at <= LOST_FOR_S}
        if lost and not self._in_flight and self._recently_lost(now):
            self._next_round_at = now + LOST_RETRY_S

    def _recently_lost(self, now: float) -> bool:
        """Return whether a listed Pod was recently a member."""
        nodes = (self._others or {}).values()
        return any(now - self._lost_at.get(node, float("-inf")) <= LOST_FOR_S for node in nodes)

    def _is_searching(self, now: float) -> bool:
        """Return whether this speaker has lost members, either recently or so many that it may be the one cut off."""
        minority = 2 * len(self._members) <= len(self._others or {}) + 1
        return self._recently_lost(now) or (minority and self._has_lost)

    def _pause_s(self, now: float) -> float:
        if self._is_searching(now):
            return LOST_RETRY_S
        return RETRY_S if self._answered_at is None else REJOIN_S

    def _missing(self) -> list[IPAddress]:
        """Return the listed Pods that are neither members nor being contacted."""
        others = self._others or {}
        if self._released and not self._search and 2 * len(self._members) > len(others) + 1:
            return []
        return [address for address, node in others.items() if node not in self._members and address not in self._in_flight]

    def _is_growing(self) -> bool:
        return self._forming and bool(self._settles_at)

    def _release(self, now: float) -> Released | None:
        if self._others is None:
            return None
        if self._others and not self._in_flight and not self._missing():
            return Released(ReleaseCause.JOINED, "all listed speakers are members")
        if self._is_growing():
            everybody = self._members.issuperset(self._others.values())
            return Released(ReleaseCause.JOINED, "all listed speakers are members") if everybody and self._others else None
        overdue = self._listed_since is not None and now >= self._listed_since + JOIN_WAIT_MAX_S
        settled = self._answered_at is not None and (not self._in_flight or now >= self._answered_at + SETTLE_S)
        settled |= len(self._members) > 1 and not self._settles_at  # The others have joined this speaker.
        if settled and (self._next_batch_at is None or overdue):
            return Released(ReleaseCause.JOINED, f"{len(self._members)} members")
        if self._alone_since is not None and now >= self._alone_since + ALONE_S:
            return Released(ReleaseCause.ALONE, f"no other speaker Pod was listed for {ALONE_S:g} s")
        if overdue:
            return Released(
                ReleaseCause.NOBODY_ANSWERED,
                f"{len(self._others)} speaker Pods are listed, none answered in {JOIN_WAIT_MAX_S:g} s",
            )
        return None
