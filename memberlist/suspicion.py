"""The suspicion timer, after which a suspect that has not refuted is declared dead.

An accuser is a member whose probe of the suspect failed. A single accuser may be slow itself, so
the timeout starts at its maximum. Each further accuser is a confirmation, and shortens it
(Lifeguard §IV-B). With limits of 4 s and 24 s, and two confirmations needed, the timeout is
24 s with one accuser, 11.4 s with two, and 4 s with three.

Four additions to Lifeguard change when the suspect is declared dead:

* The refutation window (`refutation_s` in extensions.py). Lifeguard counts from the first accusation,
  so a late confirmation can end the timer at once. With a window of 0.15 s, the suspect has 0.15 s
  to refute after the last needed confirmation, however early or late that comes.
* Signs of life from the suspect "hold" the suspicion: they delay its deadline.
* A few members check the suspect's host by opening a TCP connection. The others "delegate" the
  decision to them for a while, which also delays their deadline.
* If the host refuses that connection, the suspect's process is gone. A "quorum" of accusers then
  suffices to skip the timer. This class only counts them; suspicion_resolver.py applies the rule.
"""

from __future__ import annotations

import math
from typing import Final


def timeout_s(confirmations: int, needed: int, minimum_s: float, maximum_s: float) -> float:
    """Return the whole length of a suspicion after so many confirmations.

    It falls logarithmically from the maximum, and reaches the minimum at `needed` confirmations.
    """
    if needed < 1:
        return minimum_s
    progress = math.log(confirmations + 1) / math.log(needed + 1)
    exact_s = maximum_s - progress * (maximum_s - minimum_s)
    # Round down to milliseconds, as hashicorp/memberlist does. The tiny addend keeps a float that
    # falls just short of a whole millisecond from losing it.
    whole_ms = math.floor(1000 * exact_s + 1e-4)
    return max(minimum_s, whole_ms / 1000)


SLOW_LIMIT_S: Final = 5.0
"""The longest that signs of life can delay the death of a suspect that never refutes."""


class Suspicion:
    """A suspect's accusers and deadline.

    Args:
        accuser: the first accuser.
        needed: how many confirmations reduce the timeout from `maximum_s` to `minimum_s`.
        window_s: the length of the refutation window; 0 for none.
        quorum: how many accusers, including the first, make a quorum.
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
        self.since = now
        self._needed = needed
        self._quorum = quorum
        self._minimum_s = minimum_s
        self._maximum_s = maximum_s
        self._refutation_window_s = window_s
        # Accusers are counted twice: for `needed`, and for `quorum`. Each set stops growing once it
        # has enough, so that forged names cannot fill the memory.
        self._timer_accusers = {accuser}
        self._quorum_accusers = {accuser}

        # The deadline is the latest of these three times.
        self._expires_at = now + self._timeout_s()
        self.held_until = now
        """Until when signs of life delay the deadline."""
        self.delegated_until = -math.inf
        """Until when we leave the decision to members that check the suspect's host (safeguards.py)."""

        # Evidence that other modules record here.
        self.first_hand = False
        """Whether our own probe of the suspect failed."""
        self.process_gone = False
        """Whether the suspect's host refused a TCP connection."""
        self.disputed = False
        """Whether another member has declared the suspect dead, and we doubt it. We then check the host ourselves."""
        self.reprieved = False
        """Whether the deadline has been delayed because we were cut off ourselves. That happens only once."""
        self.answered_at = -math.inf
        """When the suspect's host last answered our TCP check."""

    @property
    def confirmations(self) -> int:
        """The number of accusers after the first, up to `needed`."""
        return len(self._timer_accusers) - 1

    @property
    def wants_confirmation(self) -> bool:
        """Whether more accusers would shorten the wait."""
        return self.confirmations < self._needed

    @property
    def deadline(self) -> float:
        """When the suspect may be declared dead."""
        return max(self._expires_at, self.held_until, self.delegated_until)

    @property
    def agreed(self) -> bool:
        """Whether the accusers have reached the quorum."""
        return len(self._quorum_accusers) >= self._quorum

    def confirm(self, accuser: str, now: float) -> bool:
        """Count an accuser once; return whether it was new and needed, and so should be gossiped."""
        if not self.agreed:
            self._quorum_accusers.add(accuser)
        if not self.wants_confirmation or accuser in self._timer_accusers:
            return False
        self._timer_accusers.add(accuser)
        fully_confirmed = self.confirmations == self._needed
        if fully_confirmed and self._refutation_window_s:
            self._expires_at = now + self._refutation_window_s
        else:
            self._expires_at = self.since + self._timeout_s()
        return True

    def _timeout_s(self) -> float:
        return timeout_s(self.confirmations, self._needed, self._minimum_s, self._maximum_s)

    def heard(self, now: float, hold_s: float) -> None:
        """Record a packet from the suspect, and delay the deadline so that it can be probed once more."""
        self.process_gone = False
        self.hold(now + hold_s)

    def hold(self, until: float, limit_s: float = SLOW_LIMIT_S) -> None:
        """Delay the deadline, to at most `limit_s` after the suspicion began."""
        capped_until = min(until, self.since + limit_s)
        self.held_until = max(self.held_until, capped_until)
