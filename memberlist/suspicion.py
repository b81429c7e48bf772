"""The suspicion timer, after which a suspect that has not refuted is declared dead (Lifeguard §IV-B).

A single accuser may be slow itself, so the timeout starts at its maximum. Each independent confirmation shortens it.
"""

from __future__ import annotations

import math
from typing import Final


def timeout_s(confirmations: int, needed: int, minimum_s: float, maximum_s: float) -> float:
    """Return the whole length of a suspicion after so many confirmations, never below the minimum.

    maximum - ln(c + 1) / ln(k + 1) x (maximum - minimum), cut to milliseconds as hashicorp/memberlist does; the minimum when no
    confirmations are needed.
    """
    if needed < 1:
        return minimum_s
    share = math.log(confirmations + 1) / math.log(needed + 1)
    # Binary fractions may fall just short of a whole millisecond; the added tenth of a microsecond keeps it whole.
    shortened = math.floor(1000 * (maximum_s - share * (maximum_s - minimum_s)) + 1e-4) / 1000
    return max(minimum_s, shortened)


SLOW_LIMIT_S: Final = 5.0
"""The longest that signs of life can delay the death of a suspect that never refutes."""


class Suspicion:
    """A suspect's accusers and deadline.

    `needed` confirmations reduce the timeout to its minimum. With `window_s`, the suspect instead has that long from the last
    needed confirmation. `quorum` accusers suffice to declare it dead immediately if its host refuses connections.
    """

    def __init__(
        self,
        accuser: str,
        *,
        needed: int,
        minimum_s: float,
        maximum_s: float,
        now: float,
        window_s: float = 0.0,
        quorum: int = 2,
    ) -> None:
        self.accuser = accuser
        self._confirming: set[str] = {accuser}
        self._accusers = {accuser}  # capped at the quorum, since names can be forged
        self._needed = needed
        self._quorum = quorum
        self._bounds = (minimum_s, maximum_s)
        self._window_s = window_s
        self.held_until = now
        """Until when signs of life delay the deadline."""
        self.since = now
        self.first_hand = False
        """Whether this member's own probe of the suspect failed."""
        self.process_gone = False
        """Whether the suspect's host refused a connection."""
        self.delegated_until = -math.inf
        """Until when this member leaves the verdict to those that check the suspect's host (safeguards.py)."""
        self.disputed = False
        """Whether this member has doubted another's verdict, and so must reach its own."""
        self.answered_at = -math.inf
        """When the suspect's host last answered this member's check."""
        self._runs_out = now + timeout_s(0, needed, minimum_s, maximum_s)

    @property
    def confirmations(self) -> int:
        """How many accusers after the first counted."""
        return len(self._confirming) - 1

    @property
    def wants_confirmation(self) -> bool:
        """Whether more accusers would shorten the wait."""
        return self.confirmations < self._needed

    @property
    def deadline(self) -> float:
        """When the suspect may be declared dead."""
        return max(self._runs_out, self.held_until, self.delegated_until)

    @property
    def agreed(self) -> bool:
        """Whether enough members accuse to believe that the process is gone."""
        return len(self._accusers) >= self._quorum

    def confirm(self, accuser: str, now: float) -> bool:
        """Count an accuser once; return whether it was new and needed, and so should be gossiped."""
        if not self.agreed:
            self._accusers.add(accuser)
        if self.confirmations >= self._needed or accuser in self._confirming:
            return False
        self._confirming.add(accuser)
        if self._window_s and self.confirmations == self._needed:
            self._runs_out = now + self._window_s
        else:
            self._runs_out = self.since + timeout_s(self.confirmations, self._needed, *self._bounds)
        return True

    def heard(self, now: float, hold_s: float) -> None:
        """Record a packet from the suspect, and delay the deadline so that it can be probed once more."""
        self.process_gone = False
        self.hold(now + hold_s)

    def hold(self, until: float, limit_s: float = SLOW_LIMIT_S) -> None:
        """Delay the deadline, to at most `limit_s` after the suspicion began."""
        self.held_until = max(self.held_until, min(until, self.since + limit_s))
