"""The whole core with its detection extensions on: direct sends, choice of probe targets, foreign members and local stalls."""

from dataclasses import replace
from ipaddress import ip_network
from typing import Any

import pytest

from memberlist import packet, streams, wire
from memberlist.config import lan
from memberlist.core import Core
from memberlist.effects import (
    BroadcastMessage,
    CheckLiveness,
    CloseStream,
    Effect,
    Endpoint,
    Input,
    Isolated,
    Liveness,
    LivenessChecked,
    MessageReceived,
    Notify,
    OpenStream,
    PacketReceived,
    PingCompleted,
    ProfileChanged,
    Refuted,
    Rejected,
    SendMessage,
    SendPacket,
    SendReliably,
    SetUserState,
    StreamAccepted,
    StreamConnected,
    StreamReceived,
    Suspected,
    UpdateMeta,
    UserStateReceived,
)
from memberlist.errors import ConfigError
from memberlist.keyring import Keyring
from memberlist.marker import marked
from memberlist.members import Vetoes
from memberlist.messages import Ack, Alive, Dead, IndirectPing, Message, NodeState, Ping, PushPull, State, Suspect, UserMessage
from memberlist.packet import Envelope
from memberlist.probe import Reason, Round
from memberlist.profiles import PROFILES, configured
from memberlist.watch import successors
from tests.support.memberlist.machine import KEY, STRANGER, VSN, seeded


def at(number: int) -> Endpoint:
    return Endpoint.of(f"192.0.2.{100 + number}", 7946)


def alive(number: int, incarnation: int = 1, *, profile: str = "subsecond", meta: bytes = b"") -> Alive:
    return Alive(incarnation, f"m{number}", at(number).address.packed, 7946, marked(profile, meta), VSN)


class CoreHarness:
    """A core named "me" among members m0, m1, ... whose kernels and processes the test scripts."""

    def __init__(
        self,
        others: int,
        profile: str = "subsecond",
        *,
        keyring: Keyring | None = None,
        vetoes: Vetoes | None = None,
        seed: int = 3,
        **settings: Any,
    ) -> None:
        config = configured(profile, "me", "192.0.2.1", **settings) if profile else lan("me", "192.0.2.1", **settings)
        self.config = config
        self.envelope = Envelope(b"", keyring, padded=config.protocol_version == 1)
        chance = seeded(seed)
        self.core = Core(
            config, 7946, keyring=keyring, rng=chance, nonces=lambda: chance.randbytes(12), vetoes=vetoes or Vetoes()
        )
        self.core.start(0.0)
        self.now = 0.0
        for number in range(others):
            self.hear(alive(number))
        self.core.wake_at()

    def take(self, event: Input) -> list[Effect]:
        effects = self.core.handle(event, self.now)
        self.core.wake_at()
        return effects

    def hear(self, *messages: Message, source: Endpoint | None = None) -> list[Effect]:
        data = packet.make_compound([wire.encode(message) for message in messages])
        sealed = packet.seal_packet(data, self.envelope, lambda: bytes(12), checksum=False)
        return self.take(PacketReceived(source or at(0), sealed))

    def until(self, limit: float) -> list[Effect]:
        """Run all timers up to this time."""
        effects: list[Effect] = []
        while (due := self.core.wake_at()) is not None and due <= limit:
            self.now = max(self.now, due)
            effects += self.core.tick(self.now)
        self.now = limit
        return effects

    def until_probe(self) -> tuple[Round, list[Effect]]:
        """Advance the time until the next scheduled probe begins."""
        effects: list[Effect] = []
        while (current := self.core._prober.round) is None:
            effects += self.until(self.now + 0.001)
        return current, effects

    def said(self, effects: list[Effect]) -> list[tuple[Endpoint, Message]]:
        """The messages in the packets that were sent."""
        found = []
        for effect in effects:
            if isinstance(effect, SendPacket):
                opened = packet.open_packet(effect.data, self.envelope)
                found += [(effect.to, wire.decode(data)) for data in opened.messages]
        return found


def events(effects: list[Effect], *kinds: type) -> list[object]:
    return [effect.event for effect in effects if isinstance(effect, Notify) and isinstance(effect.event, kinds)]


# direct sends


def test_refutation_is_sent_directly_to_all() -> None:
    harness = CoreHarness(4)
    effects = harness.hear(Suspect(1, "me", "m2"))
    told = {to for to, message in harness.said(effects) if isinstance(message, Alive) and message.node == "me"}
    assert told == {at(number) for number in range(4)}


def test_missed_refutation_is_resent_with_a_rate_limit() -> None:
    harness = CoreHarness(4)
    harness.hear(Suspect(1, "me", "m2"))
    harness.now += 1.0
    (told,) = [to for to, message in harness.said(harness.hear(Suspect(1, "me", "m2"))) if isinstance(message, Alive)]
    assert told == at(2)
    assert harness.hear(Suspect(1, "me", "m2")) == []
    harness.now += 0.06
    assert harness.hear(Dead(1, "me", "m2")) != []
    assert harness.hear(Suspect(1, "me", "nobody")) == []


def test_forged_accusations_are_not_amplified() -> None:
    harness = CoreHarness(4)
    sent = sum(len(harness.said(harness.hear(Suspect(incarnation, "me", "m1")))) for incarnation in range(1, 200))
    assert sent <= 4 + 200


def test_refutation_is_sent_only_to_the_accuser_above_100_members() -> None:
    harness = CoreHarness(105)
    effects = harness.hear(Suspect(1, "me", "m2"))
    assert [to for to, message in harness.said(effects) if isinstance(message, Alive)] == [at(2)]


def test_no_direct_sends_without_extensions() -> None:
    assert CoreHarness(4, "").hear(Suspect(1, "me", "m2")) == []


def test_own_accusations_are_sent_to_all_including_the_accused() -> None:
    harness = CoreHarness(2, probe_interval_s=0.1)
    everything = harness.until(0.4)
    suspicions = [(to, message) for to, message in harness.said(everything) if isinstance(message, Suspect)]
    victim = suspicions[0][1]
    assert isinstance(victim, Suspect)
    assert {to for to, message in suspicions if message == victim} == {at(0), at(1)}
    everything = harness.until(3.0)
    deaths = [
        (to, message) for to, message in harness.said(everything) if isinstance(message, Dead) and message.accuser == "me"
    ]
    assert {to for to, message in deaths if message.node == victim.node} == {at(0), at(1)}


# probe targets


def test_rumour_triggers_a_probe_in_a_small_cluster() -> None:
    harness = CoreHarness(4)
    effects = harness.hear(Suspect(1, "m1", "m2"))
    pings = [message for to, message in harness.said(effects) if to == at(1) and isinstance(message, Ping)]
    assert [ping.node for ping in pings] == ["m1"]
    assert "m1" in harness.core._prober.probing
    assert not [1 for _, message in harness.said(harness.hear(Suspect(1, "m1", "m3"))) if isinstance(message, Ping)]


def test_about_five_of_100_members_probe_on_a_rumour() -> None:
    asking = sum("m1" in _asked_after_rumour(seed) for seed in range(100))
    assert 1 <= asking <= 12


def _asked_after_rumour(seed: int) -> tuple[str, ...]:
    harness = CoreHarness(99, seed=seed)
    harness.hear(Suspect(1, "m1", "m2"))
    return harness.core._prober.probing


def test_confirmations_trigger_probes_while_more_are_needed() -> None:
    asking = 0
    for seed in range(100):
        harness = CoreHarness(99, seed=seed)
        harness.hear(Suspect(1, "m1", "m2"))
        harness.core._prober.rounds = [one for one in harness.core._prober.rounds if one.reason is not Reason.RUMOUR]
        harness.hear(Suspect(1, "m1", "m2"))
        assert harness.core._prober.probing == ()
        harness.hear(Suspect(1, "m1", "m3"))
        asking += "m1" in harness.core._prober.probing
        harness.core._prober.rounds.clear()
        harness.hear(Suspect(1, "m1", "m4"))
        assert harness.core._prober.probing == ()
    assert 1 <= asking <= 12


def test_packet_from_a_suspect_triggers_a_probe_and_delays_death() -> None:
    harness = CoreHarness(4)
    harness.hear(Suspect(1, "m1", "m2"))
    harness.hear(Suspect(1, "m1", "m3"))
    harness.hear(Suspect(1, "m1", "m0"))
    harness.core._prober.rounds.clear()
    effects = harness.hear(Ping(9, "me"), source=at(1))
    accusations = [message for to, message in harness.said(effects) if isinstance(message, Suspect) and to == at(1)]
    assert Suspect(1, "m1", "me") in accusations
    suspicion = harness.core.members.suspects()[0].suspicion
    assert suspicion is not None
    assert suspicion.deadline >= harness.now + 0.1


def test_ping_is_retried_at_half_the_timeout_and_either_ack_counts() -> None:
    harness = CoreHarness(1)
    begun, effects = harness.until_probe()
    ((_, first),) = [pair for pair in harness.said(effects) if isinstance(pair[1], Ping)]
    ((_, second),) = [pair for pair in harness.said(harness.until(begun.started + 0.021)) if isinstance(pair[1], Ping)]
    assert isinstance(first, Ping)
    assert isinstance(second, Ping)
    assert second.sequence != first.sequence
    harness.hear(Ack(second.sequence))
    assert harness.core.probes_answered == 1
    assert harness.core._prober.loss._seconds[-1][1:] == (1, 1)


def test_the_timeout_follows_the_round_trip_of_each_member() -> None:
    harness = CoreHarness(1)
    for _ in range(8):
        current, _ = harness.until_probe()
        harness.hear(Ack(current.sequence))
    current, _ = harness.until_probe()
    assert current.escalate_at == pytest.approx(current.started + 0.02)


def test_watcher_probes_successors_every_100_ms() -> None:
    harness = CoreHarness(9, "ring")
    pings: list[str] = []
    for _ in range(100):
        for _, message in harness.said(harness.until(harness.now + 0.01)):
            if isinstance(message, Ping) and message.source_node == "me":
                pings.append(message.node)
                harness.hear(Ack(message.sequence))
    watched = {name for name in pings if pings.count(name) >= 9}
    assert len(watched) == 3
    assert len(pings) == pytest.approx(31, abs=2)


def test_watcher_suspects_after_140_ms() -> None:
    harness = CoreHarness(3, "ring")
    while not (rounds := [one for one in harness.core._prober.rounds if one.reason is Reason.WATCHED]):
        harness.until(harness.now + 0.01)
    first = rounds[0]
    assert (first.retry_at, first.escalate_at, first.deadline) == pytest.approx(
        (first.started + 0.04, first.started + 0.08, first.started + 0.14)
    )
    assert first.target in {e.member.name for e in events(harness.until(first.deadline), Suspected)}  # type: ignore[attr-defined]


def test_every_second_probe_targets_the_successor() -> None:
    harness = CoreHarness(20)
    targets: list[str] = []
    for _ in range(40):
        current, _ = harness.until_probe()
        targets.append(current.target)
        harness.hear(Ack(current.sequence))
    successor = successors("me", [f"m{number}" for number in range(20)], 1)[0]
    assert targets[::2] == [successor] * 20
    assert len(set(targets[1::2])) == 20


# departed members


def test_answered_host_check_delays_death() -> None:
    harness = CoreHarness(2)
    effects = harness.until(1.0)
    checks = [effect for effect in effects if isinstance(effect, CheckLiveness)]
    assert {check.to for check in checks} <= {at(0), at(1)}
    harness = CoreHarness(2)
    for _ in range(150):
        for effect in harness.until(harness.now + 0.02):
            if isinstance(effect, CheckLiveness):
                harness.take(LivenessChecked(effect.check, Liveness.ANSWERED))
    assert len(harness.core.members.usable()) == 3
    assert harness.core.members.suspects()


def test_unknown_check_result_is_ignored() -> None:
    assert CoreHarness(2).take(LivenessChecked(99, Liveness.SILENT)) == []


def test_probe_during_a_local_stall_is_discarded() -> None:
    harness = CoreHarness(1)
    harness.until_probe()
    due = harness.core.wake_at()
    assert due is not None
    harness.now = due + 2.0
    effects = harness.core.tick(harness.now)
    assert events(effects, Suspected) == []
    assert harness.core.counters()["probes_voided"] == 1
    assert harness.core.lag.longest_s == pytest.approx(2.0)
    assert harness.core.counters()["health"] == 1


def test_suspects_get_time_to_refute_after_a_local_stall() -> None:
    harness = CoreHarness(2)
    for number, accuser in ((0, "m1"), (1, "m0")):
        harness.hear(Suspect(1, f"m{number}", accuser))
    harness.now = 9.0
    effects = harness.core.tick(harness.now)
    assert not [message for _, message in harness.said(effects) if isinstance(message, Dead)]
    assert [e.member.name for e in events(harness.hear(alive(0, 2), alive(1, 2)), Refuted)] == ["m0", "m1"]  # type: ignore[attr-defined]


def test_target_that_refutes_during_a_probe_is_not_accused() -> None:
    harness = CoreHarness(1)
    current, _ = harness.until_probe()
    harness.hear(alive(0, 7), source=STRANGER)
    assert events(harness.until(current.deadline), Suspected) == []


def test_losing_the_majority_is_reported_as_isolation() -> None:
    harness = CoreHarness(4)
    assert events(harness.hear(Dead(1, "m1", "m0"), Dead(1, "m2", "m0")), Isolated) == []
    assert events(harness.hear(Dead(1, "m3", "m0")), Isolated) == [Isolated(3, 5)]
    assert harness.core.isolation.active
    harness.hear(alive(3, 2))
    assert not harness.core.isolation.active


def test_losing_the_only_other_member_is_not_isolation() -> None:
    assert events(CoreHarness(1).hear(Dead(1, "m0", "m0x")), Isolated) == []


# foreign members


def test_foreign_member_triggers_a_fallback_until_it_leaves() -> None:
    harness = CoreHarness(2)
    assert harness.core.profile == "subsecond"
    effects = harness.hear(alive(9, profile=""))
    assert events(effects, ProfileChanged) == [
        ProfileChanged("balanced", "subsecond", "m9 runs another memberlist implementation")
    ]
    assert harness.core._active_config == replace(PROFILES["balanced"].applied(harness.config), profile="subsecond")
    assert events(harness.hear(Suspect(1, "m9", "m1")), ProfileChanged) == []
    effects = harness.hear(Dead(1, "m9", "m9"))
    assert events(effects, ProfileChanged) == [ProfileChanged("subsecond", "subsecond", "all members support this profile")]
    assert harness.core._active_config == harness.config


@pytest.mark.parametrize("profile", ["compat", "balanced"])
def test_profiles_that_suit_foreign_members_do_not_change(profile: str) -> None:
    harness = CoreHarness(2, profile)
    assert events(harness.hear(alive(9, profile="")), ProfileChanged) == []
    assert harness.core.profile == profile


def test_custom_timings_have_no_fallback_or_marker() -> None:
    harness = CoreHarness(2, "")
    harness.hear(alive(9, profile=""))
    assert (harness.core.profile, harness.core.members.own.meta) == ("", b"")
    assert harness.core._active_config == harness.config


def test_marker_is_gossiped_but_hidden_from_the_application() -> None:
    harness = CoreHarness(1, "ring", meta=b"mine")
    harness.take(UpdateMeta(b"other"))
    own, m0 = (next(one for one in harness.core.members.usable() if one.name == name) for name in ("me", "m0"))
    assert (own.profile, own.meta, m0.profile, m0.meta) == ("ring", b"other", "subsecond", b"")
    assert harness.core.members.own_alive().meta == b"mlpy1 ring;other"


def test_a_lossy_network_slows_the_member_down() -> None:
    harness = CoreHarness(3)
    said: list[object] = []
    lost = 0
    while harness.now < 60.0 and not said:
        for to, message in harness.said(effects := harness.until(harness.now + 0.01)):
            if isinstance(message, Ping) and message.source_node == "me":
                lost += 1
                if lost % 4 and to != at(9):
                    said += events(harness.hear(Ack(message.sequence), source=to), ProfileChanged)
        said += events(effects, ProfileChanged)
    assert said == [ProfileChanged("balanced", "subsecond", "ping loss exceeded 12 % over 30 s")]
    assert harness.now >= 30.0


# unknown senders


def test_no_amplification_for_unknown_senders() -> None:
    harness = CoreHarness(0)
    harness.core.handle(SetUserState(ack_payload=b"p" * 300), 0.0)
    assert harness.hear(Ping(1, "me", b"", 0, "stranger"), source=STRANGER) == []
    assert harness.core.rejections["Reflection"] == 1
    harness.core.handle(SetUserState(), 0.0)
    request = packet.make_compound([wire.encode(Ping(number, "")) for number in range(200)])
    answers = harness.take(PacketReceived(STRANGER, request))
    assert sum(len(answer.data) for answer in answers if isinstance(answer, SendPacket)) <= len(request)


def test_no_relaying_for_unknown_senders() -> None:
    harness = CoreHarness(2)
    request = IndirectPing(1, at(1).address.packed, 7946, "m1", nack=True)
    assert harness.hear(request, source=STRANGER) == []
    assert harness.core.rejections["Relay"] == 1
    assert harness.hear(request, source=at(0)) != []


def test_rate_limit_applies_only_to_unknown_senders() -> None:
    harness = CoreHarness(2)
    for _ in range(300):
        harness.hear(Ping(1, "you"), source=STRANGER)
    assert harness.core.rejections["RateLimited"] == 100
    assert harness.hear(Ping(1, "me"), source=at(1)) != []
    harness.now += 1.0
    harness.hear(Ping(1, "you"), source=STRANGER)
    assert harness.core.rejections["RateLimited"] == 100


def test_with_a_key_only_undecryptable_packets_are_rate_limited() -> None:
    harness = CoreHarness(2, keyring=Keyring(KEY))
    for _ in range(300):
        harness.hear(Ping(1, "you"), source=STRANGER)
    assert harness.core.rejections == {}
    for _ in range(300):
        harness.take(PacketReceived(STRANGER, b"\x01" + bytes(60)))
    assert harness.core.rejections["AuthError"] == 200
    assert harness.core.rejections["RateLimited"] == 100
    for _ in range(300):
        harness.take(PacketReceived(at(1), b"\x01" + bytes(60)))
    assert harness.core.rejections["AuthError"] == 500


def test_streams_are_limited_to_16_per_source() -> None:
    harness = CoreHarness(2)
    refused = [
        effect
        for number in range(1, 20)
        for effect in harness.take(StreamAccepted(number, STRANGER))
        if isinstance(effect, CloseStream)
    ]
    assert refused == [CloseStream(17), CloseStream(18), CloseStream(19)]
    assert harness.core.rejections["Busy"] == 3


def test_one_member_sends_one_table_at_a_time() -> None:
    harness = CoreHarness(2)
    rows = tuple(NodeState(f"n{number}", bytes([10, 0, 0, number]), 7946, b"", 1, State.ALIVE, VSN) for number in range(200))
    data = streams.dial(streams.encode(PushPull(rows)), harness.envelope, lambda: bytes(12))
    half = len(data) // 2
    assert half > 4096
    for number in (1, 2):
        harness.take(StreamAccepted(number, at(0)))
    assert harness.take(StreamReceived(1, data[:half])) == []
    refused = harness.take(StreamReceived(2, data[:half]))
    assert refused[0] == CloseStream(2)
    assert [type(event) for event in events(refused, Rejected)] == [Rejected]
    assert harness.take(StreamReceived(1, data[half:])) != []


def test_one_push_pull_per_member_at_a_time() -> None:
    harness = CoreHarness(1)
    assert len(harness.core._exchanges.push_pull(at(0), 0.0)) == 1
    assert harness.core._exchanges.push_pull(at(0), 0.0) == []


def test_rejected_messages_are_counted_by_kind() -> None:
    harness = CoreHarness(1, allowed_networks=(), vetoes=Vetoes(alive=lambda member: "no" if member.name == "m2" else None))
    assert harness.core.members.usable()[0].name == "me"
    harness.hear(Alive(1, "short", b"\x01", 1, b"", VSN))
    assert harness.core.refusals() == {"Statement (network)": 1, "Statement (malformed)": 1}


# application hooks


def test_alive_veto_rejects_members() -> None:
    harness = CoreHarness(1, vetoes=Vetoes(alive=lambda member: "not that one" if member.name == "m5" else None))
    harness.hear(alive(5), alive(6))
    assert [one.name for one in harness.core.members.usable()] == ["m0", "m6", "me"]
    assert harness.core.refusals() == {"Statement (veto)": 1}


def test_vetoed_join_is_answered_but_not_merged() -> None:
    seen: list[str] = []

    def veto(members: tuple[Any, ...]) -> str:
        seen.extend(f"{one.name} {one.profile} {one.meta!r}" for one in members)
        return "no strangers here"

    harness = CoreHarness(0, vetoes=Vetoes(merge=veto))
    row = NodeState("x", at(7).address.packed, 7946, marked("ring", b"m"), 1, State.ALIVE, VSN)
    unreadable = NodeState("y", b"", 7946, b"", 1, State.ALIVE, VSN)
    for join in (True, False):
        data = streams.dial(streams.encode(PushPull((row, unreadable), join=join)), harness.envelope, lambda: bytes(12))
        harness.take(StreamAccepted(1, at(7)))
        effects = harness.take(StreamReceived(1, data))
        assert len(harness.core.members) == (1 if join else 2)
        if join:
            assert [event.reason for event in events(effects, Rejected)] == ["Exchange: no strangers here"]  # type: ignore[attr-defined]
    assert seen == ["x ring b'm'"]


def test_only_members_in_the_allowed_networks_are_let_in() -> None:
    harness = CoreHarness(0, allowed_networks=(ip_network("192.0.2.0/24"),))
    harness.hear(alive(1), Alive(1, "far", bytes([203, 0, 113, 1]), 7946, b"", VSN))
    assert [one.name for one in harness.core.members.usable()] == ["m1", "me"]


def test_messages_of_the_application_go_by_packet_stream_or_gossip() -> None:
    harness = CoreHarness(2)
    assert harness.said(harness.take(SendMessage(at(1), b"hello"))) == [(at(1), UserMessage(b"hello"))]
    opened, *_ = harness.take(SendReliably(at(1), b"for sure"))
    assert isinstance(opened, OpenStream)
    reader = streams.StreamReader(harness.envelope, from_dialer=True, bytes_max=1 << 20, nodes_max=10)
    assert reader.feed(opened.data) == UserMessage(b"for sure")
    assert harness.take(StreamConnected(opened.stream)) == [CloseStream(opened.stream)]
    harness.take(BroadcastMessage(b"to all"))
    told = [to for to, message in harness.said(harness.until(1.0)) if message == UserMessage(b"to all")]
    assert len(told) == 4
    assert set(told) == {at(0), at(1)}


def test_user_broadcasts_are_limited_in_count_and_size() -> None:
    harness = CoreHarness(2)
    for number in range(1000):
        harness.take(BroadcastMessage(b"%d" % number))
    harness.take(BroadcastMessage(bytes(2000)))
    assert len(harness.core._outbox._messages) == 256


def test_messages_and_states_of_others_reach_the_application() -> None:
    harness = CoreHarness(2)
    assert events(harness.hear(UserMessage(b"hello"), source=at(1)), MessageReceived) == [MessageReceived(at(1), b"hello")]
    harness.take(SetUserState(b"mine"))
    harness.take(StreamAccepted(1, at(0)))
    data = streams.dial(streams.encode(PushPull((), join=True, user_state=b"theirs")), harness.envelope, lambda: bytes(12))
    effects = harness.take(StreamReceived(1, data))
    assert events(effects, UserStateReceived) == [UserStateReceived(at(0), b"theirs", join=True)]
    reader = streams.StreamReader(harness.envelope, from_dialer=False, bytes_max=1 << 20, nodes_max=10)
    answer = reader.feed(effects[0].data)  # type: ignore[union-attr]  # bytes on a stream
    assert isinstance(answer, PushPull)
    assert (answer.user_state, answer.join) == (b"mine", True)


def test_round_trips_and_payloads_are_reported_where_they_are_wanted() -> None:
    harness = CoreHarness(1, report_pings=True)
    current, _ = harness.until_probe()
    harness.now = current.started + 0.003
    (completed,) = events(harness.hear(Ack(current.sequence, b"coordinates")), PingCompleted)
    assert isinstance(completed, PingCompleted)
    assert (completed.member.name, completed.payload) == ("m0", b"coordinates")
    assert completed.round_trip_s == pytest.approx(0.003)
    harness.take(SetUserState(ack_payload=b"here"))
    assert (at(0), Ack(5, b"here")) in harness.said(harness.hear(Ping(5, "me")))


# keys and versions


def test_keys_are_changed_while_the_member_runs() -> None:
    old, new = b"o" * 32, b"n" * 16
    keyring = Keyring(old)
    harness = CoreHarness(1, keyring=keyring)
    foreign = Envelope(b"", Keyring(new))
    ping = packet.seal_packet(wire.encode(Ping(1, "me")), foreign, lambda: bytes(12), checksum=False)
    assert not harness.said(harness.take(PacketReceived(at(0), ping)))
    keyring.add(new)
    assert harness.said(harness.take(PacketReceived(at(0), ping)))
    keyring.use(new)
    keyring.remove(old)
    (answer,) = [effect for effect in harness.take(PacketReceived(at(0), ping)) if isinstance(effect, SendPacket)]
    assert packet.open_packet(answer.data, foreign).messages


def test_protocol_1_uses_padding_and_a_common_port() -> None:
    harness = CoreHarness(0, "", keyring=Keyring(KEY), protocol_version=1, bind_port=7000)
    harness.hear(Alive(1, "x", at(1).address.packed, 9999, b"", VSN))
    assert harness.core.members.usable()[1].port == 7000
    (answer,) = [effect for effect in harness.hear(Ping(1, "me")) if isinstance(effect, SendPacket)]
    assert answer.data[0] == 0
    assert harness.core.members.own.versions[:3] == bytes([1, 5, 1])
    framed = streams.frame(streams.encode(Ack(1)), harness.envelope, lambda: bytes(12))
    reader = streams.StreamReader(harness.envelope, from_dialer=False, bytes_max=1 << 20, nodes_max=10)
    assert reader.feed(framed) == Ack(1)


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"protocol_version": 0}, "versions are 1 to 5"),
        ({"protocol_version": 6}, "versions are 1 to 5"),
        ({"delegate_versions": (2, 5, 6)}, "must lie in the range"),
        ({"delegate_versions": (3, 2, 2)}, "must lie in the range"),
    ],
)
def test_invalid_versions_are_rejected(settings: dict[str, Any], text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        lan("me", "192.0.2.1", **settings)
