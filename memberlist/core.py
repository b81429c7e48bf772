"""The memberlist state machine: it takes inputs and the current time, and returns effects.

It dispatches inputs to members, probe, suspicion_resolver, exchange and outbox, schedules gossip and push/pull, and applies
profile changes. It uses no socket, clock, log or global random state: agent.py and the simulation provide those.

Messages are handled as they arrive. Go queues them because a lock guards its member table; here the socket's receive buffer is
the only queue.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from memberlist import push_pull, wire
from memberlist.awareness import Awareness
from memberlist.broadcast import BroadcastQueue
from memberlist.config import Config, lone_detection_time_max_s
from memberlist.effects import (
    BePatient,
    BroadcastMessage,
    Cause,
    Effect,
    Endpoint,
    Input,
    Join,
    Leave,
    LeaveSpread,
    Left,
    LivenessChecked,
    MessageReceived,
    Notify,
    PacketReceived,
    PacketRefused,
    ProfileChanged,
    Rejected,
    SendMessage,
    SendReliably,
    SetUserState,
    StreamAccepted,
    StreamConnected,
    StreamEnded,
    StreamReceived,
    UpdateMeta,
)
from memberlist.errors import WireError
from memberlist.exchange import Exchanges
from memberlist.isolation import Isolation
from memberlist.keying import Keying
from memberlist.keyring import Keyring
from memberlist.lag import LagGuard
from memberlist.limits import SourceLimit
from memberlist.members import GONE, NO_VETOES, Members, Record, Vetoes
from memberlist.messages import Ack, Alive, Dead, Gossip, IndirectPing, Message, Nack, Ping, State, Suspect, UserMessage
from memberlist.outbox import Outbox, room_for_gossip
from memberlist.packet import PART_OVERHEAD, Envelope, open_packet
from memberlist.probe import PingByStream, ProbeEffect, Prober, Transmit, pick
from memberlist.profile_fallback import in_effect
from memberlist.profiles import PROFILES
from memberlist.rng import Rng
from memberlist.safeguards import Safeguards
from memberlist.suspicion_resolver import SuspicionResolver

_CRC_SINCE: Final = 5  # the first protocol version with checksums
_REPORT_GAP_S: Final = 10.0
_NOTED_LAG_SHARE: Final = 0.1  # fraction of the probe interval; shorter stalls are ignored
_ADDRESS_LENGTHS: Final = (4, 16)


class Core:
    """One member. `port` is its bound port; `nonces` returns 12 fresh, unpredictable bytes per call.

    A call later than wake_at() counts as a stall of this process. With loop_guard, probes that overlap a stall are discarded.
    """

    def __init__(
        self,
        config: Config,
        port: int,
        *,
        keyring: Keyring | None,
        rng: Rng,
        nonces: Callable[[], bytes],
        vetoes: Vetoes = NO_VETOES,
    ) -> None:
        envelope = Envelope(
            config.label,
            keyring,
            verify_incoming=config.verify_incoming,
            encrypt_outgoing=config.encrypt_outgoing,
            compress_outgoing=config.compress_outgoing,
            padded=config.protocol_version == 1,
        )
        self._given = config
        self._config = config
        self.profile = config.profile
        """The active profile; "" for fixed timings."""
        self.isolation = Isolation()
        self.lag = LagGuard()
        self._promised: float | None = None
        self._last_call = 0.0
        self._seen_changes = -1
        self._seen_lossy = False
        self._seen_backing_off = False
        self._patience = ""
        self._asks_others = False
        self._limit = SourceLimit()
        self._room_for_answers: int | None = None  # bytes left for replies to an unknown sender; None if unlimited
        self._rng = rng
        self._envelope = envelope
        self._queue = BroadcastQueue(bytes_max=room_for_gossip(config, envelope) - PART_OVERHEAD)
        self._awareness = Awareness(config.awareness_max)
        any_key = keyring is not None and keyring.per_member
        self.members = Members(config, config.advertise_port or port, self._queue, self._awareness, vetoes, any_key=any_key)
        self._keying = Keying(keyring, self.members)
        self._prober = Prober(config, self.members, self._awareness, rng, self.lag, several_keys=any_key)
        self._resolver = SuspicionResolver(config, self.members, self.lag)
        self._safeguards = Safeguards(config, self.members) if config.safeguards else None
        self._exchanges = Exchanges(config, self.members, self._prober, envelope, nonces, self._keying)
        self._outbox = Outbox(config, self.members, self._queue, envelope, nonces, self._keying)
        self._gossip_at: float | None = None
        self._push_pull_at: float | None = None
        self._leave_unreported = False
        self._reported: dict[str, float] = {}
        self.rejections: Counter[str] = Counter()  # keyed by the reason's prefix, up to the colon

    @property
    def probes_answered(self) -> int:
        """How many probes of this member were answered since it started."""
        return self._prober.answered

    @property
    def probes_voided(self) -> int:
        """How many probes were discarded because this process stalled."""
        return self._prober.voided

    @property
    def pings_lost(self) -> float | None:
        """The recent loss rate of first pings; None with too few samples."""
        return self._prober.loss.share()

    @property
    def heard_at(self) -> float | None:
        """When the last packet arrived; None without Config.safeguards."""
        return None if self._safeguards is None else self._safeguards.heard_at

    @property
    def health(self) -> int:
        """The local health score, from 0 (healthy) to awareness_max - 1."""
        return self._awareness.score

    def refusals(self) -> dict[str, int]:
        """Return the number of rejected packets, streams and well-formed messages, by kind."""
        return dict(self.rejections) | {f"Statement ({why})": count for why, count in self.members.refused.items()}

    def start(self, now: float) -> list[Effect]:
        """Start the periodic timers, each at a random phase. Nothing is sent until there is another member."""
        self.members.own.since = now
        self.members.announce()
        self._prober.start(now)
        self._start_gossip(now)
        if self._config.push_pull_interval_s > 0:
            self._push_pull_at = now + self._rng.random() * self._config.push_pull_interval_s
        return []

    def _start_gossip(self, now: float) -> None:
        interval_s = self._config.gossip_interval_s
        self._gossip_at = now + self._rng.random() * interval_s if interval_s > 0 else None

    def handle(self, event: Input, now: float) -> list[Effect]:
        """Handle an input and return its effects."""
        now = self._served(now)
        return self._with_consequences(self._handle(event, now), now)

    def _handle(self, event: Input, now: float) -> list[Effect]:
        match event:
            case PacketReceived():
                return self._packet(event, now)
            case PacketRefused(to=to):
                self._prober.refused(to, now)
            case StreamAccepted():
                return self._limited(self._exchanges.accepted(event, now), now)
            case StreamConnected():
                return self._exchanges.connected(event)
            case StreamReceived():
                return self._limited(self._exchanges.received(event, now), now)
            case StreamEnded():
                return self._exchanges.ended(event)
            case Join(token=token, seed=seed, limit_s=limit_s):
                return self._exchanges.join(token, seed, now, limit_s)
            case Leave():
                self.members.leave(now)
                self._leave_unreported = True
            case UpdateMeta(meta=meta):
                self.members.set_meta(meta)
            case BePatient():
                self._patience, self._asks_others = event.reason, event.ask_others
                return self._choose_profile(now)
            case LivenessChecked(check=check, outcome=outcome):
                if self._safeguards is not None:
                    self._safeguards.checked(check, outcome, now)
                return self._resolver.checked(check, outcome, now)
            case SendMessage(to=to, payload=payload):
                return [*self._outbox.packet(Transmit(to, (UserMessage(payload),), piggyback=False), now)]
            case SendReliably(to=to, payload=payload):
                return self._exchanges.send(to, payload, now)
            case BroadcastMessage(payload=payload):
                self._outbox.broadcast(payload)
            case SetUserState(state=state, ack_payload=ack_payload):
                self._exchanges.user_state = state
                self._prober.ack_payload = ack_payload
        return []

    # Timers.

    def tick(self, now: float) -> list[Effect]:
        """Do everything that is due by now."""
        now = self._served(now)
        effects = self._resolver.tick(now)
        effects += self._carried_out(self._prober.tick(now), now)
        effects += self._exchanges.tick(now)
        if self._safeguards is not None:
            effects += self._safeguards.tick(now)
        if self._gossip_at is not None and now >= self._gossip_at:
            interval_s = self._config.gossip_interval_s
            self._gossip_at += interval_s * (1 + (now - self._gossip_at) // interval_s)
            effects += self._gossip(now)
        if self._push_pull_at is not None and now >= self._push_pull_at:
            self._push_pull_at = now + push_pull.interval_s(self._config.push_pull_interval_s, len(self.members))
            effects += self._push_pull(now)
        return self._with_consequences(effects, now)

    def wake_at(self) -> float | None:
        """Return when to call tick() next; None if nothing is scheduled."""
        times = [self._exchanges.wake_at(), None if self._safeguards is None else self._safeguards.wake_at()]
        if self.members.suspects():
            times.append(self._resolver.wake_at())
        if len(self.members) > 1 or self._prober.relays:
            times += [self._prober.wake_at(), self._push_pull_at]
            if self._outbox.has_gossip():
                times.append(self._gossip_at)
        self._promised = min([time for time in times if time is not None], default=None)
        return self._promised

    def awaits_answers(self) -> bool:
        """Return whether an unread packet in the socket could change the result of tick()."""
        return bool(self._prober.rounds or self.members.suspects())

    def _served(self, now: float) -> float:
        """Record how late this call is, and return a time that never goes backwards."""
        extensions = self._config.extensions
        if not extensions.loop_guard:
            return now
        interval_s = extensions.watch_interval_s if extensions.watchers else self._config.probe_interval_s
        now = self.lag.clamped(now, interval_s)
        # Work that became due during the last call could not start before that call ended.
        due = None if self._promised is None else max(self._promised, self._last_call)
        self.lag.served(due, now, interval_s=interval_s, worth_noting_s=_NOTED_LAG_SHARE * interval_s)
        self._promised, self._last_call = None, now
        return now

    # Reactions to membership changes.

    def _with_consequences(self, effects: list[Effect], now: float) -> list[Effect]:
        """Append the effects that follow from changed membership or packet loss."""
        self.members.ask_patience(asks=self._asks_others or (self._safeguards is not None and self._safeguards.found_slow_link))
        if self._safeguards is not None and self.members.changes != self._seen_changes:
            self._safeguards.follow(effects, now)
        backing_off = self._safeguards is not None and self._safeguards.backing_off_until is not None
        state = self.members.changes, self._prober.loss.lossy, backing_off
        if state != (self._seen_changes, self._seen_lossy, self._seen_backing_off):
            self._seen_changes, self._seen_lossy, self._seen_backing_off = state
            effects += self._guard_partition(effects, now)
            effects += self._choose_profile(now)
            self._prober.follow_table(now)
        effects += self._urgent(now)
        if self._leave_unreported and (self.members.leave_is_spread() or self.members.alone()):
            self._leave_unreported = False
            effects.append(LeaveSpread())
        return effects

    def _guard_partition(self, effects: Iterable[Effect], now: float) -> list[Effect]:
        living = self.members.living()
        failures = sum(
            isinstance(effect, Notify) and isinstance(effect.event, Left) and effect.event.cause is Cause.FAILED
            for effect in effects
        )
        hears_nobody = self._safeguards is not None and self._safeguards.hears_nobody(now)
        said: list[Effect] = []
        for before in range(living + failures, living, -1):
            window_s = lone_detection_time_max_s(self._config, before)
            said += [Notify(event) for event in self.isolation.failed(before, window_s, now, hears_nobody=hears_nobody)]
        return said if hears_nobody else [*said, *(Notify(event) for event in self.isolation.counted(living))]

    def _choose_profile(self, now: float) -> list[Effect]:
        given = self._given.profile
        if not given:
            return []
        lossy = self._seen_lossy and self._given.extensions.loss_fall_back
        asking = self.members.asking_patience()
        patience = (self._patience or (asking and f"{asking} asks for patience")) if self._given.grants_patience else ""
        foreign = self.members.foreign()
        chosen, reason = in_effect(given, foreign=foreign, lossy=lossy, backing_off=self._seen_backing_off, patience=patience)
        if chosen == self.profile:
            return []
        self.profile = chosen
        self._config = self._given if chosen == given else PROFILES[chosen].applied(self._given)
        self.members.retune(self._config)
        self._resolver.retune(self._config)
        if self._safeguards is not None:
            self._safeguards.retune(self._config)
        self._prober.retune(self._config, now)
        self._start_gossip(now)
        return [Notify(ProfileChanged(chosen, given, reason))]

    def _urgent(self, now: float) -> list[Effect]:
        """Send the messages that cannot wait for gossip: to one member, or to all living members and the one concerned."""
        urgent = self.members.take_urgent()
        if not urgent:
            return []
        own = self.members.own
        effects: list[Effect] = []
        for record in self.members:
            if record is own:
                continue
            statements: list[Gossip] = []
            for one in urgent:
                to_all = one.to is None and (record.state not in GONE or one.statement.node == record.name)
                if (to_all or one.to == record.endpoint) and one.statement not in statements:
                    statements.append(one.statement)
            checksum = record.protocol_max() >= _CRC_SINCE
            effects += self._outbox.urgent(record.endpoint, statements, now, checksum=checksum)
        return effects

    # Gossip and push/pull.

    def _gossip(self, now: float) -> list[Effect]:
        """Gossip to a few random members, including recently dead ones so that they can refute (SWIM §4.1)."""
        own, window_s = self.members.own, self._config.gossip_to_the_dead_s

        def hears(record: Record) -> bool:
            if record is own or record.state is State.LEFT:
                return False
            return record.state is not State.DEAD or now - record.since <= window_s

        effects: list[Effect] = []
        if not self._outbox.has_gossip():
            return effects
        for record in pick(self._rng, self.members, self._config.gossip_nodes, hears):
            packets = self._outbox.gossip(record.endpoint, now, checksum=record.protocol_max() >= _CRC_SINCE)
            if not packets:
                break
            effects += packets
        return effects

    def _push_pull(self, now: float) -> list[Effect]:
        own = self.members.own
        partners = pick(self._rng, self.members, 1, lambda r: r is not own and r.state is State.ALIVE)
        return [effect for partner in partners for effect in self._exchanges.push_pull(partner.endpoint, now)]

    # Packets.

    def _packet(self, event: PacketReceived, now: float) -> list[Effect]:
        sender = self.members.at(event.source)
        if sender is None and self._limit.exhausted(event.source.address, now):
            return self._limited([Notify(Rejected(event.source, "RateLimited: too many packets from an unknown sender"))], now)
        try:
            opened = open_packet(event.data, self._envelope)
        except WireError as problem:
            if sender is None:
                self._limit.spend(event.source.address, now)
            return self._rejected(event.source, problem, now)
        self._keying.heard(sender, opened.key, now)
        effects: list[Effect] = []
        self._room_for_answers = None
        if sender is None and not self._trusted():
            self._limit.spend(event.source.address, now)
            self._room_for_answers = len(event.data)
        if sender is not None:
            effects += self._heard_from(sender, now)
        for lost in opened.problems:
            effects += self._rejected(event.source, lost, now)
        for data in opened.messages:
            try:
                message = wire.decode(data)
            except WireError as problem:
                effects += self._rejected(event.source, problem, now)
                continue
            effects += self._message(message, event.source, now, opened.key)
        return effects

    def _heard_from(self, sender: Record, now: float) -> list[Effect]:
        """Fetch the gossip that this member missed while it was cut off, and probe a suspect once more before it can die."""
        effects: list[Effect] = []
        if self._safeguards is not None and self._safeguards.heard(sender, now):
            effects += self._exchanges.push_pull(sender.endpoint, now)
        if self._config.extensions.evidence_hold and sender.suspicion is not None:
            sender.suspicion.heard(now, self._prober.round_s())
            effects += self._carried_out(self._prober.verify(sender, now), now)
        return effects

    def _declared_dead(self, verdict: Dead, now: float) -> list[Effect]:
        accused = self.members.get(verdict.node)
        if accused is not None and self._keying.passed_on(verdict, now):
            return self._exchanges.push_pull(accused.endpoint, now)  # Its refutation may have been lost.
        if self._safeguards is not None and self._safeguards.doubts(verdict, now):
            effects = self._suspected(Suspect(verdict.incarnation, verdict.node, verdict.accuser), now)
            if accused is not None and verdict.incarnation >= accused.incarnation:
                self._safeguards.dispute(verdict.node, now)
            return effects
        return self.members.dead(verdict, now)

    def _suspected(self, heard: Suspect, now: float) -> list[Effect]:
        """Handle a suspect message. While confirmations are needed, possibly probe the suspect too."""
        record = self.members.get(heard.node)
        if record is not None and self._keying.passed_on(heard, now):
            return self._carried_out(self._prober.heard_rumour(record, now), now)
        before = None if record is None or record.suspicion is None else record.suspicion.confirmations
        effects = self.members.suspect(heard, now)
        if record is None or record.suspicion is None or not self._config.extensions.probe_on_rumour:
            return effects
        wanted = before is None or (record.suspicion.confirmations > before and record.suspicion.wants_confirmation)
        if wanted:
            effects += self._carried_out(self._prober.heard_rumour(record, now), now)
        return effects

    def _message(self, message: Message, source: Endpoint, now: float, key: bytes | None) -> list[Effect]:
        match message:
            case Ping():
                return self._pinged(message, source, now, key)
            case IndirectPing():
                return self._indirect_ping(message, source, now)
            case Ack(sequence=sequence, payload=payload):
                return self._carried_out(self._prober.acked(sequence, now, source, payload), now)
            case Nack(sequence=sequence):
                self._prober.nacked(sequence, source)
            case Suspect():
                return self._suspected(message, now)
            case Alive(port=port):
                meant = self._config.port_of(port)
                return self.members.alive(message if meant == port else replace(message, port=meant), now)
            case Dead():
                return self._declared_dead(message, now)
            case UserMessage(payload=payload):
                return [Notify(MessageReceived(source, payload))]
            case _:
                pass
        return []

    def _pinged(self, ping: Ping, source: Endpoint, now: float, key: bytes | None) -> list[Effect]:
        """Reply with the ping's key. With `sync_probes`, possibly start this member's next probe too."""
        answer = self._prober.pinged(ping, self._reply_to(ping, source))
        if not answer or not self._config.extensions.sync_probes or self._room_for_answers is not None:
            return self._answer(answer, now, key)
        own = self._prober.join_in(now)
        if own and own[0].to == answer[0].to and own[0].piggyback:
            return self._carried_out([replace(own[0], messages=(*answer[0].messages, *own[0].messages))], now, key)
        return [*self._carried_out(answer, now, key), *self._carried_out(own, now)]

    def _answer(self, wanted: Iterable[ProbeEffect], now: float, key: bytes | None) -> list[Effect]:
        """Reply to a ping. Without encryption, an unknown sender gets no more bytes than it sent, to prevent amplification."""
        if self._room_for_answers is None:
            return self._carried_out(wanted, now, key)
        effects: list[Effect] = []
        for effect in wanted:
            if isinstance(effect, Transmit):
                for packet in self._outbox.packet(replace(effect, piggyback=False), now, key):
                    if len(packet.data) <= self._room_for_answers:
                        self._room_for_answers -= len(packet.data)
                        effects.append(packet)
                    else:
                        self.rejections["Reflection"] += 1
        return effects

    def _indirect_ping(self, request: IndirectPing, source: Endpoint, now: float) -> list[Effect]:
        if len(request.target) not in _ADDRESS_LENGTHS:
            return []
        request = replace(request, port=self._config.port_of(request.port))
        target = Endpoint.of(request.target, request.port)
        if self._room_for_answers is not None or not (self._trusted() or self.members.knows(target)):
            self.rejections["Relay"] += 1
            return []
        return self._carried_out(self._prober.asked_to_ping(request, self._reply_to(request, source), now), now)

    def _reply_to(self, message: Ping | IndirectPing, source: Endpoint) -> Endpoint:
        """Return the reply address: the one in the message, or else the packet's source.

        Without encryption the message's address can be forged, so it must belong to a known member.
        """
        if len(message.source_address) not in _ADDRESS_LENGTHS or not message.source_port:
            return source
        named = Endpoint.of(message.source_address, message.source_port)
        return named if self._trusted() or self.members.knows(named) else source

    def _trusted(self) -> bool:
        return self._envelope.keyring is not None and self._envelope.verify_incoming

    def _carried_out(self, wanted: Iterable[ProbeEffect], now: float, key: bytes | None = None) -> list[Effect]:
        """Turn the prober's effects into packets and streams. `key` is that of the request being answered."""
        effects: list[Effect] = []
        for effect in wanted:
            match effect:
                case Transmit():
                    effects += self._outbox.packet(effect, now, key)
                case PingByStream():
                    effects += self._exchanges.ping(effect, now)
                case _:
                    effects.append(effect)
        return effects

    # Reports of dropped packets.

    def _rejected(self, source: Endpoint, problem: WireError, now: float) -> list[Effect]:
        return self._limited([Notify(Rejected(source, f"{type(problem).__name__}: {problem}"))], now)

    def _limited(self, effects: list[Effect], now: float) -> list[Effect]:
        """Count rejections, and report each kind at most once in ten seconds."""
        passed: list[Effect] = []
        for effect in effects:
            if isinstance(effect, Notify) and isinstance(effect.event, Rejected):
                kind = effect.event.reason.partition(":")[0]
                self.rejections[kind] += 1
                if now - self._reported.get(kind, now - _REPORT_GAP_S) < _REPORT_GAP_S:
                    continue
                self._reported[kind] = now
            passed.append(effect)
        return passed
