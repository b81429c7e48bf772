"""The memberlist state machine: it takes inputs and the current time, and returns effects.

It uses no socket, clock, log or global random state: agent.py and the simulation provide those.
An "effect" is something for them to do, such as sending a packet or notifying the application.

Core schedules gossip (news by UDP, to a few members) and push/pull (the whole member table by TCP,
with one member). It dispatches everything else to its parts:

    Members            the member table, which applies alive, suspect and dead messages
    Prober             pings, acks and indirect pings
    SuspicionResolver  declares a suspect dead when its timer expires
    Exchanges          everything over TCP ("streams"): joins, push/pull and fallback pings
    Outbox             builds UDP packets, and piggybacks gossip on them
    Keying             chooses the encryption key, if members have different ones
    Safeguards         optional checks against wrongly declared deaths
    LagGuard           detects stalls of this process, so that we do not blame others for them
    Isolation          detects that we are on the minority side of a network partition

Core also selects the profile: a named set of timings (profiles.py). It replaces a fast profile by
a slower one while any of these holds (profile_fallback.py):

    patience     the application asks for slow timings, or another member does in its metadata
    backing off  Safeguards has recently seen a member that was silent or slow, but not dead
    foreign      a member runs another implementation, which is slower to refute a suspicion
    lossy        too many pings get lost

Messages are handled as they arrive. hashicorp/memberlist queues them because a lock guards its
member table; here the socket's receive buffer is the only queue.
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
    ExpectNoRestart,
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
    Starved,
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
from memberlist.members import GONE, NO_VETOES, Members, Record, Urgent, Vetoes
from memberlist.messages import Ack, Alive, Dead, Gossip, IndirectPing, Message, Nack, Ping, State, Suspect, UserMessage
from memberlist.outbox import Outbox, room_for_gossip
from memberlist.packet import PART_OVERHEAD, Envelope, open_packet
from memberlist.probe import PingByStream, ProbeEffect, Prober, Transmit, next_tick, pick
from memberlist.profile_fallback import in_effect
from memberlist.profiles import PROFILES
from memberlist.rng import Rng
from memberlist.safeguards import Safeguards
from memberlist.suspicion_resolver import SuspicionResolver

_CRC_SINCE: Final = 5  # the first protocol version with checksums
_REPORT_GAP_S: Final = 10.0  # the minimum interval between reports of one kind of rejection
_STARVED_GAP_S: Final = 5.0  # the interval between reports of a lack of CPU
_NOTED_LAG_SHARE: Final = 0.1  # fraction of the probe interval; shorter stalls are ignored
_ADDRESS_LENGTHS: Final = (4, 16)  # IPv4 and IPv6, in bytes


class Core:
    """One member. Call start(), then handle() for each input, and tick() when wake_at() says so.

    `port` is the bound port. `nonces` returns 12 fresh, unpredictable bytes per call. A call later
    than wake_at() counts as a stall of this process.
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
        self._envelope = envelope
        self._rng = rng

        # The profile.
        self._base_config = config  # As the application passed it; never changes.
        self._active_config = config  # The same, but with the active profile's timings.
        self.profile = config.profile
        """The active profile; "" for fixed timings."""
        self._patience_reason = ""  # Why the application wants slow timings; "" if it does not.
        self._asks_others_for_patience = False

        # The parts.
        self.isolation = Isolation()
        self.lag = LagGuard()
        self._queue = BroadcastQueue(bytes_max=room_for_gossip(config, envelope) - PART_OVERHEAD)
        self._awareness = Awareness(config.awareness_max)
        several_keys = keyring is not None and keyring.per_member
        own_port = config.advertise_port or port
        members = Members(config, own_port, self._queue, self._awareness, vetoes, any_key=several_keys)
        self.members = members
        self._keying = Keying(keyring, members)
        self._prober = Prober(config, members, self._awareness, rng, self.lag, several_keys=several_keys)
        self._resolver = SuspicionResolver(config, members, self.lag)
        self._safeguards = Safeguards(config, members, self.lag) if config.safeguards else None
        self._exchanges = Exchanges(config, members, self._prober, envelope, nonces, self._keying)
        self._outbox = Outbox(config, members, self._queue, envelope, nonces, self._keying)

        # Timers.
        self._gossip_at: float | None = None
        self._push_pull_at: float | None = None
        self._wake_due: float | None = None  # The last result of wake_at(), for _measure_lag().
        self._last_call_at = 0.0
        self._starvation_check_at = 0.0

        # Each handle() and tick() ends by reacting to what has changed since these values were seen.
        self._seen_changes = -1  # The member table's change counter.
        self._seen_lossy = False  # Whether too many pings get lost for fast timings.
        self._seen_backing_off = False  # Whether a wrongly declared death calls for slow timings.
        self._leave_unreported = False  # Whether we are leaving, and have yet to emit LeaveSpread.

        # Defences against unknown senders and bad packets.
        self._source_limit = SourceLimit()
        self._reply_budget: int | None = None
        """How many more bytes we may send in reply to the current packet. None (no limit) if we
        trust its sender, because that is a known member or has the key."""
        self.rejections: Counter[str] = Counter()  # By kind: the reason's text up to the colon.
        self._reported_at: dict[str, float] = {}  # When each kind was last reported.

    @property
    def probes_answered(self) -> int:
        """How many of our probes were answered since the start."""
        return self._prober.answered

    @property
    def heard_at(self) -> float | None:
        """When the last packet arrived; None without Config.safeguards."""
        return None if self._safeguards is None else self._safeguards.heard_at

    def counters(self) -> dict[str, float]:
        """Return failure detection statistics. A probe is voided if this process stalled, and a health of 0 is the best."""
        return {
            "probes_answered": self._prober.answered,
            "probes_voided": self._prober.voided,
            "pings_lost_share": self._prober.loss.share() or 0.0,
            "health": self._awareness.score,
            "longest_stall_s": self.lag.longest_s,
        }

    def refusals(self) -> dict[str, int]:
        """Return the number of rejected packets, streams and well-formed messages, by kind."""
        counts = dict(self.rejections)
        for reason, count in self.members.refused.items():
            counts[f"Statement ({reason})"] = count
        return counts

    def start(self, now: float) -> list[Effect]:
        """Start the periodic timers, each at a random phase. Nothing is sent until there is another member."""
        self.members.own.since = now
        self.members.announce()
        self._prober.start(now)
        self._start_gossip(now)
        if self._active_config.push_pull_interval_s > 0:
            self._push_pull_at = now + self._rng.random() * self._active_config.push_pull_interval_s
        return []

    def _start_gossip(self, now: float) -> None:
        self._gossip_at = None
        if self._active_config.gossip_interval_s > 0:
            self._gossip_at = now + self._rng.random() * self._active_config.gossip_interval_s

    def handle(self, event: Input, now: float) -> list[Effect]:
        """Handle an input and return its effects."""
        now = self._measure_lag(now)
        if isinstance(event, (PacketReceived, StreamAccepted, StreamConnected)):
            self.members.release_meta()
        effects = self._dispatch(event, now)
        return self._finish_call(effects, now)

    def _dispatch(self, event: Input, now: float) -> list[Effect]:
        match event:
            case PacketReceived():
                return self._handle_packet(event, now)
            case PacketRefused(to=to):
                self._prober.refused(to, now)
            case StreamAccepted():
                return self._throttle_rejections(self._exchanges.accepted(event, now), now)
            case StreamConnected():
                return self._exchanges.connected(event)
            case StreamReceived():
                return self._throttle_rejections(self._exchanges.received(event, now), now)
            case StreamEnded():
                return self._exchanges.ended(event)
            case Join(token=token, seed=seed, limit_s=limit_s):
                return self._exchanges.join(token, seed, now, limit_s)
            case Leave():
                self.members.leave(now)
                self._leave_unreported = True
            case ExpectNoRestart(name=name):
                return self._resolver.expect_no_restart(name, now)
            case UpdateMeta(meta=meta):
                self.members.set_meta(meta, hold=self._must_hold_meta(now))
            case BePatient():
                self._patience_reason = event.reason
                self._asks_others_for_patience = event.ask_others
                return self._choose_profile(now)
            case LivenessChecked(check=check, outcome=outcome):
                if self._safeguards is not None:
                    self._safeguards.checked(check, outcome, now)
                return self._resolver.checked(check, outcome, now)
            case SendMessage(to=to, payload=payload):
                transmit = Transmit(to, (UserMessage(payload),), piggyback=False)
                return list(self._outbox.packet(transmit, now))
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
        now = self._measure_lag(now)
        effects = self._resolver.tick(now)
        effects += self._to_effects(self._prober.tick(now), now)
        effects += self._exchanges.tick(now)
        if self._safeguards is not None:
            effects += self._safeguards.tick(now)
        if self._gossip_at is not None and now >= self._gossip_at:
            self._gossip_at = next_tick(self._gossip_at, self._active_config.gossip_interval_s, now)
            effects += self._gossip(now)
        if self._push_pull_at is not None and now >= self._push_pull_at:
            interval_s = push_pull.interval_s(self._active_config.push_pull_interval_s, len(self.members))
            self._push_pull_at = now + interval_s
            effects += self._push_pull(now)
        return self._finish_call(effects, now)

    def wake_at(self) -> float | None:
        """Return when to call tick() next; None if nothing is scheduled."""
        times = [self._exchanges.wake_at()]
        if self._safeguards is not None:
            times.append(self._safeguards.wake_at())
        if self.members.suspects():
            times.append(self._resolver.wake_at())
        # A member that knows no other has no periodic work, and can sleep.
        if len(self.members) > 1 or self._prober.relays:
            times += [self._prober.wake_at(), self._push_pull_at]
            if self._outbox.has_gossip():
                times.append(self._gossip_at)
        self._wake_due = min([time for time in times if time is not None], default=None)
        return self._wake_due

    def awaits_answers(self) -> bool:
        """Return whether an unread packet in the socket could change the result of tick()."""
        return bool(self._prober.rounds or self.members.suspects())

    def _measure_lag(self, now: float) -> float:
        """Record how late this call is, and return a time that never goes backwards."""
        extensions = self._active_config.extensions
        if not extensions.loop_guard:
            return now
        # Stalls are measured against the interval of the most frequent probes.
        interval_s = self._active_config.probe_interval_s
        if extensions.watchers:
            interval_s = extensions.watch_interval_s
        now = self.lag.clamped(now, interval_s)
        if self._wake_due is not None:
            # A timer that was already overdue at the last call is late only since that call.
            due = max(self._wake_due, self._last_call_at)
            shortest_stall_s = _NOTED_LAG_SHARE * interval_s
            self.lag.served(due, now, interval_s=interval_s, worth_noting_s=shortest_stall_s)
        self._wake_due = None
        self._last_call_at = now
        return now

    # Reactions to membership changes.

    def _finish_call(self, effects: list[Effect], now: float) -> list[Effect]:
        """End every handle() and tick(): append the effects that follow from what the call has changed.

        The parts never call Core back, so it looks here for what they have changed or queued.
        """
        # Only the few members that check a suspect's host notice a slow link, so they tell the others.
        found_slow_link = self._safeguards is not None and self._safeguards.found_slow_link
        self.members.ask_patience(asks=self._asks_others_for_patience or found_slow_link, hold=self._must_hold_meta(now))
        reactions = self._react_to_changes(effects, now)
        effects += reactions
        effects += self._send_urgent(now)
        effects += self._report_completed_leave()
        if self.lag.usual_s:  # This process is short of CPU.
            effects += self._report_starvation(now)
        return effects

    def _must_hold_meta(self, now: float) -> bool:
        """Return whether new metadata must wait, because its incarnation would refute a true suspicion."""
        return self._safeguards is not None and self._safeguards.is_cut_off(now)

    def _report_starvation(self, now: float) -> list[Effect]:
        if now < self._starvation_check_at or not self._base_config.report_impairments:
            return []
        self._starvation_check_at = now + _STARVED_GAP_S
        return [Notify(Starved(self.lag.usual_s))] if self.lag.is_starved() else []

    def _react_to_changes(self, effects: list[Effect], now: float) -> list[Effect]:
        """Update the parts if the member table, or a reason for slow timings, has changed.

        `effects` are those of the current call, which say who has died or joined. Return further ones.
        """
        safeguards = self._safeguards
        table_changed = self.members.changes != self._seen_changes
        if safeguards is not None and table_changed:
            # This comes first, because it starts backing off if a member is back soon after its declared death.
            safeguards.follow(effects, now)
        backing_off = safeguards is not None and safeguards.backing_off_until is not None
        lossy = self._prober.loss.lossy
        conditions_changed = lossy != self._seen_lossy or backing_off != self._seen_backing_off
        if not table_changed and not conditions_changed:
            return []
        self._seen_changes = self.members.changes
        self._seen_lossy = lossy
        self._seen_backing_off = backing_off
        reports = self._detect_isolation(effects, now)
        reports += self._choose_profile(now)
        self._prober.follow_table(now)  # It may have other members to watch now.
        return reports

    def _report_completed_leave(self) -> list[Effect]:
        """Report once that our leave message has spread, or that no member is left to hear it."""
        if not self._leave_unreported:
            return []
        if self.members.leave_is_spread() or self.members.alone():
            self._leave_unreported = False
            return [LeaveSpread()]
        return []

    def _detect_isolation(self, effects: Iterable[Effect], now: float) -> list[Effect]:
        """Report if the failures among these effects suggest that we are isolated, or if that ended.

        If most members seem to die at about the same time, it is probably we who are cut off.
        """
        failures = [effect for effect in effects if _reports_failure(effect)]
        hears_nobody = self._safeguards is not None and self._safeguards.hears_nobody(now)
        reports: list[Effect] = []
        # Replay the failures one by one, each with the number of members that lived before it.
        living = self.members.living() + len(failures)
        for _ in failures:
            # "About the same time" is as long as we need to detect a failure if no member confirms it.
            window_s = lone_detection_time_max_s(self._active_config, living)
            start_events = self.isolation.failed(living, window_s, now, hears_nobody=hears_nobody)
            reports += [Notify(event) for event in start_events]
            living -= 1
        if not hears_nobody:
            end_events = self.isolation.counted(living)
            reports += [Notify(event) for event in end_events]
        return reports

    def _choose_profile(self, now: float) -> list[Effect]:
        """Switch to a slower profile, or back to the configured one, if the conditions call for it."""
        configured = self._base_config.profile
        if not configured:
            return []
        chosen, reason = in_effect(
            configured,
            foreign=self.members.foreign(),  # A member that runs another implementation.
            lossy=self._seen_lossy and self._base_config.extensions.loss_fall_back,
            backing_off=self._seen_backing_off,
            patience=self._patience_request(),
        )
        if chosen == self.profile:
            return []
        self._apply_profile(chosen, now)
        return [Notify(ProfileChanged(chosen, configured, reason))]

    def _patience_request(self) -> str:
        """Return why the application or another member wants slow timings; "" if none does."""
        if not self._base_config.grants_patience:
            return ""
        if self._patience_reason:
            return self._patience_reason
        member = self.members.asking_patience()
        if member:
            return f"{member} asks for patience"
        return ""

    def _apply_profile(self, profile: str, now: float) -> None:
        self.profile = profile
        if profile == self._base_config.profile:
            self._active_config = self._base_config
        else:
            self._active_config = PROFILES[profile].applied(self._base_config)
        self.members.retune(self._active_config)
        self._resolver.retune(self._active_config)
        if self._safeguards is not None:
            self._safeguards.retune(self._active_config)
        self._prober.retune(self._active_config, now)
        self._start_gossip(now)

    def _send_urgent(self, now: float) -> list[Effect]:
        """Send the messages that cannot wait for gossip, bundled by recipient."""
        urgent_messages = self.members.take_urgent()
        if not urgent_messages:
            return []
        effects: list[Effect] = []
        for record in self.members:
            if record is self.members.own:
                continue
            bundle: list[Gossip] = []
            for urgent in urgent_messages:
                if _is_recipient(record, urgent) and urgent.statement not in bundle:
                    bundle.append(urgent.statement)
            checksum = record.protocol_max() >= _CRC_SINCE
            effects += self._outbox.urgent(record.endpoint, bundle, now, checksum=checksum)
        return effects

    # Gossip and push/pull.

    def _gossip(self, now: float) -> list[Effect]:
        """Gossip to a few random members (SWIM §4.1)."""
        if not self._outbox.has_gossip():
            return []
        own = self.members.own

        def gets_gossip(record: Record) -> bool:
            if record.state is State.DEAD:
                # A member that was declared dead only recently may still refute.
                return now - record.since <= self._active_config.gossip_to_the_dead_s
            return record is not own and record.state is not State.LEFT

        effects: list[Effect] = []
        for record in pick(self._rng, self.members, self._active_config.gossip_nodes, gets_gossip):
            checksum = record.protocol_max() >= _CRC_SINCE
            packets = self._outbox.gossip(record.endpoint, now, checksum=checksum)
            if not packets:
                break  # No gossip is left to send.
            effects += packets
        return effects

    def _push_pull(self, now: float) -> list[Effect]:
        """Exchange the whole member table with one random member."""

        def is_alive_peer(record: Record) -> bool:
            return record is not self.members.own and record.state is State.ALIVE

        partners = pick(self._rng, self.members, 1, is_alive_peer)
        if not partners:
            return []
        return self._exchanges.push_pull(partners[0].endpoint, now)

    # Packets.

    def _handle_packet(self, event: PacketReceived, now: float) -> list[Effect]:
        """Decrypt a packet and handle its messages.

        We trust a known member, and any sender whose packet had to be encrypted with our key.
        Other senders are rate-limited, get acks only within `_reply_budget`, and get no indirect pings.
        """
        source = event.source
        sender = self.members.at(source)
        if sender is None and self._source_limit.exhausted(source.address, now):
            rejection = Rejected(source, "RateLimited: too many packets from an unknown sender")
            return self._throttle_rejections([Notify(rejection)], now)
        try:
            packet = open_packet(event.data, self._envelope)
        except WireError as error:
            if sender is None:
                self._source_limit.spend(source.address, now)
            return self._reject(source, error, now)
        self._keying.heard(sender, packet.key, now)

        effects: list[Effect] = []
        self._reply_budget = None
        if sender is not None:
            effects += self._heard_from(sender, now)
        elif not self._requires_encryption():
            self._source_limit.spend(source.address, now)
            # The source may be forged. To prevent amplification, it gets no more bytes than it sent.
            self._reply_budget = len(event.data)

        for problem in packet.problems:
            effects += self._reject(source, problem, now)
        for data in packet.messages:
            try:
                message = wire.decode(data)
            except WireError as error:
                effects += self._reject(source, error, now)
                continue
            effects += self._handle_message(message, source, now, packet.key)
        return effects

    def _heard_from(self, sender: Record, now: float) -> list[Effect]:
        """React to any packet from a known member, whatever it contains."""
        effects: list[Effect] = []
        if self._safeguards is not None:
            we_were_isolated = self._safeguards.heard(sender, now)
            if we_were_isolated:
                # Fetch the gossip that we missed meanwhile.
                effects += self._exchanges.push_pull(sender.endpoint, now)
        if self._active_config.extensions.evidence_hold and sender.suspicion is not None:
            # The suspect shows a sign of life, so probe it once more before it can be declared dead.
            # The safeguards, if enabled, have already delayed its deadline, and keep asking it to refute.
            hold_s = self._prober.round_s() if self._safeguards is None else 0.0
            sender.suspicion.heard(now, hold_s)
            effects += self._to_effects(self._prober.verify(sender, now), now)
        return effects

    def _handle_message(
        self,
        message: Message,
        source: Endpoint,
        now: float,
        key: bytes | None,
    ) -> list[Effect]:
        match message:
            case Ping():
                return self._handle_ping(message, source, now, key)
            case IndirectPing():
                return self._handle_indirect_ping(message, source, now)
            case Ack(sequence=sequence, payload=payload):
                return self._to_effects(self._prober.acked(sequence, now, source, payload), now)
            case Nack(sequence=sequence):
                self._prober.nacked(sequence, source)
            case Suspect():
                return self._handle_suspect(message, now)
            case Alive():
                return self._handle_alive(message, now)
            case Dead():
                return self._handle_dead(message, now)
            case UserMessage(payload=payload):
                return [Notify(MessageReceived(source, payload))]
            case _:
                pass
        return []

    def _handle_alive(self, message: Alive, now: float) -> list[Effect]:
        port = self._active_config.port_of(message.port)  # Port 0 stands for the port that we use.
        if port != message.port:
            message = replace(message, port=port)
        return self.members.alive(message, now)

    def _handle_dead(self, message: Dead, now: float) -> list[Effect]:
        """Apply a dead message, unless there is a reason to distrust the accuser."""
        accused = self.members.get(message.node)
        if accused is None:
            return []
        if self._keying.passed_on(message, now):
            # Accuser and accused may just lack a common key, so passed_on() has forwarded the
            # message to the accused. Also fetch its state, in case its refutation gets lost.
            return self._exchanges.push_pull(accused.endpoint, now)
        if self._safeguards is not None and self._safeguards.doubts(message, now):
            # The accuser may have been isolated itself. Only suspect the accused, and check its host.
            accusation = Suspect(message.incarnation, message.node, message.accuser)
            effects = self._handle_suspect(accusation, now)
            already_refuted = message.incarnation < accused.incarnation
            if not already_refuted:
                self._safeguards.dispute(message.node, now)
            return effects
        return self.members.dead(message, now)

    def _handle_suspect(self, message: Suspect, now: float) -> list[Effect]:
        """Apply a suspect message. While confirmations are needed, possibly probe the suspect too."""
        accused = self.members.get(message.node)
        if accused is None:
            return []
        if self._keying.passed_on(message, now):
            # Accuser and accused may just lack a common key, so believe only a probe of our own.
            return self._to_effects(self._prober.heard_rumour(accused, now), now)
        is_new_suspicion = accused.suspicion is None
        confirmations_before = accused.suspicion.confirmations if accused.suspicion else 0
        effects = self.members.suspect(message, now)

        suspicion = accused.suspicion
        if suspicion is None or not self._active_config.extensions.probe_on_rumour:
            return effects
        # Gossip repeats each message many times, so react only to a new accuser.
        has_new_accuser = suspicion.confirmations > confirmations_before
        adds_needed_accuser = has_new_accuser and suspicion.wants_confirmation
        if is_new_suspicion or adds_needed_accuser:
            effects += self._to_effects(self._prober.heard_rumour(accused, now), now)
        return effects

    # Pings.

    def _sender_is_untrusted(self) -> bool:
        """Return whether _handle_packet() distrusts the sender of the current packet."""
        return self._reply_budget is not None

    def _handle_ping(self, ping: Ping, source: Endpoint, now: float, key: bytes | None) -> list[Effect]:
        """Send an ack, encrypted with the ping's key."""
        replies = self._prober.pinged(ping, self._reply_to(ping, source))
        if not replies:
            return []  # The ping names another member.
        (ack,) = replies
        if self._sender_is_untrusted():
            return self._ack_within_budget(ack, now, key)
        if self._active_config.extensions.sync_probes:
            return self._ack_and_probe(ack, now, key)
        return self._to_effects([ack], now, key)

    def _ack_and_probe(self, ack: Transmit, now: float, key: bytes | None) -> list[Effect]:
        """Send an ack. If our own next ping is due soon, send that too, which saves a wake-up."""
        own_pings = self._prober.join_in(now)
        if not own_pings:
            return self._to_effects([ack], now, key)
        (own_ping,) = own_pings
        can_share_packet = own_ping.to == ack.to and own_ping.piggyback
        if can_share_packet:
            combined = replace(own_ping, messages=ack.messages + own_ping.messages)
            return self._to_effects([combined], now, key)
        return self._to_effects([ack], now, key) + self._to_effects([own_ping], now)

    def _ack_within_budget(self, ack: Transmit, now: float, key: bytes | None) -> list[Effect]:
        """Send an ack without gossip to an untrusted sender, if it fits into the reply budget."""
        assert self._reply_budget is not None
        effects: list[Effect] = []
        for packet in self._outbox.packet(replace(ack, piggyback=False), now, key):
            if len(packet.data) <= self._reply_budget:
                self._reply_budget -= len(packet.data)
                effects.append(packet)
            else:
                self.rejections["Reflection"] += 1
        return effects

    def _handle_indirect_ping(
        self,
        request: IndirectPing,
        source: Endpoint,
        now: float,
    ) -> list[Effect]:
        """Ping a target on another member's behalf. Without encryption, both must be known members."""
        if len(request.target) not in _ADDRESS_LENGTHS:
            return []
        request = replace(request, port=self._active_config.port_of(request.port))
        target = Endpoint.of(request.target, request.port)
        if self._sender_is_untrusted() or not self._may_send_to(target):
            self.rejections["Relay"] += 1
            return []
        reply_to = self._reply_to(request, source)
        return self._to_effects(self._prober.asked_to_ping(request, reply_to, now), now)

    def _reply_to(self, message: Ping | IndirectPing, source: Endpoint) -> Endpoint:
        """Return the reply address: the one in the message, or else the packet's source."""
        if len(message.source_address) not in _ADDRESS_LENGTHS or not message.source_port:
            return source
        in_message = Endpoint.of(message.source_address, message.source_port)
        return in_message if self._may_send_to(in_message) else source

    def _may_send_to(self, endpoint: Endpoint) -> bool:
        """Without encryption, an address in a message can be forged, so it must be a known member's."""
        return self._requires_encryption() or self.members.at(endpoint) is not None

    def _requires_encryption(self) -> bool:
        """Return whether we accept only packets that are encrypted with one of our keys."""
        return self._envelope.keyring is not None and self._envelope.verify_incoming

    def _to_effects(
        self,
        probe_effects: Iterable[ProbeEffect],
        now: float,
        key: bytes | None = None,
    ) -> list[Effect]:
        """Turn the prober's effects into packets and streams. `key` is that of the request being answered."""
        effects: list[Effect] = []
        for effect in probe_effects:
            match effect:
                case Transmit():
                    effects += self._outbox.packet(effect, now, key)
                case PingByStream():
                    effects += self._exchanges.ping(effect, now)
                case _:
                    effects.append(effect)
        return effects

    # Reports of dropped packets.

    def _reject(self, source: Endpoint, problem: WireError, now: float) -> list[Effect]:
        rejection = Rejected(source, f"{type(problem).__name__}: {problem}")
        return self._throttle_rejections([Notify(rejection)], now)

    def _throttle_rejections(self, effects: list[Effect], now: float) -> list[Effect]:
        """Count the rejections among these effects, and keep one of each kind per ten seconds."""
        kept: list[Effect] = []
        for effect in effects:
            if isinstance(effect, Notify) and isinstance(effect.event, Rejected):
                kind = effect.event.reason.partition(":")[0]
                self.rejections[kind] += 1
                last_report = self._reported_at.get(kind)
                if last_report is not None and now - last_report < _REPORT_GAP_S:
                    continue
                self._reported_at[kind] = now
            kept.append(effect)
        return kept


def _reports_failure(effect: Effect) -> bool:
    """Return whether an effect reports a member's death, as opposed to a graceful leave."""
    if isinstance(effect, Notify) and isinstance(effect.event, Left):
        return effect.event.cause is Cause.FAILED
    return False


def _is_recipient(record: Record, urgent: Urgent) -> bool:
    if urgent.to is not None:
        return urgent.to == record.endpoint
    # A message to all goes to the living members, and to its subject so that it can refute.
    return record.state not in GONE or urgent.statement.node == record.name
