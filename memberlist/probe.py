"""The failure detector's probe rounds (SWIM §3.1 and §4.3, Lifeguard §IV-A).

    0                     ping the target; a suspect is also sent the suspicion, so that it can refute
    probe_timeout_s / 2   ping again (with `retry`)
    probe_timeout_s       send indirect pings and a TCP ping
    probe_interval_s x h  no ack: suspect the target; h is the local health multiplier (awareness.py)

Extra rounds run concurrently for members that others suspect (probe_on_rumour), suspects that sent a packet (evidence_hold),
and watched members (watch.py). This module also answers pings and relays indirect ones.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from enum import Enum, auto
from typing import Final, TypeAlias

import msgspec

from memberlist.awareness import Awareness
from memberlist.config import WATCH_VERDICT_S, Config
from memberlist.effects import Effect, Endpoint, Failure, Notify, PingCompleted
from memberlist.lag import LagGuard
from memberlist.loss import LossMeter
from memberlist.members import GONE, Members, Record
from memberlist.messages import Ack, IndirectPing, Message, Nack, Ping, State, Suspect
from memberlist.rng import Rng
from memberlist.rtt import RoundTrip
from memberlist.watch import successors

_SEQUENCES: Final = 1 << 32
_STREAM_PING_SINCE: Final = 3  # protocol versions
_NACK_SINCE: Final = 4
_CRC_SINCE: Final = 5
_RELAYS_MAX: Final = 1024
_TIMEOUT_SHARE_MAX: Final = 0.45  # of the interval; indirect pings need as long again
_WATCH_TIMEOUT_S: Final = 0.08
_VOID_MAX: Final = 3  # consecutive discarded rounds for one target
_RUMOUR_PROBERS: Final = 5  # on average, at any cluster size
REST_AFTER_S: Final = 5.0  # without a membership change


class Transmit(msgspec.Struct, frozen=True):
    """Send messages in one packet. `piggyback`: add queued broadcasts; `checksum`: the receiver supports CRCs."""

    to: Endpoint
    messages: tuple[Message, ...]
    piggyback: bool = True
    checksum: bool = False


class PingByStream(msgspec.Struct, frozen=True):
    """Ping over TCP until the deadline; the result is reported to stream_answered or stream_failed."""

    to: Endpoint
    ping: Ping
    deadline: float


ProbeEffect: TypeAlias = Transmit | PingByStream | Effect


class StreamOutcome(Enum):
    """The result of the stream ping so far."""

    NOT_TRIED = auto()
    SILENT = auto()  # not connected
    CONNECTED = auto()  # the kernel answers, the process does not
    REFUSED = auto()  # the host is there, the process is gone
    ANSWERED = auto()


class Reason(Enum):
    """Why this member probes another."""

    TURN = auto()
    WATCHED = auto()
    RUMOUR = auto()  # also for a suspect that has just sent something


class Round(msgspec.Struct):
    """A probe in progress. `sequence` is that of its first ping and of relayed acks.

    `incarnation` is the target's at the start of the round.
    """

    target: str
    endpoint: Endpoint
    reason: Reason
    incarnation: int
    sequence: int
    started: float
    retry_at: float | None
    escalate_at: float | None  # when to send indirect pings; None once they are sent
    deadline: float
    lag_allowed_s: float
    voided: int = 0
    pings: dict[int, float] = msgspec.field(default_factory=dict)  # sequence number -> send time
    asked: dict[Endpoint, str] = msgspec.field(default_factory=dict)
    nacks_expected: int = 0
    nacks: int = 0
    stream: StreamOutcome = StreamOutcome.NOT_TRIED


class Relay(msgspec.Struct):
    """An indirect ping for `requester`; `sequence` is the number in its request."""

    requester: Endpoint
    sequence: int
    nack_at: float | None
    expires_at: float


def pick(rng: Rng, members: Iterable[Record], count: int, wanted: Callable[[Record], bool]) -> list[Record]:
    """Return up to `count` different records that pass `wanted`, at random."""
    candidates = [record for record in members if wanted(record)]
    return rng.sample(candidates, min(count, len(candidates)))


def _left_to_checkers(target: Record, now: float) -> bool:
    """Return whether a failed probe would add nothing: the accusers suffice, and others give the verdict (safeguards.py)."""
    suspicion = target.suspicion
    return suspicion is not None and now < suspicion.delegated_until and not suspicion.wants_confirmation


class Rotation:
    """Round-robin over a shuffled list, so that every member is probed within two rounds (SWIM §4.3)."""

    def __init__(self, members: Members, rng: Rng) -> None:
        self._members = members
        self._rng = rng
        self._names: list[str] = []
        self._index = 0
        self._generation = -1

    def next(self, now: float) -> Record | None:
        """Return the next member to probe, if any. Dead members are reaped at the end of each pass."""
        self._follow_table()
        for _ in range(2):
            while self._index < len(self._names):
                record = self._members.get(self._names[self._index])
                self._index += 1
                if record is not None and record.state not in GONE:
                    return record
            self._members.forget_the_dead(now)
            self._follow_table()
            self._rng.shuffle(self._names)
            self._index = 0
        return None

    def _follow_table(self) -> None:
        """Insert new members at random positions, and remove reaped ones."""
        if self._generation == self._members.generation:
            return
        self._generation = self._members.generation
        current = {record.name for record in self._members if record is not self._members.own}
        self._index = sum(name in current for name in self._names[: self._index])
        self._names = [name for name in self._names if name in current]
        for name in sorted(current.difference(self._names)):
            place = self._rng.randrange(len(self._names) + 1)
            self._names.insert(place, name)
            self._index += place < self._index


class Prober:
    """Probes members and relays indirect pings."""

    def __init__(
        self,
        config: Config,
        members: Members,
        awareness: Awareness,
        rng: Rng,
        lag: LagGuard | None = None,
        *,
        several_keys: bool = False,
    ) -> None:
        self._several_keys = several_keys
        self._config = config
        self._members = members
        self._awareness = awareness
        self._rng = rng
        self._lag = lag or LagGuard()
        self._rotation = Rotation(members, rng)
        self._sequence = rng.getrandbits(32)  # Unpredictable, because only the number identifies an ack.
        self.rounds: list[Round] = []
        self._by_ping: dict[int, Round] = {}
        self._relays: dict[int, Relay] = {}
        self._watch_at: dict[str, float] = {}
        self._watches_of = -1
        self._turns = 0
        self._successor = ""
        self._successor_of = -1
        self._next_at: float | None = None
        self._rests_from = 0.0
        self._round_trips: dict[str, RoundTrip] = {}
        self._send_nacks: set[str] = set()  # members whose nacks came in time at least once
        self.loss = LossMeter()
        self.ack_payload = b""
        self.answered = 0
        self.voided = 0

    def start(self, now: float) -> None:
        """Start probing at a random phase, so that members started together do not probe together."""
        self._next_at = None
        if self._config.probe_interval_s > 0:
            self._next_at = now + self._rng.random() * self._config.probe_interval_s

    def retune(self, config: Config, now: float) -> None:
        """Apply a new configuration; running rounds keep their deadlines."""
        self._config = config
        self._watch_at.clear()
        self._watches_of = -1
        self._successor_of = -1
        self.start(now)

    @property
    def round(self) -> Round | None:
        """The current scheduled probe, for tests and status pages."""
        return next((current for current in self.rounds if current.reason is Reason.TURN), None)

    @property
    def relays(self) -> bool:
        """Whether an indirect ping is being relayed."""
        return bool(self._relays)

    @property
    def probing(self) -> tuple[str, ...]:
        """The targets of all running rounds."""
        return tuple(current.target for current in self.rounds)

    # Timers.

    def tick(self, now: float) -> list[ProbeEffect]:
        """Handle due timers: nacks, retries, indirect pings, round deadlines and the next probe."""
        effects = self._tick_relays(now)
        for current in tuple(self.rounds):
            if current.retry_at is not None and now >= current.retry_at:
                current.retry_at = None
                effects += self._ping_again(current, now)
            if current.escalate_at is not None and now >= current.escalate_at:
                effects += self._escalate(current, now)
            if now >= current.deadline and current in self.rounds:
                effects += self._end(current, now)
        if self._next_at is not None and now >= self._next_at and self.round is None:
            interval_s = self._interval_s(now)
            # Skip ticks missed during a long round, but keep the phase.
            self._next_at += interval_s * (1 + (now - self._next_at) // interval_s)
            target = self._whose_turn(now)
            if target is not None:
                effects += self._begin(target, Reason.TURN, now)
        return [*effects, *self._watch(now)]

    def join_in(self, now: float) -> list[Transmit]:
        """Start the next probe now, together with an ack, if half of the interval has passed.

        This synchronizes the members' probes (Mirollo and Strogatz 1990), so that each wakes once per interval instead of two
        or three times. It never delays a probe.
        """
        interval_s = self._interval_s(now)
        if self._next_at is None or self._next_at - now > interval_s / 2 or self.round is not None:
            return []
        self._next_at = now + interval_s
        target = self._whose_turn(now)
        return [] if target is None else self._begin(target, Reason.TURN, now)

    def wake_at(self) -> float | None:
        """Return when tick is next due."""
        if not (self.rounds or self._relays or self._watch_at):
            return self._next_at
        times = [self._next_at] if self.round is None else []
        for current in self.rounds:
            times += [current.retry_at, current.escalate_at, current.deadline]
        for relay in self._relays.values():
            times += [relay.nack_at, relay.expires_at]
        times += self._watch_at.values()
        return min((time for time in times if time is not None), default=None)

    def _resting(self, now: float) -> bool:
        return self._config.extensions.rest_interval_s > 0 and now >= self._rests_from

    def _interval_s(self, now: float) -> float:
        return self._config.extensions.rest_interval_s if self._resting(now) else self._config.probe_interval_s

    def _whose_turn(self, now: float) -> Record | None:
        self._turns += 1
        if self._config.extensions.successor_turns and (self._turns % 2 or self._resting(now)):
            if self._successor_of != self._members.changes:  # Computed lazily: the table changes constantly at startup.
                self._successor_of = self._members.changes
                # Skip suspects: they are already being probed, and their successors may have died with them.
                self._successor = next(iter(self._successors(1, but={*GONE, State.SUSPECT})), "")
            successor = self._members.get(self._successor)
            if successor is not None:
                return successor
        target = self._rotation.next(now)
        return None if target is None or _left_to_checkers(target, now) else target

    def _successors(self, count: int, *, but: Container[State] = GONE) -> tuple[str, ...]:
        return successors(self._config.name, (record.name for record in self._members if record.state not in but), count)

    def follow_table(self, now: float) -> None:
        """Recompute the watched members after a membership change; new watches start at a random phase.

        This also ends the idle mode, because other members may have failed too.
        """
        extensions = self._config.extensions
        if extensions.rest_interval_s:
            self._rests_from = now + REST_AFTER_S
            if self._next_at is not None:
                self._next_at = min(self._next_at, now + self._config.probe_interval_s)
        if not extensions.watchers or self._watches_of == self._members.changes:
            return
        self._watches_of = self._members.changes
        self._watch_at = {
            name: self._watch_at.get(name, now + self._rng.random() * extensions.watch_interval_s)
            for name in self._successors(extensions.watchers)
        }

    def _watch(self, now: float) -> list[ProbeEffect]:
        effects: list[ProbeEffect] = []
        interval_s = self._config.extensions.watch_interval_s
        for name, due in self._watch_at.items():
            if now < due:
                continue
            self._watch_at[name] = due + interval_s * (1 + (now - due) // interval_s)
            target = self._members.get(name)
            watching = any(one.target == name and one.reason is Reason.WATCHED for one in self.rounds)
            if target is not None and not watching:
                effects += self._begin(target, Reason.WATCHED, now)
        return effects

    # Rounds.

    def heard_rumour(self, target: Record, now: float) -> list[Transmit]:
        """Possibly probe a member that another one suspects, so that about five members do in total."""
        if self._rng.random() * len(self._members) >= _RUMOUR_PROBERS:
            return []
        return self.verify(target, now)

    def verify(self, target: Record, now: float) -> list[Transmit]:
        """Probe a member at once, unless it is being probed or probing is off."""
        if self._next_at is None or target.name in self.probing:
            return []
        return self._begin(target, Reason.RUMOUR, now)

    def round_s(self) -> float:
        """Return the maximum duration of an unscheduled round that starts now."""
        return self._awareness.scaled(self._span_s(Reason.RUMOUR))

    def _span_s(self, reason: Reason) -> float:
        return (
            self._config.probe_interval_s if reason is Reason.TURN or not self._config.extensions.watchers else WATCH_VERDICT_S
        )

    def _timeout_s(self, target: Record, reason: Reason) -> float:
        """Return the time after which a ping counts as unanswered."""
        config = self._config
        quick = config.extensions.watchers and reason is not Reason.TURN
        most_s = _WATCH_TIMEOUT_S if quick else config.probe_timeout_s
        known = self._round_trips.get(target.name)
        if not config.extensions.adaptive_timeout or known is None:
            return most_s
        limit_s = most_s if quick else _TIMEOUT_SHARE_MAX * config.probe_interval_s
        return min(known.timeout_s, limit_s)

    def _begin(self, target: Record, reason: Reason, now: float, voided: int = 0) -> list[Transmit]:
        timeout_s = self._timeout_s(target, reason)
        ping = self._ping(target.name)
        quick = self._config.extensions.watchers and reason is not Reason.TURN
        usual_s = _WATCH_TIMEOUT_S / 2 if quick else self._config.probe_timeout_s
        current = Round(
            target=target.name,
            endpoint=target.endpoint,
            reason=reason,
            incarnation=target.incarnation,
            sequence=ping.sequence,
            started=now,
            retry_at=now + timeout_s / 2 if self._config.extensions.retry else None,
            escalate_at=now + timeout_s,
            deadline=now + self._awareness.scaled(self._span_s(reason)),
            lag_allowed_s=self._awareness.scaled(usual_s) / 4,
            voided=voided,
        )
        self.rounds.append(current)
        return [self._sent(current, target, ping, now)]

    def _ping_again(self, current: Round, now: float) -> list[ProbeEffect]:
        target = self._members.get(current.target)
        if target is None:
            return []
        target.missed = True
        return [self._sent(current, target, self._ping(target.name), now)]

    def _sent(self, current: Round, target: Record, ping: Ping, now: float) -> Transmit:
        current.pings[ping.sequence] = now
        self._by_ping[ping.sequence] = current
        if target.state is State.SUSPECT:
            accusation = Suspect(target.incarnation, target.name, self._config.name)
            checksum = target.protocol_max() >= _CRC_SINCE
            return Transmit(target.endpoint, (ping, accusation), piggyback=False, checksum=checksum)
        return Transmit(target.endpoint, (ping,))

    def _escalate(self, current: Round, now: float) -> list[ProbeEffect]:
        """Send indirect pings and a TCP ping, all with the first ping's sequence number.

        If members may have different keys, a target that was pinged only once is pinged again, since the key may have been
        wrong.
        """
        current.retry_at = current.escalate_at = None
        target = self._members.get(current.target)
        if target is None:
            return []
        if _left_to_checkers(target, now):
            self._close(current)
            return []
        own = self._members.own
        again = self._ping_again(current, now) if self._several_keys and len(current.pings) == 1 else []
        helpers = pick(
            self._rng,
            self._members,
            self._config.indirect_checks,
            lambda record: record is not own and record is not target and record.state is State.ALIVE,
        )
        effects: list[ProbeEffect] = [*again]
        for helper in helpers:
            wants_nack = helper.protocol_max() >= _NACK_SINCE
            proven = not self._config.extensions.proven_nacks or helper.name in self._send_nacks
            current.nacks_expected += wants_nack and proven
            current.asked[helper.endpoint] = helper.name
            request = IndirectPing(
                current.sequence, target.address, target.port, target.name, wants_nack, own.address, own.port, own.name
            )
            effects.append(Transmit(helper.endpoint, (request,)))
        if self._config.stream_pings and target.protocol_max() >= _STREAM_PING_SINCE:
            current.stream = StreamOutcome.SILENT
            ping = Ping(current.sequence, target.name, own.address, own.port, own.name)
            effects.append(PingByStream(target.endpoint, ping, current.deadline))
        return effects

    def _close(self, current: Round) -> None:
        self.rounds.remove(current)
        for number in current.pings:
            self._by_ping.pop(number, None)

    def _succeed(self, current: Round, now: float, *, first_answered: bool) -> None:
        self._close(current)
        self.answered += 1
        self._awareness.adjust(-1)
        self.loss.note(now, answered=first_answered)

    def _end(self, current: Round, now: float) -> list[ProbeEffect]:
        """Finish a round that got no ack by UDP."""
        if current.stream is StreamOutcome.ANSWERED:
            self._succeed(current, now, first_answered=False)
            return []
        self._close(current)
        target = self._members.get(current.target)
        if now < self._lag.judging_from or self._lag.stalled(current.started, current.lag_allowed_s):
            return self._void(current, target, now)
        if target is not None and target.incarnation != current.incarnation:
            return []  # It has answered since the round began, or came back from the dead.
        missing = max(0, current.nacks_expected - current.nacks)
        without_nacks = 0 if current.nacks else 1
        self._awareness.adjust(missing if current.nacks_expected else without_nacks)
        if target is None:
            return []
        effects = self._members.accuse(target, now)
        refused = current.stream is StreamOutcome.REFUSED
        if refused and target.suspicion is not None and self._config.extensions.kernel_check:
            target.suspicion.process_gone = True
        return [*effects]

    def _void(self, current: Round, target: Record | None, now: float) -> list[ProbeEffect]:
        """Discard a round because this process stalled, and retry up to _VOID_MAX times."""
        self.voided += 1
        self._awareness.adjust(1)
        asked_again = current.voided >= _VOID_MAX or current.target in self.probing
        if target is None or target.state in GONE or current.reason is Reason.WATCHED or asked_again:
            return []
        return [*self._begin(target, Reason.RUMOUR, now, current.voided + 1)]

    def _tick_relays(self, now: float) -> list[ProbeEffect]:
        effects: list[ProbeEffect] = []
        for number, relay in list(self._relays.items()):
            if relay.nack_at is not None and now >= relay.nack_at:
                relay.nack_at = None
                effects.append(Transmit(relay.requester, (Nack(relay.sequence),)))
            if now >= relay.expires_at:
                del self._relays[number]
        return effects

    # Messages.

    def pinged(self, ping: Ping, reply_to: Endpoint) -> list[Transmit]:
        """Answer a ping meant for this member, or for anyone."""
        return [] if self.is_for_another(ping) else [Transmit(reply_to, (Ack(ping.sequence, self.ack_payload),))]

    def is_for_another(self, ping: Ping) -> bool:
        """Return whether the ping is meant for a member of another name."""
        return ping.node not in {"", self._config.name}

    def asked_to_ping(self, request: IndirectPing, reply_to: Endpoint, now: float) -> list[ProbeEffect]:
        """Relay an indirect ping, unless _RELAYS_MAX are already in progress."""
        if len(self._relays) >= _RELAYS_MAX:
            return []
        ping = self._ping(request.node)
        patience_s = self._config.probe_timeout_s
        nack_at = now + self._config.relay_patience * patience_s if request.nack else None
        self._relays[ping.sequence] = Relay(reply_to, request.sequence, nack_at, now + patience_s)
        to = Endpoint.of(request.target, request.port or self._config.bind_port)
        return [Transmit(to, (ping,))]

    def acked(self, sequence: int, now: float, source: Endpoint | None = None, payload: bytes = b"") -> list[ProbeEffect]:
        """Match an ack by sequence number: finish its round, or forward it to the member that requested the ping.

        `source` distinguishes a direct ack from a relayed one.
        """
        current = self._by_ping.get(sequence)
        if current is None:
            relay = self._relays.pop(sequence, None)
            return [] if relay is None else [Transmit(relay.requester, (Ack(relay.sequence),))]
        direct = current.escalate_at is not None or source == current.endpoint
        self._succeed(current, now, first_answered=direct and sequence == current.sequence)
        return self._measured(current, now - current.pings[sequence], payload) if direct else []

    def _measured(self, current: Round, round_trip_s: float, payload: bytes) -> list[ProbeEffect]:
        target = self._members.get(current.target)
        if target is None:
            return []
        if current.target in self._round_trips:
            self._round_trips[current.target].add(round_trip_s)
        else:
            known = {record.name for record in self._members}
            self._round_trips = {name: trip for name, trip in self._round_trips.items() if name in known}
            self._round_trips[current.target] = RoundTrip(round_trip_s)
            self._send_nacks &= known
        return [Notify(PingCompleted(target.seen(), round_trip_s, payload))] if self._config.report_pings else []

    def nacked(self, sequence: int, source: Endpoint | None = None) -> None:
        """Count a nack. It proves that this member is reachable, and does not end the round."""
        current = self._by_ping.get(sequence)
        if current is None:
            return
        current.nacks += 1
        if source is not None and source in current.asked:
            self._send_nacks.add(current.asked[source])

    def refused(self, to: Endpoint, now: float) -> None:
        """Escalate immediately because a ping could not be sent."""
        for current in self.rounds:
            if current.endpoint == to and current.escalate_at is not None:
                current.escalate_at = now

    # Streams.

    def stream_connected(self, sequence: int) -> None:
        """Note that the target's kernel accepted the connection."""
        self._note_stream(sequence, StreamOutcome.CONNECTED)

    def stream_answered(self, sequence: int) -> None:
        """Record a TCP ack. It counts only at the end of the round, so that a UDP ack can still arrive."""
        self._note_stream(sequence, StreamOutcome.ANSWERED)

    def stream_failed(self, sequence: int, failure: Failure | None) -> None:
        """Note how the stream failed."""
        if failure is Failure.REFUSED:
            self._note_stream(sequence, StreamOutcome.REFUSED)

    def _note_stream(self, sequence: int, outcome: StreamOutcome) -> None:
        current = self._by_ping.get(sequence)
        if current is not None:
            current.stream = outcome

    def _ping(self, node: str) -> Ping:
        self._sequence = (self._sequence + 1) % _SEQUENCES
        own = self._members.own
        return Ping(self._sequence, node, own.address, own.port, own.name)
