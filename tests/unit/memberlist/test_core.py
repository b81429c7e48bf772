"""The whole machine, bytes in and bytes out: routing, gossip, streams, leaving, and what is dropped."""

from typing import Any

import pytest

from memberlist import lzw, packet, wire
from memberlist.effects import (
    CloseStream,
    Effect,
    Endpoint,
    Failure,
    Input,
    Join,
    JoinAnswered,
    Joined,
    JoinFailed,
    Leave,
    LeaveSpread,
    Left,
    MessageReceived,
    Notify,
    OpenStream,
    PacketRefused,
    Rejected,
    SendPacket,
    StreamAccepted,
    StreamConnected,
    StreamEnded,
    StreamReceived,
    Suspected,
    UpdateMeta,
    UserStateReceived,
)
from memberlist.extensions import Extensions
from memberlist.keyring import Keyring
from memberlist.messages import (
    Ack,
    Alive,
    Dead,
    ErrorReply,
    IndirectPing,
    Nack,
    NodeState,
    Ping,
    PushPull,
    State,
    Suspect,
    UserMessage,
)
from memberlist.packet import Envelope
from tests.support.memberlist.machine import KEY, STRANGER, VSN, Machine, X, Y

M0 = Endpoint.of("10.0.0.0", 7946)


def alive(name: str, last_octet: int, incarnation: int = 1) -> Alive:
    return Alive(incarnation, name, bytes([192, 0, 2, last_octet]), 7946, b"", VSN)


def events_in(effects: list[Effect]) -> list[object]:
    return [effect.event for effect in effects if isinstance(effect, Notify)]


def event_types(effects: list[Effect]) -> list[type]:
    return [type(event) for event in events_in(effects)]


KEYS_AND_LABELS = [{}, {"keyring": Keyring(KEY)}, {"keyring": Keyring(KEY), "label": b"blue"}, {"label": b"blue"}]


# packets


@pytest.mark.parametrize("settings", KEYS_AND_LABELS)
def test_three_pings_in_one_packet_get_three_acks(settings: dict[str, Any]) -> None:
    machine = Machine(**settings).knows("x")
    effects = machine.packet(Ping(1, "me"), Ping(2, ""), Ping(3, "me"))
    assert [machine.sent(effect) for effect in effects] == [(X, [Ack(1)]), (X, [Ack(2)]), (X, [Ack(3)])]


def test_gossip_is_piggybacked_after_the_ack() -> None:
    machine = Machine(keyring=Keyring(KEY))
    (effect,) = machine.packet(Ping(1, "me"))
    _, messages = machine.sent(effect)
    assert messages == [Ack(1), Alive(1, "me", bytes([192, 0, 2, 1]), 7946, b"", VSN)]


def test_a_ping_for_another_name_gets_nothing() -> None:
    assert Machine().packet(Ping(1, "you")) == []


@pytest.mark.parametrize("source", [bytes([203, 0, 113, 9]), b"", bytes(5)])
def test_unencrypted_ack_is_sent_only_to_a_member_or_the_source(source: bytes) -> None:
    machine = Machine().knows("x")
    (effect,) = machine.packet(Ping(1, "me", source, 9999), source=STRANGER)
    assert machine.sent(effect)[0] == STRANGER
    (effect,) = machine.packet(Ping(1, "me", X.address.packed, 7946), source=STRANGER)
    assert machine.sent(effect)[0] == X


def test_encrypted_ping_is_acked_to_its_stated_address() -> None:
    machine = Machine(keyring=Keyring(KEY))
    (effect,) = machine.packet(Ping(1, "me", bytes([203, 0, 113, 9]), 9999))
    assert machine.sent(effect)[0] == Endpoint.of("203.0.113.9", 9999)


def test_relayed_ack_has_the_requesters_sequence_number() -> None:
    machine = Machine().knows("x", "y")
    (effect,) = machine.packet(IndirectPing(300, Y.address.packed, 7946, "y", nack=True), source=X)
    to, (ping,) = machine.sent(effect)
    assert to == Y
    assert isinstance(ping, Ping)
    (effect,) = machine.packet(Ack(ping.sequence), source=Y)
    assert machine.sent(effect) == (X, [Ack(300)])


def test_an_indirect_ping_to_a_dead_target_is_nacked() -> None:
    machine = Machine().knows("x", "y")
    machine.packet(IndirectPing(300, Y.address.packed, 7946, "y", nack=True), now=5.0)
    assert machine.core.wake_at() == pytest.approx(5.4)
    (effect,) = machine.core.tick(5.4)
    assert machine.sent(effect) == (X, [Nack(300)])


def test_unencrypted_relay_rejects_unknown_targets() -> None:
    request = IndirectPing(300, bytes([203, 0, 113, 9]), 53, "victim", nack=True)
    assert Machine().packet(request) == []
    assert len(Machine(keyring=Keyring(KEY)).packet(request)) == 1
    assert Machine(keyring=Keyring(KEY)).packet(IndirectPing(300, b"abc", 53, "victim")) == []


def test_gossip_reaches_the_member_table() -> None:
    machine = Machine()
    (joined,) = events_in(machine.packet(alive("x", 7)))
    assert isinstance(joined, Joined)
    (suspected,) = events_in(machine.packet(Suspect(1, "x", "y")))
    assert isinstance(suspected, Suspected)
    (left,) = events_in(machine.packet(Dead(1, "x", "y")))
    assert isinstance(left, Left)
    assert machine.packet(UserMessage(b"serf's"), Nack(1)) == [Notify(MessageReceived(X, b"serf's"))]


def test_port_zero_means_the_local_port() -> None:
    machine = Machine(bind_port=7999)
    machine.packet(Alive(1, "x", X.address.packed, 0, b"", VSN))
    assert machine.core.members.usable()[1].port == 7999


@pytest.mark.parametrize("data", [b"", b"\x63abc", b"\x0c" + bytes(8), b"\x07", b"\x00\x81"])
def test_malformed_packets_are_counted_and_reports_throttled(data: bytes) -> None:
    machine = Machine()
    for now, reports in ((1.0, 1), (2.0, 0), (10.9, 0), (11.1, 1)):
        assert event_types(machine.raw(data, source=STRANGER, now=now)) == [Rejected] * reports
    assert sum(machine.core.rejections.values()) == 4


def test_one_bad_part_does_not_spoil_the_others() -> None:
    machine = Machine()
    data = packet.make_compound(
        [b"\x63", wire.encode(alive("x", 7)), wire.encode_compressed(lzw.compress(wire.encode(alive("y", 8))))]
    )
    effects = machine.raw(data + b"")
    assert event_types(effects) == [Rejected, Joined, Joined]


def test_a_packet_under_another_key_is_dropped() -> None:
    machine = Machine(keyring=Keyring(KEY))
    foreign = packet.seal_packet(
        wire.encode(alive("x", 7)), Envelope(keyring=Keyring(b"z" * 32)), lambda: bytes(12), checksum=False
    )
    assert event_types(machine.raw(foreign)) == [Rejected]
    assert machine.core.rejections == {"AuthError": 1}
    assert len(machine.core.members) == 1


# periodic


def test_gossip_stops_when_the_queue_is_empty() -> None:
    machine = Machine(gossip_interval_s=0.2).knows("x", "y")
    machine.packet(alive("z", 9))
    receivers: list[Endpoint] = []
    while (now := machine.core.wake_at()) is not None:
        for effect in machine.core.tick(now):
            to, messages = machine.sent(effect)
            assert all(isinstance(message, Alive) for message in messages)
            receivers.append(to)
    assert len(receivers) >= 4
    assert set(receivers) <= {X, Y, Endpoint.of("192.0.2.9", 7946)}


def test_gossip_reaches_recently_dead_but_not_left_members() -> None:
    died_at = 1.0
    gossip_to_dead_s = 30.0  # The default of the configuration.
    for message, now, is_sent_gossip in (
        (Dead(1, "x", "y"), died_at + gossip_to_dead_s - 0.1, True),
        (Dead(1, "x", "y"), died_at + gossip_to_dead_s + 0.1, False),
        (Dead(1, "x", "x"), died_at + 1, False),  # A member that declares itself dead has left.
    ):
        machine = Machine(gossip_interval_s=0.2)
        machine.packet(alive("x", 7))
        machine.packet(message, now=died_at)
        assert bool(machine.core.tick(now)) == is_sent_gossip


def test_checksum_depends_on_the_receivers_protocol_version() -> None:
    checksum_type = 12  # The first byte of a packet is its message type.
    compound_type = 7
    up_to_version_4 = bytes([1, 4, 2, 0, 0, 0])  # Checksums came with version 5.
    for versions, message_type in ((VSN, checksum_type), (up_to_version_4, compound_type)):
        machine = Machine(gossip_interval_s=0.2)
        machine.packet(Alive(1, "x", X.address.packed, 7946, b"", versions))
        (effect,) = machine.core.tick(2.0)
        assert isinstance(effect, SendPacket)
        assert effect.data[0] == message_type


def test_packets_respect_the_size_limit() -> None:
    machine = Machine(keyring=Keyring(KEY), label=b"blue", gossip_interval_s=0.2)
    for number in range(200):
        machine.packet(Alive(1, f"member-{number}" + "x" * (number % 50), bytes([10, 0, number, 1]), 7946, bytes(number), VSN))
    (effect,) = machine.packet(Ping(1, "me"))
    assert len(machine.sent(effect)[1]) > 5
    packets = [effect for effect in machine.core.tick(2.0) if isinstance(effect, SendPacket)]
    assert len(packets) == 3
    assert all(1300 < len(effect.data) <= 1405 for effect in packets)


def test_compound_packet_has_at_most_255_parts() -> None:
    machine = Machine(packet_bytes_max=60_000, members_max=1000)
    for number in range(400):
        machine.packet(Alive(1, f"m{number}", bytes([10, 0, number // 250, number % 250]), 7946, b"", VSN), source=M0)
    machine.drain()
    for number in range(400):
        machine.packet(Suspect(1, f"m{number}", "x"), source=M0)
    (effect,) = machine.packet(Ping(1, "me"), source=M0)
    assert isinstance(effect, SendPacket)
    assert len(packet.split_compound(effect.data).parts) == 255


def test_periodic_push_pull_picks_an_alive_member() -> None:
    machine = Machine(push_pull_interval_s=30.0)
    machine.packet(alive("x", 7))
    first = machine.core.wake_at()
    assert first is not None
    assert 0 <= first <= 30
    stream, message = machine.dialled(machine.core.tick(first))
    assert machine.core.wake_at() is not None
    assert isinstance(message, PushPull)
    assert not message.join
    assert [row.name for row in message.states] == ["me", "x"]
    row = NodeState("y", Y.address.packed, 7946, b"", 1, State.ALIVE, VSN)
    effects = machine.answer(stream, PushPull((row,)))
    assert effects[0] == CloseStream(stream)
    assert event_types(effects) == [Joined]


def test_timers_keep_their_initial_phases() -> None:
    machine = Machine(periodic=True)
    machine.packet(alive("x", 7), now=0.0)
    kinds: set[type] = set()
    while (now := machine.core.wake_at()) is not None and now < 40:
        kinds |= {type(effect) for effect in machine.core.tick(now)}
    assert kinds == {SendPacket, OpenStream, CloseStream, Notify}


# streams


@pytest.mark.parametrize("settings", KEYS_AND_LABELS)
def test_join_exchanges_state_and_reports_success(settings: dict[str, Any]) -> None:
    machine = Machine(**settings)
    stream, message = machine.dialled(machine.take(Join(77, X)))
    assert isinstance(message, PushPull)
    assert message.join
    row = NodeState("x", X.address.packed, 7946, b"", 1, State.ALIVE, VSN)
    effects = machine.answer(stream, PushPull((row,), join=True, user_state=b"serf's own"))
    assert effects[0] == CloseStream(stream)
    assert effects[-1] == JoinAnswered(77)
    assert event_types(effects) == [Joined, UserStateReceived]
    assert events_in(effects)[1] == UserStateReceived(X, b"serf's own", join=True)


@pytest.mark.parametrize("settings", KEYS_AND_LABELS)
def test_join_reply_has_the_state_before_the_merge(settings: dict[str, Any]) -> None:
    machine = Machine(**settings)
    row = NodeState("x", X.address.packed, 7946, b"", 1, State.ALIVE, VSN)
    effects = machine.dial(PushPull((row,), join=True))
    reply = machine.replied(effects)
    assert isinstance(reply, PushPull)
    assert reply.join
    assert [entry.name for entry in reply.states] == ["me"]
    assert event_types(effects) == [Joined]


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        (StreamEnded(-1, Failure.REFUSED), "refused"),
        (StreamEnded(-1), "closed without an answer"),
        (StreamReceived(-1, b"\x63"), "not accepted"),
        (StreamReceived(-1, wire.encode(ErrorReply("no"))), "'no'"),
        (StreamReceived(-1, wire.encode(Ack(1))), "'Ack'"),
    ],
)
def test_failed_join_reports_the_reason(event: Input, reason: str) -> None:
    machine = Machine()
    machine.take(Join(77, X))
    (failed,) = [effect for effect in machine.take(event) if isinstance(effect, JoinFailed)]
    assert failed.token == 77
    assert reason in failed.reason
    assert machine.take(event) == []


def test_silent_seed_times_out() -> None:
    machine = Machine()
    machine.take(Join(77, X), now=1.0)
    assert machine.take(StreamConnected(-1)) == []
    assert machine.core.wake_at() == 11.0
    assert machine.core.tick(10.9) == []
    assert machine.core.tick(11.0) == [CloseStream(-1), JoinFailed(77, "timed out")]


def test_incompatible_versions_are_not_merged() -> None:
    serf = NodeState("serf", X.address.packed, 7946, b"", 1, State.ALIVE, bytes([1, 5, 2, 2, 5, 5]))
    machine = Machine()
    stream, _ = machine.dialled(machine.take(Join(77, X)))
    failed = machine.answer(stream, PushPull((serf,)))[-1]
    assert isinstance(failed, JoinFailed)
    assert "application protocol" in failed.reason
    effects = machine.dial(PushPull((serf,)))
    assert isinstance(machine.replied(effects), PushPull)
    assert event_types(effects) == [Rejected]
    assert len(machine.core.members) == 1


def test_a_periodic_exchange_that_fails_is_reported_not_raised() -> None:
    machine = Machine(push_pull_interval_s=30.0)
    machine.packet(alive("x", 7))
    stream, _ = machine.dialled(machine.core.tick(31.0))
    assert event_types(machine.answer(stream, ErrorReply("no"))) == [Rejected]
    stream, _ = machine.dialled(machine.core.tick(70.0))
    assert machine.take(StreamEnded(stream, Failure.TIMED_OUT)) == []


def test_a_ping_over_a_stream_is_answered_when_it_is_meant_for_this_member() -> None:
    machine = Machine(label=b"blue", keyring=Keyring(KEY))
    assert machine.replied(machine.dial(Ping(9, "me"))) == Ack(9)
    assert machine.dial(Ping(9, "you"), stream=2) == [CloseStream(2)]
    said = machine.dial(UserMessage(b"serf's"), stream=3)
    assert said == [CloseStream(3), Notify(MessageReceived(X, b"serf's"))]


def test_error_reply_only_for_undecodable_stream_layers() -> None:
    machine = Machine(keyring=Keyring(KEY))
    machine.take(StreamAccepted(1, X))
    effects = machine.take(StreamReceived(1, wire.encode(Ping(1, "me"))))
    assert isinstance(machine.replied(effects), ErrorReply)
    assert event_types(effects) == [Rejected]
    machine.take(StreamAccepted(2, X))
    assert machine.take(StreamReceived(2, b"\xf4\x03red"))[0] == CloseStream(2)


def test_stalled_stream_times_out() -> None:
    machine = Machine()
    machine.take(StreamAccepted(1, X), now=5.0)
    machine.take(StreamReceived(1, b"\x00"), now=14.0)
    assert machine.core.tick(15.0) == [CloseStream(1)]
    assert machine.take(StreamReceived(1, b"\x80"), now=15.1) == []


def test_more_streams_than_can_be_served_are_closed_at_once() -> None:
    machine = Machine()
    callers = [Endpoint.of(f"203.0.113.{number // 10}", number) for number in range(1, 130)]
    answers = [machine.take(StreamAccepted(number, caller)) for number, caller in enumerate(callers, 1)]
    assert answers[:127] == [[]] * 127
    assert [answer[0] for answer in answers[127:]] == [CloseStream(128), CloseStream(129)]
    assert machine.core.rejections == {"Busy": 2}
    assert machine.take(StreamEnded(1)) == []
    assert machine.take(StreamAccepted(130, X)) == []


def probe_until_stream(machine: Machine) -> int:
    """Let a probe go unanswered until the stream is tried; return the stream."""
    while True:
        now = machine.core.wake_at()
        assert now is not None
        opened = [effect.stream for effect in machine.core.tick(now) if isinstance(effect, OpenStream)]
        if opened:
            return opened[0]


@pytest.mark.parametrize("answered", [True, False])
def test_a_member_that_answers_only_streams_is_not_suspected(answered: bool) -> None:  # noqa: FBT001  (a case)
    machine = Machine(probe_interval_s=1.0)
    machine.packet(alive("x", 7), now=0.0)
    stream = probe_until_stream(machine)
    current = machine.core._prober.round
    assert current is not None
    machine.take(StreamConnected(stream))
    machine.answer(stream, Ack(current.sequence if answered else current.sequence + 1))
    effects = machine.core.tick(current.deadline)
    assert event_types(effects) == ([] if answered else [Suspected])


def test_refused_or_silent_tcp_ping_still_suspects() -> None:
    for end in (StreamEnded(-1, Failure.REFUSED), None):
        machine = Machine(probe_interval_s=1.0)
        machine.packet(alive("x", 7), now=0.0)
        assert probe_until_stream(machine) == -1
        if end is not None:
            machine.take(end)
        current = machine.core._prober.round
        assert current is not None
        assert Suspected in event_types(machine.core.tick(current.deadline))


def test_send_failure_escalates_the_probe() -> None:
    machine = Machine(probe_interval_s=1.0)
    machine.packet(alive("x", 7), now=0.0)
    start = machine.core.wake_at()
    assert start is not None
    machine.core.tick(start)
    machine.take(PacketRefused(X), now=start + 0.001)
    assert machine.core.wake_at() == pytest.approx(start + 0.001)


# leaving


def test_lone_leave_completes_immediately() -> None:
    assert Machine().take(Leave()) == [LeaveSpread()]


def test_leave_completes_after_retransmits_and_pings_are_still_acked() -> None:
    machine = Machine(gossip_interval_s=0.2).knows("x", "y")
    assert machine.take(Leave()) == []
    (effect,) = machine.packet(Ping(1, "me"))
    assert Dead(1, "me", "me") in machine.sent(effect)[1]
    effects: list[Effect] = []
    while LeaveSpread() not in effects:
        now = machine.core.wake_at()
        assert now is not None
        assert now < 3.0
        effects = machine.core.tick(now)
    assert machine.take(Leave()) == [LeaveSpread()]


def test_leave_completes_when_no_peer_remains() -> None:
    machine = Machine(gossip_interval_s=0.2).knows("x")
    assert machine.take(Leave()) == []
    assert machine.packet(Dead(1, "x", "x"))[-1] == LeaveSpread()


def test_new_metadata_is_gossiped() -> None:
    machine = Machine(keyring=Keyring(KEY))
    machine.take(UpdateMeta(b"synced"))
    (effect,) = machine.packet(Ping(1, "me"))
    assert machine.sent(effect)[1][1] == Alive(2, "me", bytes([192, 0, 2, 1]), 7946, b"synced", VSN)


def test_sync_probes_sends_a_nearly_due_ping_with_the_ack() -> None:
    def ping(me: Machine, sequence: int, now: float) -> list[object]:
        return [
            (to, [type(message) for message in said]) for to, said in map(me.sent, me.packet(Ping(sequence, "me"), now=now))
        ]

    together = Machine(periodic=True, probe_interval_s=1.0, extensions=Extensions(sync_probes=True)).knows("x")
    due = together.core.wake_at()
    assert due is not None
    assert [type(message) for _, said in map(together.sent, together.core.tick(due)) for message in said] == [Ping]
    together.packet(Ack(together.core._prober.rounds[0].sequence), now=due)
    assert ping(together, 1, due + 0.4) == [(X, [Ack])]
    assert ping(together, 2, due + 0.6) == [(X, [Ack, Ping])]
    assert ping(together, 3, due + 0.7) == [(X, [Ack])]
    together.packet(Ack(together.core._prober.rounds[0].sequence), now=due + 0.7)
    assert ping(together, 4, due + 0.8) == [(X, [Ack])]
    assert together.core._prober.wake_at() == pytest.approx(due + 1.6)
    assert ping(Machine(periodic=True, probe_interval_s=1.0).knows("x"), 1, 1.0) == [(X, [Ack])]


def test_lone_member_has_no_timers() -> None:
    me = Machine(periodic=True)
    assert me.core.wake_at() is None
    me.packet(Alive(1, "x", X.address.packed, 7946, b"", VSN), now=1000.0)
    due = me.core.wake_at()
    assert due is not None
    assert due <= 1000.0


def test_ack_and_ping_to_different_members_use_two_packets() -> None:
    me = Machine(periodic=True, probe_interval_s=1.0, extensions=Extensions(sync_probes=True)).knows("x", "y")
    seen = set()
    for turn in range(4):
        packets = list(map(me.sent, me.packet(Ping(turn, "me"), now=2.0 + turn)))
        seen |= {(len(packets), packets[-1][0])}
        me.packet(Ack(me.core._prober.rounds[0].sequence), now=2.0 + turn)
    assert seen == {(1, X), (2, Y)}
