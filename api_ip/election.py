"""Decides whether this node holds the IP. A pure state machine; docs/development/decisions/0018 explains its rules.

The caller reports frames and checks, then calls step(), and calls it again at `wake_at` at the latest.
"""

from __future__ import annotations

from enum import StrEnum
from math import ceil, inf
from typing import Final

import msgspec

from api_ip.heartbeat import State

INTERVAL_S: Final = 0.5
"""The time between heartbeats, and between checks of the API server."""
PROBES: Final = 5
PROBE_INTERVAL_S: Final = 0.2
"""The last second of the timeout is spent on probes."""
OFFER_DELAY_S: Final = 0.1
"""Lets the holder repeat a failed check and withdraw its offer."""
DEFEND_DELAY_S: Final = 0.05
"""The winner of two holders announces again after this time, so that the loser's announcement is not the last one."""
MAX_JITTER_S: Final = 0.15
STALL_S: Final = 0.5
"""A process that wakes up this late was stalled."""
RESUME_S: Final = 2.5 * INTERVAL_S
"""Long enough to hear two heartbeats of a successor."""
MAX_PEERS: Final = 16


class Reason(StrEnum):
    """Why this node claimed or released the IP."""

    ADOPTED = "adoptedAfterRestart"
    OFFERED = "holderOffered"
    SILENCE = "noHolderAnswered"
    LAST_RESORT = "noReadyNodeClaimed"
    OTHER_HOLDER = "otherHolderWon"
    OTHER_PROGRAM = "boundByOtherProgram"


class Actions(msgspec.Struct):
    """What to do after a step. A heartbeat also renews the IP's lifetime."""

    heartbeat: State | None = None
    announce: bool = False
    probe: bool = False
    check: bool = False


class Election:
    """One node's view. `jitter`, from 0 to 1, keeps standbys from claiming together. `bound` adopts a previous process's IP."""

    def __init__(self, mac: bytes, timeout_s: float, jitter: float, now: float, *, bound: bool) -> None:
        self.holding = bound
        self.reason = Reason.ADOPTED if bound else None
        self.lifetime_s = ceil(4 * timeout_s)
        self.wake_at = now
        self.stopping = False
        self._mac = mac
        self._timeout_s = timeout_s
        self._jitter_s = jitter * MAX_JITTER_S
        self._listening_since = now
        # The local API server.
        self._passed_at = -inf  # When the last check began, if it succeeded.
        self._failing_since: float | None = None
        self._stable_at = now + 2 * INTERVAL_S
        # Other hosts.
        self._peers: dict[bytes, float] = {}  # The time of each one's last heartbeat, oldest first.
        self._ready_holder = b"", -inf
        self._foreign: tuple[bytes, float] | None = None
        self._offered_at: float | None = None
        self._check_wanted = False
        self._unanswered = 0
        self._suspect_at = self._probe_at = inf  # When the first probe is due, and the next.
        self._restart_timeout(now)
        # This node as the holder.
        self._sent: State | None = None
        self._sent_at = self._send_at = now
        self._defended_at = -inf
        self._resuming_until = now + RESUME_S

    def on_check(self, now: float, began: float, *, ready: bool) -> None:
        """Take the result of a check of the local API server."""
        self._notice_stall(now)
        if ready:
            if self._failing_since is not None:  # The longer an outage was, the further apart the servers recover.
                self._stable_at = now + min(max(now - self._failing_since, 2 * INTERVAL_S), 2 * self._timeout_s)
            self._passed_at, self._failing_since = began, None
        elif began >= self._listening_since and self._failing_since is None:  # Our own stall can make a check time out.
            self._passed_at, self._failing_since = -inf, now

    def on_heartbeat(self, now: float, mac: bytes, state: State) -> None:
        """Take another holder's heartbeat."""
        self._notice_stall(now)
        self._peers.pop(mac, None)
        self._peers[mac] = now
        if len(self._peers) > MAX_PEERS:
            del self._peers[next(iter(self._peers))]
        if self.foreign_host(now) == mac:
            self._foreign = None
        self._restart_timeout(now)
        if self.holding and (state, mac) < (self._state(now), self._mac):
            self.holding, self.reason = False, Reason.OTHER_HOLDER
        if state is State.READY:
            self._ready_holder = mac, now
            if self.holding and now >= self._defended_at + INTERVAL_S:  # Switches limit the rate of ARP.
                self._defended_at, self._send_at = now, min(self._send_at, now + DEFEND_DELAY_S)
        # A node that returns from a partition offers the IP too, although another one serves it.
        served = self._ready_holder[0] != mac and now - self._ready_holder[1] < self._timeout_s
        if state is not State.OFFERING or served or self.holding:
            self._offered_at = None
        elif self._offered_at is None:
            self._offered_at, self._check_wanted = now, True

    def on_answer(self, now: float, mac: bytes) -> None:
        """Take an ARP or NDP message which says that the IP is at a MAC address."""
        if mac == self._mac:
            return
        silent_s = now - self._peers.get(mac, -inf)
        if silent_s > self.lifetime_s + self._timeout_s:  # What a peer had bound has expired by now.
            self._foreign, self._offered_at = (mac, now), None
            self._restart_timeout(now)
        elif self._unanswered and silent_s < 2 * self._timeout_s:
            self._restart_timeout(now)  # Its kernel still serves the clients, and its process may come back.

    def on_bound_by_other_program(self, now: float) -> None:
        """Take note that another program has the IP on this node."""
        if self.holding:
            self.holding, self.reason = False, Reason.OTHER_PROGRAM
        self._foreign, self._offered_at = (self._mac, now), None
        self._restart_timeout(now)

    def foreign_host(self, now: float) -> bytes | None:
        """Return the MAC address of a host that has lately used the IP without sending heartbeats."""
        return self._foreign[0] if self._foreign and now - self._foreign[1] < self.lifetime_s else None

    def step(self, now: float, *, carrier: bool = True) -> Actions:
        """Advance to `now`. All frames that have arrived must have been reported."""
        self._notice_stall(now)
        actions = Actions(check=self._check_wanted)
        self._check_wanted = False
        self.wake_at = now + INTERVAL_S + OFFER_DELAY_S  # Normally the next heartbeat comes first.
        if not carrier:
            self._listen_again(now)
            self._resuming_until = now + INTERVAL_S + RESUME_S
        if not self.holding and not self.stopping and (reason := self._reason_to_claim(now, actions)):
            self.holding, self.reason, actions.announce = True, reason, True
            self._sent, self._offered_at, self._resuming_until = None, None, now
        if self.holding:
            state = self._state(now)
            if state is not self._sent or now >= self._send_at:
                self._sent, self._sent_at, self._send_at = state, now, now + INTERVAL_S
                actions.heartbeat = state
                actions.announce |= state is State.READY
            self.wake_at = self._send_at
        return actions

    def _reason_to_claim(self, now: float, actions: Actions) -> Reason | None:
        if self._offered_at is not None and self._passed_at >= self._offered_at:
            earliest = max(self._offered_at + OFFER_DELAY_S, self._stable_at)
            if self._reached(now, earliest + self._jitter_s):
                return Reason.OFFERED
        if not self._reached(now, self._probe_at):
            return None
        if self._unanswered >= PROBES and self._passed_at >= self._suspect_at:
            return Reason.SILENCE
        if self._unanswered >= PROBES + self._timeout_s / PROBE_INTERVAL_S:
            return Reason.LAST_RESORT
        actions.probe = True
        self._unanswered += 1
        self._probe_at = now + PROBE_INTERVAL_S
        self.wake_at = min(self.wake_at, self._probe_at)
        return None

    def _reached(self, now: float, deadline: float) -> bool:
        """Return whether a deadline has come; otherwise wake up for it."""
        if now < deadline:
            self.wake_at = min(self.wake_at, deadline)
        return now >= deadline

    def _state(self, now: float) -> State:
        if self.stopping:
            return State.OFFERING
        if now < self._resuming_until:
            return State.RESUMING
        return State.READY if self._failing_since is None else State.OFFERING

    def _restart_timeout(self, now: float) -> None:
        self._unanswered = 0
        self._suspect_at = self._probe_at = now + self._timeout_s - PROBES * PROBE_INTERVAL_S + self._jitter_s

    def _notice_stall(self, now: float) -> None:
        if now > self.wake_at + STALL_S:
            self.wake_at = now
            self._listen_again(now)
            if now - self._sent_at >= self._timeout_s:
                self._resuming_until = now + RESUME_S

    def _listen_again(self, now: float) -> None:
        """Forget the evidence against the holder, because this node could not hear it."""
        self._listening_since, self._offered_at = now, None
        self._restart_timeout(now)
