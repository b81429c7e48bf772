"""Safeguards against false positives, for applications to which a wrongly declared death costs more than a late one.

    when                                                  then
    a member is suspected                                 the checkers test its host and tell it, ten times a second
    the suspect's kernel accepts or refuses a connection  the process is slow or restarting: wait, for up to RESTART_LIMIT_S
    the suspect sends a packet                            the link is slow: the suspicion lasts at least PATIENCE_S
    this member hears nobody                              its new metadata waits: the incarnation would refute a true suspicion
    this member hears others again after a silence        it was cut off itself: each suspect gets as long again, once
    another member declares a death                       it counts as an accusation, unless this member's own suspicion agrees
    a member is declared dead                             the leaders tell it until it is reaped, so that it can refute at once
    a dead member is back within FALSE_WITHIN_S           back off: no profile faster than `patient` for BACK_OFF_S
    a round trip takes longer than a suspicion            likewise, and ask the others for patience: only the checkers notice

The *leaders* are the first two unsuspected members by name. The *checkers* are the leaders and the first accuser. To *tell* a
member is to send it the accusation, so that it can refute. All other members await the checkers' verdict, and stop probing once
there are enough accusers, so a silent host gets the same traffic in a cluster of any size.

Config.safeguards enables them. They send only messages that hashicorp/memberlist understands.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import islice
from typing import Final

from memberlist.config import Config, suspicion_min_s
from memberlist.effects import Cause, CheckLiveness, Effect, Joined, Left, Liveness, Notify
from memberlist.lag import LagGuard
from memberlist.members import Members, Record
from memberlist.messages import Dead, State, Suspect
from memberlist.suspicion import Suspicion

CHECKERS: Final = 3
_LEADERS: Final = CHECKERS - 1
PATIENCE_S: Final = 2.72
"""How long a host that has shown a sign of life may be silent; as long as in the `patient` profile."""
RESTART_LIMIT_S: Final = 10.0
FALSE_WITHIN_S: Final = 5.0
BACK_OFF_S: Final = 60.0
_RETURN_LIMIT_S: Final = 10.0  # After a switch reboot, other members' ports may come up this much later.
_REPEAT_S: Final = 0.1
_ANSWERED_REPEATS: Final = 5  # A host that answers is checked only every fifth time.
_FIRST_AFTER_S: Final = 0.05  # Most suspicions are refuted sooner.
_CHECK_TIMEOUT_S: Final = 0.9  # Before TCP repeats its SYN, after 1 s: a late answer would look like a slow link.


class Safeguards:
    """Core calls this for every packet, timer and member event. `heard_at` is when the last packet arrived."""

    def __init__(self, config: Config, members: Members, lag: LagGuard | None = None) -> None:
        self._base_config = config  # As the application passed it.
        self._config = config  # With the active profile's timings.
        self._members = members
        self._lag = lag or LagGuard()
        self.heard_at = -math.inf
        self.backing_off_until: float | None = None
        self.found_slow_link = False
        self._verdicts_from = -math.inf  # After we were cut off, the suspects have until then to refute.
        self._died_at: dict[str, float] = {}
        self._checked: set[str] = set()  # the suspects that this member checks and tells
        self._leads = False
        self._repeat_at: float | None = None
        self._checks: dict[int, tuple[Suspicion, float]] = {}  # Each running check's suspicion and start, by its number.
        self._last_check = 0  # Negative, because suspicion_resolver.py uses the positive numbers.

    def retune(self, config: Config) -> None:
        """Apply a new configuration."""
        self._config = config

    @property
    def _timeout_s(self) -> float:
        return suspicion_min_s(self._config, len(self._members))

    def _waited_s(self, since: float, now: float) -> float:
        """Return the time waited, less what lack of CPU may explain: one stall here, and one at the other end."""
        return now - since - 2 * self._lag.usual_s

    def heard(self, sender: Record, now: float) -> bool:
        """Record a packet; return whether this member has been cut off until now."""
        if sender.suspicion is not None:
            sender.suspicion.hold(sender.suspicion.since + PATIENCE_S)
        return self._end_silence(now)

    def _end_silence(self, now: float) -> bool:
        """Record that a member was heard. If the silence before suggests that we were cut off, delay verdicts; return True."""
        last_heard_at = self.heard_at
        self.heard_at = now
        suspicions = [record.suspicion for record in self._members.suspects() if record.suspicion is not None]
        if not suspicions:
            return False
        timeout_s = self._timeout_s
        # Silence is unusual only since a ping has gone unanswered.
        first_suspicion_at = min(suspicion.since for suspicion in suspicions)
        silent_s = self._waited_s(max(last_heard_at, first_suspicion_at), now)
        if silent_s < timeout_s / 2:
            return False
        others_return_s = min(silent_s, _RETURN_LIMIT_S)
        self._verdicts_from = now + max(timeout_s, others_return_s)
        self._delay_verdicts()
        if silent_s >= timeout_s:  # The others have declared this member dead, and will back off when they see it.
            self.backing_off_until = now + BACK_OFF_S
        return True

    def _delay_verdicts(self) -> None:
        for record in self._members.suspects():
            suspicion = record.suspicion
            assert suspicion is not None
            # A neighbor that is short of CPU is silent again and again, which must not keep a dead member alive.
            if suspicion.since < self._verdicts_from and not suspicion.reprieved:
                suspicion.reprieved = True
                suspicion.hold(self._verdicts_from, limit_s=math.inf)

    def hears_nobody(self, now: float) -> bool:
        """Return whether no packet has arrived for a whole suspicion timeout."""
        return self._waited_s(self.heard_at, now) >= self._timeout_s

    def is_cut_off(self, now: float) -> bool:
        """Return whether a member is suspected or newly dead, and no packet has arrived for a whole suspicion timeout."""
        return bool(self._died_at or self._members.suspects()) and self.hears_nobody(now)

    def doubts(self, verdict: Dead, now: float) -> bool:
        """Return whether to distrust a dead message until this member has checked: its accuser may have been cut off."""
        record = self._members.get(verdict.node)
        if record is None or record is self._members.own or verdict.accuser == verdict.node:
            return False
        suspicion = record.suspicion
        if suspicion is None:
            return True
        is_held = now < suspicion.held_until
        is_too_recent = now < suspicion.since + self._base_config.probe_interval_s
        if is_held or is_too_recent:
            return True
        accuser = self._members.get(verdict.accuser)
        accuser_was_present = accuser is not None and accuser.state is State.ALIVE and accuser.since <= suspicion.since
        return not (accuser_was_present or record.name in self._checked)

    def dispute(self, name: str, now: float) -> None:
        """Check a suspect from here, because a verdict on it was doubted."""
        record = self._members.get(name)
        if record is not None and record.suspicion is not None:
            record.suspicion.disputed = True
            self._assign_checks(now)

    def _is_checker(self, suspicion: Suspicion) -> bool:
        """Return whether this member checks a suspect's host.

        All members do in a small cluster, and beside other implementations, because those check no host.
        """
        is_first_accuser = suspicion.accuser == self._config.name
        few_members = self._members.living() <= CHECKERS + 1
        all_must_check = few_members or bool(self._members.foreign())
        return self._leads or is_first_accuser or suspicion.disputed or all_must_check

    def _assign_checks(self, now: float) -> None:
        for record in self._members.suspects():
            suspicion = record.suspicion
            assert suspicion is not None
            if not self._is_checker(suspicion):
                self._checked.discard(record.name)
                suspicion.delegated_until = suspicion.since + RESTART_LIMIT_S + _CHECK_TIMEOUT_S
                continue
            self._checked.add(record.name)
            was_delegated = now < suspicion.delegated_until
            has_timed_out = now > suspicion.since + self._timeout_s
            if was_delegated and has_timed_out:  # Delay the verdict until our own check has had its chance.
                suspicion.hold(now + 3 * _REPEAT_S, limit_s=math.inf)
            suspicion.delegated_until = -math.inf

    def checked(self, number: int, outcome: Liveness, now: float) -> None:
        """Handle the result of a host check."""
        suspicion, asked_at = self._checks.pop(number, (None, now))
        if suspicion is not None and outcome is not Liveness.SILENT:
            suspicion.answered_at = now
            suspicion.hold(now + PATIENCE_S, limit_s=RESTART_LIMIT_S)
            if self._waited_s(asked_at, now) >= self._timeout_s:
                self.backing_off_until = now + BACK_OFF_S
                self.found_slow_link = True

    def follow(self, effects: Iterable[Effect], now: float) -> None:
        """Record the deaths and returns among the effects of a membership change."""
        for effect in effects:
            match effect:
                case Notify(event=Left(member=member, cause=Cause.FAILED)):
                    self._died_at[member.name] = now
                case Notify(event=Joined(member=member)):
                    self._end_silence(now)  # It may have come by TCP.
                    died_at = self._died_at.pop(member.name, -math.inf)
                    if now - died_at <= FALSE_WITHIN_S:
                        self.backing_off_until = now + BACK_OFF_S
        self._delay_verdicts()
        has_accused = bool(self._died_at or self._members.suspects())
        if has_accused:
            self._leads = self._is_leader()
        self._assign_checks(now)
        if has_accused and self._repeat_at is None:
            self._repeat_at = now + _FIRST_AFTER_S

    def _is_leader(self) -> bool:
        """Return whether this member is among the first unsuspected ones by name."""
        unsuspected = (record.name for record in self._members if record.state is State.ALIVE)
        before_us = (name for name in unsuspected if name < self._config.name)
        leaders_before_us = list(islice(before_us, _LEADERS))  # No need to scan the rest of the table.
        return len(leaders_before_us) < _LEADERS

    def _recently_dead(self) -> list[Record]:
        """Return the members that were declared dead, and have neither returned nor been reaped."""
        records = (self._members.get(name) for name in self._died_at)
        known = (record for record in records if record is not None)
        return [record for record in known if record.state is State.DEAD]

    def tick(self, now: float) -> list[Effect]:
        """Check the suspects' hosts, and give suspect and dead members another chance to refute."""
        if self.backing_off_until is not None and now >= self.backing_off_until:
            self.backing_off_until = None
            self.found_slow_link = False
        if self._repeat_at is None or now < self._repeat_at:
            return []
        self._died_at = {name: at for name, at in self._died_at.items() if now - at < self._config.gossip_to_the_dead_s}
        suspects = self._members.suspects()
        dead = self._recently_dead()
        self._checked &= {record.name for record in suspects}
        accused = [record for record in suspects if record.name in self._checked]
        if self._leads:
            accused += dead
        needs_repeating = bool(suspects or dead)
        self._repeat_at = now + _REPEAT_S if needs_repeating else None
        checks: list[Effect] = []
        for record in accused:
            if record.suspicion is not None:
                if now < record.suspicion.answered_at + (_ANSWERED_REPEATS - 1) * _REPEAT_S:
                    continue
                self._last_check -= 1
                self._checks[self._last_check] = record.suspicion, now
                checks.append(CheckLiveness(self._last_check, record.endpoint, _CHECK_TIMEOUT_S))
            self._members.tell_now(Suspect(record.incarnation, record.name, self._config.name), record.endpoint)
        if suspects and self._lag.usual_s:
            self._show_presence()
        return checks

    def _show_presence(self) -> None:
        """Send each member of a small cluster a packet. It may hear only us, and would take our stalls for its own outage."""
        if self._members.living() > CHECKERS + 1:
            return
        for record in self._members:
            if record.state is State.ALIVE and record is not self._members.own:
                self._members.tell_now(self._members.own_alive(), record.endpoint)

    def wake_at(self) -> float | None:
        """Return when tick is next due."""
        deadlines = (self._repeat_at, self.backing_off_until)
        return min((deadline for deadline in deadlines if deadline is not None), default=None)
