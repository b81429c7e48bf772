"""The failure detector's probes (SWIM §3.1 and §4.3, Lifeguard §IV-A).

One probe of one member is a "round". An ack by UDP ends it at any point:

    0                     ping the target; also tell a suspect, so that it can refute
    probe_timeout_s / 2   ping again (with the extension `retry`)
    probe_timeout_s       escalate: ask other members for indirect pings, and ping by TCP ("stream")
    probe_interval_s      suspect the target; this comes later while we seem slow ourselves (awareness.py)

The members that we ask for indirect pings are "helpers". A helper that gets no ack either replies
with a "nack". After a sudden stall of this process (lag.py), a missing ack proves nothing, so the
round is "voided": it ends without a suspicion, and is repeated.

Members form a hash ring (watch.py), on which those after us are our "successors". Three kinds of
round can run side by side. SWIM has only the first; the others come with extensions (extensions.py).

    kind      Reason    starts                      target
    regular   TURN      every probe_interval_s      each member in turn (Rotation)
    watch     WATCHED   every watch_interval_s      each of our first few successors
    extra     RUMOUR    at once, when needed        a suspect, or the target of a voided round

Two more extensions change the regular rounds:

* `successor_turns`: every second one probes our first successor, so no member goes unprobed for long.
  While this process is short of CPU, all do.
* `rest_interval_s`: while the membership is stable, they are rarer, and probe only that successor ("resting").

This module also answers pings, and relays the indirect pings of other members.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from enum import Enum, auto
from typing import Final

import msgspec

from memberlist.awareness import Awareness
from memberlist.config import WATCH_VERDICT_S, Config
from memberlist.effects import Effect, Endpoint, Failure, Notify, PingCompleted, PingLost
from memberlist.lag import LagGuard
from memberlist.loss import LossMeter
from memberlist.members import GONE, Members, Record
from memberlist.messages import Ack, IndirectPing, Message, Nack, Ping, State, Suspect
from memberlist.rng import Rng
from memberlist.rtt import RoundTrip
from memberlist.watch import successors

_SEQUENCES: Final = 1 << 32

# The first protocol version with each feature.
_STREAM_PING_SINCE: Final = 3
_NACK_SINCE: Final = 4
_CRC_SINCE: Final = 5

_RELAYS_MAX: Final = 1024
_WATCH_TIMEOUT_S: Final = 0.08
"""The longest that a watch waits for an ack before it escalates."""
_WATCH_USUAL_WAIT_S: Final = _WATCH_TIMEOUT_S / 2
"""How long a watch waits for the ack of one ping: its timeout covers a ping and a retry."""
_TIMEOUT_SHARE_MAX: Final = 0.45
"""The most of a probe interval that a direct ping may take: indirect pings need as long again."""
_VOIDED_MAX: Final = 3
"""How many times in a row a round may be voided. The next one counts."""
_STARVED_ROUND_S: Final = 0.68
"""While this process is short of CPU, a round may grow to this length, which is that of the `patient` profile."""
_RUMOUR_PROBERS: Final = 5
"""How many members probe a new suspect on average, at any cluster size."""
REST_AFTER_S: Final = 5.0
"""How long the membership must be stable before the prober rests."""


class Transmit(msgspec.Struct, frozen=True):
    """Send messages in one packet.

    `piggyback` allows queued gossip in it too. `checksum` says that the receiver supports CRCs.
    """

    to: Endpoint
    messages: tuple[Message, ...]
    piggyback: bool = True
    checksum: bool = False


class PingByStream(msgspec.Struct, frozen=True):
    """Ping over TCP until the deadline; the result is reported to stream_answered or stream_failed."""

    to: Endpoint
    ping: Ping
    deadline: float


type ProbeEffect = Transmit | PingByStream | Effect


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
    """The regular round of this probe interval."""
    WATCHED = auto()
    """The target is one of the successors that we watch."""
    RUMOUR = auto()
    """An extra round: it checks a suspect, or repeats a voided round."""


class Round(msgspec.Struct):
    """A probe in progress.

    Attributes:
        incarnation: the target's incarnation at the start of the round.
        sequence: the sequence number of the first ping, which indirect and TCP pings reuse.
        retry_at, escalate_at, deadline: the times of the steps at the top of this file. The first
            two are None if that step is done or will not happen.
        lag_allowed_s: if this process stalls for longer, a missing ack proves nothing.
        voided: how many rounds before this one were voided because of such a stall.
        asked: the names of the helpers.
        nacks_expected: how many helpers we can rely on to send a nack in time.
        nacks: how many nacks arrived, including those of helpers that we did not rely on.
    """

    target: str
    endpoint: Endpoint
    reason: Reason
    incarnation: int
    sequence: int
    started: float
    retry_at: float | None
    escalate_at: float | None
    deadline: float
    lag_allowed_s: float
    voided: int = 0
    pings: dict[int, float] = msgspec.field(default_factory=dict)  # sequence number -> send time
    asked: dict[Endpoint, str] = msgspec.field(default_factory=dict)
    nacks_expected: int = 0
    nacks: int = 0
    stream: StreamOutcome = StreamOutcome.NOT_TRIED


class Relay(msgspec.Struct):
    """A ping that we send as a helper of `requester`.

    The ping has a sequence number of ours. Our ack or nack to the requester has its number, `sequence`.
    """

    requester: Endpoint
    sequence: int
    nack_at: float | None
    expires_at: float


def pick(
    rng: Rng,
    members: Iterable[Record],
    count: int,
    wanted: Callable[[Record], bool],
) -> list[Record]:
    """Return up to `count` different records that pass `wanted`, at random."""
    candidates = [record for record in members if wanted(record)]
    return rng.sample(candidates, min(count, len(candidates)))


def _is_left_to_others(target: Record, now: float) -> bool:
    """Return whether probing a suspect would add nothing.

    That is so if it has enough accusers, and other members are checking its host (safeguards.py).
    """
    suspicion = target.suspicion
    if suspicion is None or suspicion.wants_confirmation:
        return False
    return now < suspicion.delegated_until


def _health_penalty(failed: Round) -> int:
    """Return how much a failed round counts against our own health (Lifeguard §IV-A).

    A nack shows that our network works, and each missing one suggests that the fault is ours.
    """
    if failed.nacks_expected:
        return max(0, failed.nacks_expected - failed.nacks)
    # We relied on no helper, but one may have sent a nack all the same.
    our_network_works = failed.nacks > 0
    return 0 if our_network_works else 1


def next_tick(due: float, interval_s: float, now: float) -> float:
    """Return when a periodic timer fires next. It skips missed ticks, but keeps its phase."""
    missed_ticks = (now - due) // interval_s
    return due + interval_s * (missed_ticks + 1)


class Rotation:
    """Round-robin over a shuffled list, which probes every member within two passes (SWIM §4.3)."""

    def __init__(self, members: Members, rng: Rng) -> None:
        self._members = members
        self._rng = rng
        self._names: list[str] = []
        self._index = 0
        self._generation = -1  # The value of Members.generation that `_names` reflects.

    def next(self, now: float) -> Record | None:
        """Return the next member to probe, if any. Dead members are reaped at the end of each pass."""
        self._sync_with_table()
        for _ in range(2):  # The rest of this pass, and then a new one.
            while self._index < len(self._names):
                record = self._members.get(self._names[self._index])
                self._index += 1
                if record is not None and record.state not in GONE:
                    return record
            self._members.forget_the_dead(now)
            self._sync_with_table()
            self._rng.shuffle(self._names)
            self._index = 0
        return None

    def _sync_with_table(self) -> None:
        """Insert new members at random positions, and remove reaped ones."""
        if self._generation == self._members.generation:
            return
        self._generation = self._members.generation
        in_table = {record.name for record in self._members if record is not self._members.own}
        # Keep the index just behind the members that this pass has already probed.
        already_probed = self._names[: self._index]
        self._index = len(in_table.intersection(already_probed))
        self._names = [name for name in self._names if name in in_table]
        for name in sorted(in_table.difference(self._names)):
            position = self._rng.randrange(len(self._names) + 1)
            self._names.insert(position, name)
            if position < self._index:
                self._index += 1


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
        self._config = config
        self._members = members
        self._awareness = awareness  # Our own health: 0 is best, and a round lasts score + 1 times as long.
        self._rng = rng
        self._lag = lag or LagGuard()  # Detects stalls of this process.
        self._several_keys = several_keys  # Whether members may use different encryption keys.
        self.ack_payload = b""

        # Pings in flight. Only its sequence number identifies an ack, so that must be unpredictable.
        self._sequence = rng.getrandbits(32)
        self.rounds: list[Round] = []
        self._rounds_by_sequence: dict[int, Round] = {}
        self._relays: dict[int, Relay] = {}  # By the sequence number of our own ping.

        # The schedule.
        self._rotation = Rotation(members, rng)
        self._next_probe_at: float | None = None  # None while probing is off.
        self._rests_from = 0.0  # When resting begins, unless the membership changes first.
        self._turns = 0  # Counts regular rounds, so that the successor gets every second one.
        self._successor = ""
        self._watch_at: dict[str, float] = {}  # When to probe each watched member next.
        # The values of Members.changes for which the successor and the watches were computed.
        self._successor_as_of = -1
        self._watches_as_of = -1

        # The results of earlier rounds.
        self._round_trips: dict[str, RoundTrip] = {}
        self._known_nack_senders: set[str] = set()  # Helpers whose nack has once arrived in time.
        self.loss = LossMeter()
        self._answered_since_loss = 0
        self.answered = 0
        self.voided = 0

    def start(self, now: float) -> None:
        """Start probing at a random phase, so that members started together do not probe together."""
        self._next_probe_at = None
        if self._config.probe_interval_s > 0:
            self._next_probe_at = now + self._rng.random() * self._config.probe_interval_s

    def retune(self, config: Config, now: float) -> None:
        """Apply a new configuration; running rounds keep their deadlines."""
        self._config = config
        self._watch_at.clear()
        self._watches_as_of = -1
        self._successor_as_of = -1
        self.start(now)

    @property
    def round(self) -> Round | None:
        """The regular round, if one is running."""
        for probe in self.rounds:
            if probe.reason is Reason.TURN:
                return probe
        return None

    @property
    def relays(self) -> bool:
        """Whether an indirect ping is being relayed."""
        return bool(self._relays)

    @property
    def probing(self) -> tuple[str, ...]:
        """The targets of all running rounds."""
        return tuple(probe.target for probe in self.rounds)

    # Timers.

    def tick(self, now: float) -> list[ProbeEffect]:
        """Handle due timers: nacks, retries, indirect pings, round deadlines and the next probe."""
        effects = self._tick_relays(now)
        for probe in tuple(self.rounds):
            effects += self._tick_round(probe, now)
        effects += self._tick_schedule(now)
        effects += self._tick_watches(now)
        return effects

    def _tick_round(self, probe: Round, now: float) -> list[ProbeEffect]:
        effects: list[ProbeEffect] = []
        if probe.retry_at is not None and now >= probe.retry_at:
            probe.retry_at = None
            effects += self._ping_again(probe, now)
        if probe.escalate_at is not None and now >= probe.escalate_at:
            effects += self._escalate(probe, now)
        # _escalate() may have closed the round.
        if now >= probe.deadline and probe in self.rounds:
            effects += self._expire(probe, now)
        return effects

    def _tick_schedule(self, now: float) -> list[Transmit]:
        """Start the next regular round if it is due and the last one has ended."""
        due = self._next_probe_at
        if due is None or now < due or self.round is not None:
            return []
        self._next_probe_at = next_tick(due, self._interval_s(now), now)
        return self._begin_regular_round(now)

    def _begin_regular_round(self, now: float) -> list[Transmit]:
        target = self._next_target(now)
        if target is None:
            return []
        return self._begin(target, Reason.TURN, now)

    def join_in(self, now: float) -> list[Transmit]:
        """Start the next regular round early, if it is due soon. Called when we answer a ping.

        This synchronizes the members' probes (Mirollo and Strogatz 1990), so that each process
        wakes once per interval instead of two or three times. It never delays a probe.
        """
        if self._next_probe_at is None or self.round is not None:
            return []
        interval_s = self._interval_s(now)
        is_due_soon = self._next_probe_at - now <= interval_s / 2
        if not is_due_soon:
            return []
        self._next_probe_at = now + interval_s
        return self._begin_regular_round(now)

    def wake_at(self) -> float | None:
        """Return when tick is next due."""
        if not (self.rounds or self._relays or self._watch_at):
            return self._next_probe_at
        times: list[float | None] = []
        if self.round is None:  # The next regular round cannot start while one is running.
            times.append(self._next_probe_at)
        for probe in self.rounds:
            times += [probe.retry_at, probe.escalate_at, probe.deadline]
        for relay in self._relays.values():
            times += [relay.nack_at, relay.expires_at]
        times += self._watch_at.values()
        return min((time for time in times if time is not None), default=None)

    def _is_resting(self, now: float) -> bool:
        return self._config.extensions.rest_interval_s > 0 and now >= self._rests_from

    def _interval_s(self, now: float) -> float:
        if self._is_resting(now):
            return self._config.extensions.rest_interval_s
        return self._config.probe_interval_s

    def _next_target(self, now: float) -> Record | None:
        """Return the target of the next regular round: the successor, or the next in the rotation."""
        self._turns += 1
        # Rounds are rare while we rest, or are short of CPU. The successor then gets them all.
        rounds_are_rare = self._is_resting(now) or self._lag.usual_s > self._config.probe_timeout_s
        is_successors_turn = self._turns % 2 == 1 or rounds_are_rare
        if self._config.extensions.successor_turns and is_successors_turn:
            successor = self._unsuspected_successor()
            if successor is not None:
                return successor
        target = self._rotation.next(now)
        if target is None or _is_left_to_others(target, now):
            return None
        return target

    def _unsuspected_successor(self) -> Record | None:
        # Computed only when needed, because the table changes constantly at startup.
        if self._successor_as_of != self._members.changes:
            self._successor_as_of = self._members.changes
            # Suspects are already being probed, and their successors may have died with them.
            names = self._successors(1, skipping={*GONE, State.SUSPECT})
            self._successor = names[0] if names else ""
        return self._members.get(self._successor)

    def _successors(self, count: int, *, skipping: Container[State] = GONE) -> tuple[str, ...]:
        names = (record.name for record in self._members if record.state not in skipping)
        return successors(self._config.name, names, count)

    def follow_table(self, now: float) -> None:
        """Stop resting and update the watches, because the member table has changed."""
        extensions = self._config.extensions
        if extensions.rest_interval_s:
            self._stop_resting(now)  # Other members may have failed too.
        if extensions.watchers and self._watches_as_of != self._members.changes:
            self._watches_as_of = self._members.changes
            self._update_watches(now)

    def _stop_resting(self, now: float) -> None:
        self._rests_from = now + REST_AFTER_S
        if self._next_probe_at is not None:
            self._next_probe_at = min(self._next_probe_at, now + self._config.probe_interval_s)

    def _update_watches(self, now: float) -> None:
        """Watch the current successors. Those that were already watched keep their schedule."""
        extensions = self._config.extensions
        old_schedule = self._watch_at
        self._watch_at = {}
        for name in self._successors(extensions.watchers):
            random_start = now + self._rng.random() * extensions.watch_interval_s
            self._watch_at[name] = old_schedule.get(name, random_start)

    def _tick_watches(self, now: float) -> list[ProbeEffect]:
        effects: list[ProbeEffect] = []
        interval_s = self._config.extensions.watch_interval_s
        for name, due in self._watch_at.items():
            if now < due:
                continue
            self._watch_at[name] = next_tick(due, interval_s, now)
            target = self._members.get(name)
            in_progress = [probe.target for probe in self.rounds if probe.reason is Reason.WATCHED]
            if target is not None and name not in in_progress:
                effects += self._begin(target, Reason.WATCHED, now)
        return effects

    # Rounds.

    def heard_rumour(self, target: Record, now: float) -> list[Transmit]:
        """Possibly probe a member that another one suspects, so that about five members do in total."""
        is_chosen = self._rng.random() * len(self._members) < _RUMOUR_PROBERS
        return self.verify(target, now) if is_chosen else []

    def verify(self, target: Record, now: float) -> list[Transmit]:
        """Probe a member at once, unless it is being probed or probing is off."""
        if self._next_probe_at is None or target.name in self.probing:
            return []
        return self._begin(target, Reason.RUMOUR, now)

    def round_s(self) -> float:
        """Return the maximum duration of an extra round that starts now."""
        return self._length_s(Reason.RUMOUR)

    def _length_s(self, reason: Reason) -> float:
        """Return how long a round that starts now waits for an ack."""
        normal_s = self._duration_s(reason)
        scaled_s = self._awareness.scaled(normal_s)
        if not (self._lag.usual_s and self._config.safeguards):
            return scaled_s
        # The target may be as short of CPU as we are. But the stalls delay every step anyway, and
        # with safeguards a wrong suspicion is harmless, because the target's kernel answers for it.
        limit_s = max(normal_s, _STARVED_ROUND_S)
        return min(scaled_s + self._lag.usual_s, limit_s)

    def _uses_watch_timings(self, reason: Reason) -> bool:
        """With watches enabled, extra rounds use the short timings of watches too."""
        return self._config.extensions.watchers > 0 and reason is not Reason.TURN

    def _duration_s(self, reason: Reason) -> float:
        if self._uses_watch_timings(reason):
            return WATCH_VERDICT_S
        return self._config.probe_interval_s

    def _timeout_s(self, target: Record, reason: Reason) -> float:
        """Return the time after which a ping counts as unanswered."""
        if self._uses_watch_timings(reason):
            default_s = _WATCH_TIMEOUT_S
            limit_s = _WATCH_TIMEOUT_S
        else:
            default_s = self._config.probe_timeout_s
            limit_s = _TIMEOUT_SHARE_MAX * self._config.probe_interval_s
        round_trip = self._round_trips.get(target.name)
        if round_trip is None or not self._config.extensions.adaptive_timeout:
            return default_s
        return min(round_trip.timeout_s, limit_s)

    def _lag_allowed_s(self, reason: Reason) -> float:
        """Return the longest harmless stall of this process: a quarter of the usual wait for an ack."""
        if self._uses_watch_timings(reason):
            return self._awareness.scaled(_WATCH_USUAL_WAIT_S) / 4
        return self._awareness.scaled(self._config.probe_timeout_s) / 4

    def _begin(self, target: Record, reason: Reason, now: float, voided: int = 0) -> list[Transmit]:
        timeout_s = self._timeout_s(target, reason)
        ping = self._new_ping(target.name)
        probe = Round(
            target=target.name,
            endpoint=target.endpoint,
            reason=reason,
            incarnation=target.incarnation,
            sequence=ping.sequence,
            started=now,
            retry_at=now + timeout_s / 2 if self._config.extensions.retry else None,
            escalate_at=now + timeout_s,
            deadline=now + self._length_s(reason),
            lag_allowed_s=self._lag_allowed_s(reason),
            voided=voided,
        )
        self.rounds.append(probe)
        return [self._send_ping(probe, target, ping, now)]

    def _ping_again(self, probe: Round, now: float) -> list[ProbeEffect]:
        target = self._members.get(probe.target)
        if target is None:
            return []
        target.missed = True  # If there are several keys, keying.py now tries all of them.
        return [self._send_ping(probe, target, self._new_ping(target.name), now)]

    def _send_ping(self, probe: Round, target: Record, ping: Ping, now: float) -> Transmit:
        probe.pings[ping.sequence] = now
        self._rounds_by_sequence[ping.sequence] = probe
        if target.state is State.SUSPECT:
            # Tell it of the suspicion: an ack does not end that, only its refutation does.
            accusation = Suspect(target.incarnation, target.name, self._config.name)
            checksum = target.protocol_max() >= _CRC_SINCE
            return Transmit(target.endpoint, (ping, accusation), piggyback=False, checksum=checksum)
        return Transmit(target.endpoint, (ping,))

    def _escalate(self, probe: Round, now: float) -> list[ProbeEffect]:
        """Try other paths to a target that has not answered: indirect pings, and a TCP ping."""
        probe.retry_at = None
        probe.escalate_at = None
        target = self._members.get(probe.target)
        if target is None:
            return []
        if _is_left_to_others(target, now):
            self._close(probe)
            return []
        effects: list[ProbeEffect] = []
        if self._several_keys and len(probe.pings) == 1:
            # The only ping so far may have been encrypted with the wrong key.
            effects += self._ping_again(probe, now)
        own = self._members.own

        def can_relay(record: Record) -> bool:
            return record is not own and record is not target and record.state is State.ALIVE

        for helper in pick(self._rng, self._members, self._config.indirect_checks, can_relay):
            effects.append(self._request_indirect_ping(probe, target, helper))
        if self._config.stream_pings and target.protocol_max() >= _STREAM_PING_SINCE:
            probe.stream = StreamOutcome.SILENT
            ping = Ping(probe.sequence, target.name, own.address, own.port, own.name)
            effects.append(PingByStream(target.endpoint, ping, probe.deadline))
        return effects

    def _request_indirect_ping(self, probe: Round, target: Record, helper: Record) -> Transmit:
        supports_nacks = helper.protocol_max() >= _NACK_SINCE
        # hashicorp/memberlist sends its nacks too late to count. So with `proven_nacks`, we expect
        # one only from a member whose nack has arrived in time before.
        needs_proof = self._config.extensions.proven_nacks
        is_punctual = not needs_proof or helper.name in self._known_nack_senders
        if supports_nacks and is_punctual:
            probe.nacks_expected += 1
        probe.asked[helper.endpoint] = helper.name
        own = self._members.own
        request = IndirectPing(
            probe.sequence,
            target.address,
            target.port,
            target.name,
            supports_nacks,
            own.address,
            own.port,
            own.name,
        )
        return Transmit(helper.endpoint, (request,))

    def _close(self, probe: Round) -> None:
        """Forget a round, so that late acks for it are ignored."""
        self.rounds.remove(probe)
        for sequence in probe.pings:
            self._rounds_by_sequence.pop(sequence, None)

    def _succeed(self, probe: Round, now: float, *, first_ping_answered: bool) -> list[ProbeEffect]:
        self._close(probe)
        self.answered += 1
        self._awareness.adjust(-1)  # A lower score is healthier.
        self.loss.note(now, answered=first_ping_answered)
        if self._config.report_impairments:
            return self._report_lost_ping(probe, first_ping_answered=first_ping_answered)
        return []

    def _report_lost_ping(self, probe: Round, *, first_ping_answered: bool) -> list[ProbeEffect]:
        if first_ping_answered:
            self._answered_since_loss += 1
            return []
        target = self._members.get(probe.target)
        if target is None:
            return []
        event = PingLost(target.seen(), self._answered_since_loss)
        self._answered_since_loss = 0
        return [Notify(event)]

    def _expire(self, probe: Round, now: float) -> list[ProbeEffect]:
        """Finish a round that got no ack by UDP."""
        if probe.stream is StreamOutcome.ANSWERED:
            return self._succeed(probe, now, first_ping_answered=False)
        self._close(probe)
        target = self._members.get(probe.target)
        # After a long stall or a clock jump, LagGuard allows no verdicts until `judging_from`.
        recovering_from_stall = now < self._lag.judging_from
        is_doubtful = recovering_from_stall or self._lag.stalled(probe.started, probe.lag_allowed_s)
        if is_doubtful and probe.voided < _VOIDED_MAX:
            return self._void(probe, target, now)
        if target is not None and target.incarnation != probe.incarnation:
            return []  # It has refuted or rejoined since the round began.
        self._awareness.adjust(_health_penalty(probe))
        if target is None:
            return []
        return self._accuse(target, probe, now)

    def _accuse(self, target: Record, probe: Round, now: float) -> list[ProbeEffect]:
        """Suspect the target of a failed round, and note if its host refused the TCP ping."""
        suspected_since = now
        if self._lag.usual_s:  # The round may have ended late, and the target has had that time to answer.
            suspected_since = max(probe.deadline, now - self._duration_s(probe.reason))
        effects = self._members.accuse(target, suspected_since)
        port_is_closed = probe.stream is StreamOutcome.REFUSED
        if port_is_closed and target.suspicion is not None and self._config.extensions.kernel_check:
            target.suspicion.process_gone = True
        return list(effects)

    def _void(self, probe: Round, target: Record | None, now: float) -> list[ProbeEffect]:
        """Void and repeat a round because this process stalled: its ack may just be unread."""
        self.voided += 1
        self._awareness.adjust(1)
        if target is None or target.state in GONE:
            return []
        is_probed_anyway = probe.reason is Reason.WATCHED or probe.target in self.probing
        if is_probed_anyway:
            return []
        return list(self._begin(target, Reason.RUMOUR, now, voided=probe.voided + 1))

    def _tick_relays(self, now: float) -> list[ProbeEffect]:
        effects: list[ProbeEffect] = []
        for sequence, relay in list(self._relays.items()):
            if relay.nack_at is not None and now >= relay.nack_at:
                relay.nack_at = None
                effects.append(Transmit(relay.requester, (Nack(relay.sequence),)))
            if now >= relay.expires_at:
                del self._relays[sequence]
        return effects

    # Messages.

    def pinged(self, ping: Ping, reply_to: Endpoint) -> list[Transmit]:
        """Answer a ping, unless it names another member."""
        if self.is_for_another(ping):
            return []
        ack = Ack(ping.sequence, self.ack_payload)
        return [Transmit(reply_to, (ack,))]

    def is_for_another(self, ping: Ping) -> bool:
        """Return whether the ping is meant for a member of another name."""
        return ping.node not in {"", self._config.name}

    def asked_to_ping(self, request: IndirectPing, reply_to: Endpoint, now: float) -> list[ProbeEffect]:
        """Relay an indirect ping, unless _RELAYS_MAX are already in progress."""
        if len(self._relays) >= _RELAYS_MAX:
            return []
        ping = self._new_ping(request.node)
        timeout_s = self._config.probe_timeout_s
        relay = Relay(reply_to, request.sequence, nack_at=None, expires_at=now + timeout_s)
        if request.nack:
            # Send the nack after a fraction of the timeout, while the requester is still waiting.
            relay.nack_at = now + self._config.relay_patience * timeout_s
        self._relays[ping.sequence] = relay
        target = Endpoint.of(request.target, request.port or self._config.bind_port)
        return [Transmit(target, (ping,))]

    def acked(
        self,
        sequence: int,
        now: float,
        source: Endpoint | None = None,
        payload: bytes = b"",
    ) -> list[ProbeEffect]:
        """Handle an ack: finish its round, or forward it to the member that requested the ping."""
        probe = self._rounds_by_sequence.get(sequence)
        if probe is None:
            return self._forward_ack(sequence)
        has_escalated = probe.escalate_at is None
        was_relayed = has_escalated and source != probe.endpoint
        if was_relayed:  # It came through a helper, so it says nothing about the direct round-trip time.
            return self._succeed(probe, now, first_ping_answered=False)
        answers_first_ping = sequence == probe.sequence
        effects = self._succeed(probe, now, first_ping_answered=answers_first_ping)
        round_trip_s = now - probe.pings[sequence]
        return effects + self._record_round_trip(probe, round_trip_s, payload)

    def _forward_ack(self, sequence: int) -> list[ProbeEffect]:
        relay = self._relays.pop(sequence, None)
        if relay is None:
            return []
        return [Transmit(relay.requester, (Ack(relay.sequence),))]

    def _record_round_trip(
        self,
        probe: Round,
        round_trip_s: float,
        payload: bytes,
    ) -> list[ProbeEffect]:
        target = self._members.get(probe.target)
        if target is None:
            return []
        if target.name in self._round_trips:
            self._round_trips[target.name].add(round_trip_s)
        else:
            self._forget_reaped_members()
            self._round_trips[target.name] = RoundTrip(round_trip_s)
        if self._config.report_pings:
            return [Notify(PingCompleted(target.seen(), round_trip_s, payload))]
        return []

    def _forget_reaped_members(self) -> None:
        in_table = {record.name for record in self._members}
        for name in self._round_trips.keys() - in_table:
            del self._round_trips[name]
        self._known_nack_senders &= in_table

    def nacked(self, sequence: int, source: Endpoint | None = None) -> None:
        """Count a nack. It proves that our own network works, and does not end the round."""
        probe = self._rounds_by_sequence.get(sequence)
        if probe is None:
            return
        probe.nacks += 1
        if source is not None and source in probe.asked:
            self._known_nack_senders.add(probe.asked[source])

    def refused(self, to: Endpoint, now: float) -> None:
        """Escalate immediately because a ping could not be sent."""
        for probe in self.rounds:
            if probe.endpoint == to and probe.escalate_at is not None:
                probe.escalate_at = now

    # The results of TCP pings.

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
        probe = self._rounds_by_sequence.get(sequence)
        if probe is not None:
            probe.stream = outcome

    def _new_ping(self, node: str) -> Ping:
        self._sequence = (self._sequence + 1) % _SEQUENCES
        own = self._members.own
        return Ping(self._sequence, node, own.address, own.port, own.name)
