"""The preempt delay: how long a node waits before it takes IPs back, as a VRRP router does. A pure state machine.

After a boot, Pods may be ready before they work. A node that keeps dropping out would break connections at each return.

    state            meaning                                  next state
    (none)           the node has been serving                WAIVED at a dropout; DROPPED_OUT at a repeated one
    BOOTING          it has yet to join, or to get its rules  AFTER_BOOT, or WAIVED
    DROPPED_OUT      it is away again, or only just back      AFTER_DROPOUTS, or WAIVED
    AFTER_BOOT       it waits                                 none, after the delay
    AFTER_DROPOUTS   it waits                                 none, after a hold-down that doubles with each dropout
    WAIVED           it was away only once, or all were       none on its return; after the delay if all were away

WAIVED is published, so that the first node to return from an outage of the whole site does not make the others wait.
"""

from __future__ import annotations

import math
from typing import Final

from speaker.decide.health import PreemptState
from speaker.decide.time_limits import ANSWER_S
from speaker.health.damping import HoldDown

RETURN_S: Final = ANSWER_S
"""A dropout ends this long after its last sign. By then all speakers have exchanged their reports."""


class PreemptTimer:
    """This node's preempt delay. Call update() after each input, and at `wake_at`."""

    def __init__(self, delay_s: float, *, has_just_booted: bool) -> None:
        self.state = PreemptState.BOOTING if has_just_booted else None
        self.ends_at = math.inf
        """When the state ends; infinite while that is unknown."""
        self._delay_s = delay_s
        self._hold_down: HoldDown | None = None
        self._dropout_ends_at = math.inf

    @property
    def wake_at(self) -> float | None:
        """When the state may change without an input."""
        at = min(self.ends_at, self._dropout_ends_at)
        return at if at < math.inf else None

    def resume(self, state: PreemptState | None, ends_at: float) -> None:
        """Continue the delay of the speaker that this one replaces, so that a rollout moves no IP."""
        self.state = state
        self.ends_at = ends_at

    def on_dropout(self, now: float) -> None:
        """Record a sign that this node was cut off or frozen. A repeated outage starts or doubles the preempt delay.

        Signs in quick succession count as one outage.
        """
        is_new_outage = self._dropout_ends_at == math.inf
        self._dropout_ends_at = now + RETURN_S
        if self.state in {None, PreemptState.WAIVED}:
            self.state = PreemptState.WAIVED
            self.ends_at = math.inf
        if not is_new_outage:
            return
        if self._hold_down is None or self._hold_down.is_stable(now):
            self._hold_down = HoldDown(0.0)  # A first dropout costs no wait, but is remembered.
            return
        self._hold_down.double(at_least_s=self._delay_s)
        self.ends_at = math.inf
        if self.state is PreemptState.WAIVED:
            self.state = PreemptState.DROPPED_OUT

    def update(self, now: float, *, is_ready: bool, others_stayed: bool) -> None:
        """Advance the delay's state to `now`. The node `is_ready` once it has joined and kube-proxy has synced.

        `others_stayed` says that another node has kept serving. If none has, the delay is WAIVED.
        """
        if self.state is PreemptState.BOOTING and is_ready:
            self._wait(PreemptState.AFTER_BOOT, self._delay_s, now, others_stayed=others_stayed)
        if self._hold_down is not None and now >= self._dropout_ends_at:
            self._end_dropout(self._hold_down, now, others_stayed=others_stayed)
        if now >= self.ends_at:
            self.state = None
            self.ends_at = math.inf

    def _end_dropout(self, hold_down: HoldDown, now: float, *, others_stayed: bool) -> None:
        """Start the wait after a dropout. For a first one it lasts 0 s, and does not replace a wait that is running."""
        self._dropout_ends_at = math.inf
        is_repeated = hold_down.length_s > 0
        has_no_other_wait = self.state is PreemptState.WAIVED
        if is_repeated or has_no_other_wait:
            self._wait(PreemptState.AFTER_DROPOUTS, hold_down.length_s, now, others_stayed=others_stayed)
            if not others_stayed:  # The fault was not this node's, so its next wait must not grow.
                hold_down.length_s = 0.0
        hold_down.start(now)

    def _wait(self, state: PreemptState, wait_s: float, now: float, *, others_stayed: bool) -> None:
        if others_stayed:
            self.state = state
            self.ends_at = now + wait_s
        else:
            self.state = PreemptState.WAIVED
            self.ends_at = now + self._delay_s
