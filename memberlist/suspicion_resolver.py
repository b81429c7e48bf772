"""Declares a suspect dead when its suspicion times out.

Without kernel_check the timeout alone decides, as in SWIM. With it, a TCP connection to the suspect is tried first: the
"check". Each suspect is in one of these stages:

    stage       meaning                                            next step
    UNCHECKED   no check has started                               start one, so that it ends with the timeout
    CHECKING    the check has no result yet                        as for FAILED, once the result is overdue
    BUSY        it connected: the process is busy or stopped       at the timeout, extend that and return to UNCHECKED
    FAILED      it timed out or was refused                        at the timeout, declare the suspect dead
    DECIDED     checks are off, or the host has refused a          the same; after a refusal at once, unless safeguards.py
                connection and a second accuser agrees             waits for a restart

A check that got no answer during a sudden stall of this process (lag.py) is repeated. Whatever the stage, the suspect is
declared dead once both its timeout and SLOW_LIMIT_S (5 s) are over.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

import msgspec

from memberlist.config import CHECK_S, Config, second_hand_delay_s
from memberlist.effects import CheckLiveness, Effect, Liveness
from memberlist.lag import LagGuard
from memberlist.members import Members, Record
from memberlist.suspicion import SLOW_LIMIT_S, Suspicion

RECHECK_S: Final = 0.1  # with up to ten members; longer with more, since the suspect's kernel queues every connection
_OVERDUE_S: Final = 0.05  # a later result counts as a timeout


class _Stage(Enum):
    """See the table above."""

    UNCHECKED = auto()
    CHECKING = auto()
    BUSY = auto()
    FAILED = auto()
    DECIDED = auto()


class Check(msgspec.Struct):
    """One kernel check, and the suspicion that it belongs to."""

    number: int
    suspicion: Suspicion
    asked_at: float
    outcome: Liveness | None = None


class SuspicionResolver:
    """Declares suspects dead, after a kernel check if enabled."""

    def __init__(self, config: Config, members: Members, lag: LagGuard) -> None:
        self._config = config
        self._members = members
        self._lag = lag
        self._checks: dict[str, Check] = {}
        self._last_number = 0

    def retune(self, config: Config) -> None:
        """Apply a new configuration."""
        self._config = config

    def checked(self, number: int, outcome: Liveness, now: float) -> list[Effect]:
        """Handle the result of a check, unless its suspicion has ended."""
        for name, check in self._checks.items():
            if check.number == number:
                check.outcome = outcome
                check.suspicion.process_gone = outcome is Liveness.REFUSED
                record = self._members.get(name)
                return [] if record is None else self._resolve(record, now)
        return []

    def expect_no_restart(self, name: str, now: float) -> list[Effect]:
        """Declare a suspect dead at once."""
        record = self._members.get(name)
        if record is None or record.suspicion is None:
            return []
        return self._declare(record, now)

    def tick(self, now: float) -> list[Effect]:
        """Handle every suspicion that has timed out."""
        suspects = self._members.suspects()
        if not suspects and not self._checks:
            return []
        current = {record.name: record.suspicion for record in suspects}
        self._checks = {name: check for name, check in self._checks.items() if current.get(name) is check.suspicion}
        effects: list[Effect] = []
        for record in suspects:
            effects += self._resolve(record, now)
        return effects

    def wake_at(self) -> float | None:
        """Return when tick is next due."""
        suspects = self._members.suspects()
        return min(map(self._next_at, suspects)) if suspects else None

    def _due_at(self, suspicion: Suspicion) -> float:
        """Return when a suspicion times out; slightly later if this member only learned of it from others."""
        if not suspicion.first_hand:
            due = suspicion.deadline + second_hand_delay_s(self._config)
        elif _is_known_gone(suspicion) and not self._config.safeguards:
            due = suspicion.since  # At once.
        else:
            due = suspicion.deadline
        return max(due, self._lag.judging_from)

    def _stage(self, name: str, suspicion: Suspicion) -> _Stage:
        if not self._config.extensions.kernel_check or _is_known_gone(suspicion):
            return _Stage.DECIDED
        check = self._checks.get(name)
        if check is None or check.suspicion is not suspicion:
            return _Stage.UNCHECKED
        if check.outcome is None:
            return _Stage.CHECKING
        return _Stage.BUSY if check.outcome is Liveness.ANSWERED else _Stage.FAILED

    def _next_at(self, record: Record) -> float:
        """Return when a suspect's next step is due."""
        suspicion = record.suspicion
        assert suspicion is not None
        due = self._due_at(suspicion)
        match self._stage(record.name, suspicion):
            case _Stage.UNCHECKED:
                return due - CHECK_S - self._lag.usual_s
            case _Stage.CHECKING:
                overdue_at = self._checks[record.name].asked_at + CHECK_S + _OVERDUE_S
                return max(due, overdue_at)
            case _:
                return due

    def _resolve(self, record: Record, now: float) -> list[Effect]:
        """Take a suspect's next step if it is due."""
        suspicion = record.suspicion
        if suspicion is None or now < self._next_at(record):
            return []
        limit_at = max(self._due_at(suspicion), suspicion.since + SLOW_LIMIT_S)
        if now >= limit_at:
            return self._declare(record, now)
        match self._stage(record.name, suspicion):
            case _Stage.UNCHECKED:
                return self._ask(record, suspicion, now)
            case _Stage.BUSY:
                self._extend(record, suspicion, now)
                return []
            case _Stage.CHECKING | _Stage.FAILED if self._may_have_missed_answer(self._checks[record.name]):
                return self._ask(record, suspicion, now)
            case _:
                return self._declare(record, now)

    def _may_have_missed_answer(self, check: Check) -> bool:
        return check.outcome is not Liveness.REFUSED and self._lag.stalled(check.asked_at, CHECK_S / 4)

    def _extend(self, record: Record, suspicion: Suspicion, now: float) -> None:
        suspicion.hold(now + RECHECK_S * max(1.0, len(self._members) / 10))
        if suspicion.deadline - now > CHECK_S:  # Otherwise there is no time for another check before SLOW_LIMIT_S.
            del self._checks[record.name]

    def _ask(self, record: Record, suspicion: Suspicion, now: float) -> list[Effect]:
        self._last_number += 1
        self._checks[record.name] = Check(self._last_number, suspicion, now)
        return [CheckLiveness(self._last_number, record.endpoint, CHECK_S)]

    def _declare(self, record: Record, now: float) -> list[Effect]:
        self._checks.pop(record.name, None)
        return self._members.declare(record, now)


def _is_known_gone(suspicion: Suspicion) -> bool:
    """Return whether the suspect's host has refused a connection, and enough accusers agree."""
    return suspicion.process_gone and suspicion.agreed
