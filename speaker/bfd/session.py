"""One BFD session in asynchronous mode: the state machine and timers of RFC 5880 section 6.8.

hub.py drives one per peer and passes it only valid packets of this session. Time and randomness are parameters. Demand mode is
not supported: a peer that requests it keeps receiving packets. Echo is not supported either.

Both ends start in Down. An end goes to Init when it hears the other, and to Up when it knows that it is heard too.
It returns to Down if no packet arrives for the detection time. AdminDown tells the peer that the session ends on purpose.
Each end identifies the session by a number of its own, its discriminator. To change its intervals, an end sets the
Poll flag in its packets until the peer answers with the Final flag; that is a Poll Sequence.

Each end states how often it wants to send (min_tx) and can receive (min_rx), and the slower side wins.
With our min_tx of 100 ms and the peer's min_rx of 300 ms, we send every 300 ms. With our multiplier
of 3, the peer's detection time is then 900 ms. The other direction is negotiated separately.

A stall is a time in which this process sent nothing for longer than the peer's detection time, for example because it got
no CPU. The peer then takes the session down although the path may be fine, so such a change is marked `caused_by_stall`,
and does not end the BGP session (bgp/sessions/bfd_gate.py).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Final

import msgspec

from speaker.bfd.packet import ControlPacket, Diagnostic, DiscardReason, SessionState

SLOW_START_US: Final = 1_000_000
"""The minimum transmit interval while a session is not up (RFC 5880 section 6.8.3)."""
JITTER_MAX: Final = 0.25
"""The largest share of its interval by which a periodic packet comes early (RFC 5880 section 6.8.7)."""
JITTER_MIN_MULTIPLIER_1: Final = 0.10
"""The smallest jitter with a detect multiplier of 1, where a single late packet breaks the session."""
ADMIN_DOWN_PACKETS: Final = 3
"""How many AdminDown packets to send if the peer does not react."""
STALL_GRACE_S: Final = 1.5
"""How long after a local stall the peer may still report it: a peer that timed out sends once a second."""
_INITIAL_PEER_MIN_RX_US: Final = 1
"""bfd.RemoteMinRxInterval while the peer is unknown (RFC 5880 section 6.8.1)."""
_US_PER_S: Final = 1_000_000

Transition = tuple[SessionState, Diagnostic]

TRANSITIONS: Final[Mapping[tuple[SessionState, SessionState], Transition]] = MappingProxyType(
    {
        (SessionState.DOWN, SessionState.DOWN): (SessionState.INIT, Diagnostic.NONE),
        (SessionState.DOWN, SessionState.INIT): (SessionState.UP, Diagnostic.NONE),
        (SessionState.INIT, SessionState.ADMIN_DOWN): (SessionState.DOWN, Diagnostic.NEIGHBOR_SIGNALED_DOWN),
        (SessionState.INIT, SessionState.INIT): (SessionState.UP, Diagnostic.NONE),
        (SessionState.INIT, SessionState.UP): (SessionState.UP, Diagnostic.NONE),
        (SessionState.UP, SessionState.ADMIN_DOWN): (SessionState.DOWN, Diagnostic.NEIGHBOR_SIGNALED_DOWN),
        (SessionState.UP, SessionState.DOWN): (SessionState.DOWN, Diagnostic.NEIGHBOR_SIGNALED_DOWN),
    }
)
"""(own state, received state) → new state and diagnostic (RFC 5880 section 6.8.6). Other pairs change nothing."""


class Timers(msgspec.Struct, frozen=True):
    """The operator's settings for a session. Intervals in microseconds; a passive session waits for the peer to begin."""

    desired_min_tx_us: int = 300_000
    required_min_rx_us: int = 300_000
    detect_multiplier: int = 3
    passive: bool = False


class SendPacket(msgspec.Struct, frozen=True):
    """Effect: send this packet now."""

    packet: ControlPacket


class Changed(msgspec.Struct, frozen=True):
    """Effect: the session changed state. `peer_diagnostic` is the last diagnostic that the peer sent.

    `caused_by_stall` means that the session left Up during a stall, or within STALL_GRACE_S after one.
    """

    state: SessionState
    before: SessionState
    diagnostic: Diagnostic
    peer_state: SessionState
    peer_diagnostic: int
    caused_by_stall: bool = False


class Ignored(msgspec.Struct, frozen=True):
    """Effect: a packet had no effect in the session's current state."""

    reason: DiscardReason


class Ended(msgspec.Struct, frozen=True):
    """Effect: the peer knows that the session has ended; forget the session."""


Effect = SendPacket | Changed | Ignored | Ended


class Session:
    """The state machine of one BFD session. Each input returns the packets to send and any change of state.

    Call tick() at wake_at(). Times are monotonic seconds.
    """

    def __init__(self, timers: Timers, discriminator: int, random: Callable[[float], float]) -> None:
        """Create a session in the state Down.

        `discriminator` must be unique and nonzero; `random` returns the jitter in [0, 1) for a given time.
        """
        self.discriminator = discriminator
        self.timers = timers
        self.state = SessionState.DOWN
        self.diagnostic = Diagnostic.NONE
        self._jitter_at = random

        # From the peer's last packet.
        self.peer_state = SessionState.DOWN
        self.peer_diagnostic = 0
        self.peer_discriminator = 0
        self.peer_demands = False
        """Whether the peer requests Demand mode. It is only reported."""
        self._peer_min_rx_us = _INITIAL_PEER_MIN_RX_US
        self._peer_desired_tx_us = SLOW_START_US
        self._peer_multiplier = 1
        self._expires_at: float | None = None
        """When the detection time runs out, unless another packet arrives."""

        # A Poll Sequence announces new intervals (RFC 5880 section 6.5). An old interval that must
        # stay in effect until the peer answers with Final is kept here; 0 means none.
        self._polling = False
        self._old_min_tx_us = 0
        self._old_min_rx_us = 0

        # Sending. The next packet is due at _next_send_at; the jitter allows it from _earliest_send_at.
        self._last_sent_at: float | None = None
        self._next_send_at: float | None = None if timers.passive else 0.0  # 0.0 is due at once.
        """When the next packet is due.

        None while nothing is to be sent: we are passive and know no peer, the peer wants no packets, or we have ended.
        """
        self._earliest_send_at = 0.0
        self._scheduled_interval_us: int | None = None
        """The interval from which _next_send_at was computed."""
        self._interval_since = 0.0
        """When the state or the timers last changed, and with them the transmit interval."""
        self._stall_ended_at: float | None = None
        """When this process ran again after its last stall."""
        self._admin_down_sent = 0
        self._ended = False

    @property
    def desired_min_tx_us(self) -> int:
        """bfd.DesiredMinTxInterval, as sent to the peer; at least a second while the session is not up."""
        wanted = self.timers.desired_min_tx_us
        return wanted if self.state is SessionState.UP else max(wanted, SLOW_START_US)

    @property
    def transmit_interval_us(self) -> int:
        """The interval of periodic packets before jitter; 0 when the peer wants none (RFC 5880 section 6.8.7)."""
        if self._peer_min_rx_us == 0:
            return 0
        own_interval_us = self._old_min_tx_us or self.desired_min_tx_us
        return max(own_interval_us, self._peer_min_rx_us)

    @property
    def detection_time_us(self) -> int:
        """How long the peer may be silent before the session goes down (RFC 5880 section 6.8.4)."""
        required = max(self.timers.required_min_rx_us, self._old_min_rx_us)
        return self._peer_multiplier * max(required, self._peer_desired_tx_us)

    def wake_at(self) -> float | None:
        """Return when tick() must be called next; None when no deadline is set."""
        if self._next_send_at is None:
            return self._expires_at
        if self._expires_at is None:
            return self._next_send_at
        return min(self._next_send_at, self._expires_at)

    def tick(self, now: float) -> list[Effect]:
        """Expire the detection timer and send the periodic packet, if either is due."""
        effects: list[Effect] = []
        if self._expires_at is not None and self._expires_at <= now:
            effects += self._expire(now)
        if self._next_send_at is not None and self._next_send_at <= now:
            effects += self._send_and_reschedule(now)
        return effects

    def send_early(self, now: float) -> list[Effect]:
        """Send the next periodic packet now, if its jitter allows that.

        hub.py calls this whenever another session sends, so that one wakeup serves several sessions.
        """
        if self._next_send_at is None or now < self._earliest_send_at:
            return []
        return self._send_and_reschedule(now)

    # Receiving.

    def receive(self, packet: ControlPacket, now: float) -> list[Effect]:
        """Process a packet of this session."""
        if self.state is SessionState.ADMIN_DOWN:
            return self._receive_in_admin_down(packet, now)
        if packet.required_min_rx_us != self._peer_min_rx_us:
            self._before_interval_change(now)
        self.peer_discriminator = packet.my_discriminator
        self.peer_state = packet.state
        self.peer_diagnostic = packet.diagnostic
        self.peer_demands = packet.demand
        self._peer_min_rx_us = packet.required_min_rx_us
        self._peer_desired_tx_us = packet.desired_min_tx_us
        self._peer_multiplier = packet.detect_multiplier
        if packet.final:
            self._end_poll_sequence()
        effects: list[Effect] = []
        transition = TRANSITIONS.get((self.state, packet.state))
        if transition is not None:
            effects += self._transition(*transition, now)
        self._expires_at = now + self.detection_time_us / _US_PER_S
        if packet.poll:
            effects.append(SendPacket(self._packet(final=True)))
        if transition is not None:
            effects += self._send_and_reschedule(now)  # The peer learns the new state at once.
        else:
            self._update_schedule(now)  # The peer may have asked for another interval.
        return effects

    def _transition(self, state: SessionState, diagnostic: Diagnostic, now: float) -> list[Effect]:
        before = self.state
        stalled = self._is_stalled(now) or self._stalled_recently(now)
        caused_by_stall = before is SessionState.UP and stalled
        self.state = state
        self.diagnostic = diagnostic
        self._interval_since = now
        self._end_poll_sequence()
        if state is SessionState.UP:
            self._polling = True  # The interval changes from the slow rate to the configured one.
        return [Changed(state, before, diagnostic, self.peer_state, self.peer_diagnostic, caused_by_stall)]

    def _end_poll_sequence(self) -> None:
        self._polling = False
        self._old_min_tx_us = 0
        self._old_min_rx_us = 0

    def _before_interval_change(self, now: float) -> None:
        """Record whether this process has failed to send for too long, judged by the transmit interval before it changes.

        A shorter new interval would invent a stall, and a longer one would hide it.
        """
        self._record_stall(now)
        self._interval_since = now

    def _record_stall(self, now: float) -> None:
        if self.state is SessionState.UP and self._is_stalled(now):
            self._stall_ended_at = now

    def _is_stalled(self, now: float) -> bool:
        """Return whether this end sent nothing for the peer's detection time, because the process was not scheduled."""
        interval_us = self.transmit_interval_us
        if self._last_sent_at is None or interval_us == 0:
            return False
        peer_detection_s = self.timers.detect_multiplier * interval_us / _US_PER_S
        # A pause under an earlier interval does not count, such as one from before the session came up.
        silent_since = max(self._last_sent_at, self._interval_since)
        return now - silent_since > peer_detection_s

    def _stalled_recently(self, now: float) -> bool:
        return self._stall_ended_at is not None and now - self._stall_ended_at <= STALL_GRACE_S

    def _expire(self, now: float) -> list[Effect]:
        """The detection time expired: forget the peer's discriminator and take the session down."""
        self._expires_at = None
        self.peer_discriminator = 0
        self.peer_demands = False
        effects: list[Effect] = []
        if self.state in {SessionState.INIT, SessionState.UP}:
            self.peer_state = SessionState.DOWN
            effects += self._transition(SessionState.DOWN, Diagnostic.DETECTION_TIME_EXPIRED, now)
            effects += self._send_and_reschedule(now)
        self._peer_min_rx_us = _INITIAL_PEER_MIN_RX_US  # The lost peer no longer limits how often we send.
        self._update_schedule(now)
        return effects

    # Configuration.

    def set_timers(self, timers: Timers, now: float) -> list[Effect]:
        """Apply the operator's timers."""
        if timers == self.timers:
            return []
        self._before_interval_change(now)
        before = self.timers
        self.timers = timers
        if self.state is not SessionState.UP:
            self._update_schedule(now)
            return []

        # Two changes must wait until the peer confirms them with Final (RFC 5880 section 6.8.3).
        # If we sent slower at once, the peer could time out. If we expected packets faster, we could.
        self._polling = True
        sends_slower = timers.desired_min_tx_us > before.desired_min_tx_us
        if sends_slower and not self._old_min_tx_us:
            self._old_min_tx_us = before.desired_min_tx_us
        expects_faster = timers.required_min_rx_us < before.required_min_rx_us
        if expects_faster:
            self._old_min_rx_us = max(self._old_min_rx_us, before.required_min_rx_us)
        return self._send_and_reschedule(now)

    def resume(self, peer_discriminator: int, now: float) -> list[Effect]:
        """Continue a session that was up in an earlier process, with the same discriminator."""
        self.state = SessionState.UP
        self.peer_state = SessionState.UP
        self.peer_discriminator = peer_discriminator
        self._interval_since = now
        self._stall_ended_at = now  # To the peer, the restart of the process was a stall.
        # The peer's timers are unknown, so its next periodic packet may come too late. It answers a Poll at once.
        self._polling = True
        # Until that answer, assume that the peer has the same timers as this end.
        assumed_detection_us = self.timers.detect_multiplier * self.timers.required_min_rx_us
        self._expires_at = now + max(assumed_detection_us, SLOW_START_US) / _US_PER_S
        return self._send_and_reschedule(now)

    def disable(self, now: float) -> list[Effect]:
        """Take the session administratively down; Ended follows."""
        if self.state is SessionState.ADMIN_DOWN:
            return []
        effects = self._transition(SessionState.ADMIN_DOWN, Diagnostic.ADMINISTRATIVELY_DOWN, now)
        self._expires_at = None
        if not self.peer_discriminator:  # There is no peer to notify.
            return [*effects, self._end()]
        return [*effects, *self._send_and_reschedule(now)]

    def _receive_in_admin_down(self, packet: ControlPacket, now: float) -> list[Effect]:
        """End the session if the peer has gone down too; otherwise repeat AdminDown at once.

        RFC 5880 would just discard the packet, so it is still reported as Ignored.
        """
        ignored = Ignored(DiscardReason.ADMIN_DOWN)
        if self._ended:
            return [ignored]
        if packet.state in {SessionState.DOWN, SessionState.ADMIN_DOWN}:
            return [ignored, self._end()]
        return [ignored, *self._send_and_reschedule(now)]

    def _end(self) -> Ended:
        self._ended = True
        self._next_send_at = None
        return Ended()

    # Sending.

    def _may_send(self) -> bool:
        heard_from_peer = self.peer_discriminator != 0
        return heard_from_peer or not self.timers.passive

    def _send_and_reschedule(self, now: float) -> list[Effect]:
        """Send a packet unless the session is passive and has received none; schedule the next."""
        if not self._may_send():
            self._next_send_at = None
            return []
        self._record_stall(now)
        effects: list[Effect] = [SendPacket(self._packet())]
        self._last_sent_at = now
        if self.state is SessionState.ADMIN_DOWN:
            self._admin_down_sent += 1
            peer_wants_no_packets = self.transmit_interval_us == 0
            if peer_wants_no_packets or self._admin_down_sent >= ADMIN_DOWN_PACKETS:
                return [*effects, self._end()]
        self._schedule_next(now)
        return effects

    def _update_schedule(self, now: float) -> None:
        """Keep the time of the next packet, and so its jitter, unless the conditions for sending have changed."""
        is_scheduled = self._next_send_at is not None
        same_interval = self.transmit_interval_us == self._scheduled_interval_us
        still_valid = is_scheduled and same_interval and self._may_send()
        if not still_valid:
            self._schedule_next(now)

    def _schedule_next(self, now: float) -> None:
        """Set the time of the next periodic packet, counted from the last one."""
        interval_us = self.transmit_interval_us
        if interval_us == 0 or not self._may_send():
            self._next_send_at = None
            return
        self._scheduled_interval_us = interval_us
        if self._last_sent_at is None:
            self._next_send_at = now
            return
        pause_s = interval_us * (1 - self._draw_jitter(now)) / _US_PER_S
        shortest_pause_s = interval_us * (1 - JITTER_MAX) / _US_PER_S
        self._next_send_at = max(now, self._last_sent_at + pause_s)
        self._earliest_send_at = self._last_sent_at + shortest_pause_s

    def _draw_jitter(self, now: float) -> float:
        """Return the share of its interval by which the next packet comes early."""
        jitter_min = JITTER_MIN_MULTIPLIER_1 if self.timers.detect_multiplier == 1 else 0.0
        return jitter_min + self._jitter_at(now) * (JITTER_MAX - jitter_min)

    def _packet(self, *, final: bool = False) -> ControlPacket:
        return ControlPacket(
            state=self.state,
            diagnostic=self.diagnostic,
            my_discriminator=self.discriminator,
            your_discriminator=self.peer_discriminator,
            desired_min_tx_us=self.desired_min_tx_us,
            required_min_rx_us=self.timers.required_min_rx_us,
            detect_multiplier=self.timers.detect_multiplier,
            poll=self._polling and not final,
            final=final,
        )
