"""The session state machine against RFC 5880 section 6.8, in virtual time."""

import random
from collections.abc import Callable, Sequence
from itertools import pairwise

import pytest
from msgspec.structs import replace

from speaker.bfd.packet import ControlPacket, Diagnostic, DiscardReason, SessionState
from speaker.bfd.session import (
    STALL_GRACE_S,
    Changed,
    Effect,
    Ended,
    Ignored,
    SendPacket,
    Session,
    Timers,
)
from tests.unit.speaker.bfd.packets import MINE, THEIRS, theirs

ADMIN_DOWN, DOWN, INIT, UP = SessionState


def fresh(timers: Timers = Timers(), chance: float = 0.0) -> Session:  # noqa: B008  (frozen)
    session = Session(timers, MINE, lambda _: chance)
    session.tick(0.0)
    return session


def seeded_jitter(seed: int) -> Callable[[float], float]:
    chance = random.Random(seed)  # noqa: S311  (repeatable)
    return lambda _: chance.random()


def brought_to(state: SessionState, timers: Timers = Timers(), *, agreed: bool = True) -> Session:  # noqa: B008  (frozen)
    """A session in this state at time 0; `agreed` when the poll of a session that came up has ended."""
    session = fresh(timers)
    match state:
        case SessionState.ADMIN_DOWN:
            session.receive(theirs(UP), 0.0)
            session.disable(0.0)
        case SessionState.INIT:
            session.receive(theirs(DOWN), 0.0)
        case SessionState.UP:
            session.receive(theirs(DOWN), 0.0)
            session.receive(theirs(INIT), 0.0)
            if agreed:
                session.receive(theirs(UP, final=True), 0.0)
        case _:
            pass
    assert session.state is state
    return session


def sent(effects: Sequence[Effect]) -> list[ControlPacket]:
    return [effect.packet for effect in effects if isinstance(effect, SendPacket)]


def changes(effects: Sequence[Effect]) -> list[tuple[SessionState, SessionState, Diagnostic]]:
    return [(effect.before, effect.state, effect.diagnostic) for effect in effects if isinstance(effect, Changed)]


def play(session: Session, until: float) -> list[tuple[float, Effect]]:
    """Let time pass; return what happened and when."""
    found: list[tuple[float, Effect]] = []
    while (at := session.wake_at()) is not None and at <= until:
        found += [(at, effect) for effect in session.tick(at)]
    return found


NOTHING, TIME, NEIGHBOR, ADMIN = (
    Diagnostic.NONE,
    Diagnostic.DETECTION_TIME_EXPIRED,
    Diagnostic.NEIGHBOR_SIGNALED_DOWN,
    Diagnostic.ADMINISTRATIVELY_DOWN,
)


@pytest.mark.rfc(5880, "6.8.6")
@pytest.mark.parametrize(
    ("own", "received", "after", "diagnostic"),
    [
        (DOWN, ADMIN_DOWN, DOWN, NOTHING),
        (DOWN, DOWN, INIT, NOTHING),
        (DOWN, INIT, UP, NOTHING),
        (DOWN, UP, DOWN, NOTHING),
        (INIT, ADMIN_DOWN, DOWN, NEIGHBOR),
        (INIT, DOWN, INIT, NOTHING),
        (INIT, INIT, UP, NOTHING),
        (INIT, UP, UP, NOTHING),
        (UP, ADMIN_DOWN, DOWN, NEIGHBOR),
        (UP, DOWN, DOWN, NEIGHBOR),
        (UP, INIT, UP, NOTHING),
        (UP, UP, UP, NOTHING),
        (ADMIN_DOWN, ADMIN_DOWN, ADMIN_DOWN, ADMIN),
        (ADMIN_DOWN, DOWN, ADMIN_DOWN, ADMIN),
        (ADMIN_DOWN, INIT, ADMIN_DOWN, ADMIN),
        (ADMIN_DOWN, UP, ADMIN_DOWN, ADMIN),
    ],
)
def test_state_transitions_follow_the_rfc(
    own: SessionState, received: SessionState, after: SessionState, diagnostic: Diagnostic
) -> None:
    session = brought_to(own)
    effects = session.receive(theirs(received), 0.1)
    assert (session.state, session.diagnostic) == (after, diagnostic)
    assert changes(effects) == ([(own, after, diagnostic)] if own is not after else [])
    if own is not after:  # Sent immediately, not at the next interval.
        assert [packet.state for packet in sent(effects)] == [after]


@pytest.mark.rfc(5880, "6.8.4")
@pytest.mark.parametrize(
    ("own", "after", "diagnostic"),
    [(INIT, DOWN, TIME), (UP, DOWN, TIME), (DOWN, DOWN, NOTHING), (ADMIN_DOWN, ADMIN_DOWN, ADMIN)],
)
def test_silence_for_the_detection_time_ends_init_and_up_only(
    own: SessionState, after: SessionState, diagnostic: Diagnostic
) -> None:
    session = brought_to(own)
    happened = play(session, 20.0)
    assert (session.state, session.diagnostic) == (after, diagnostic)
    found = [(at, *change) for at, effect in happened for change in changes([effect])]
    assert found == ([(0.9, own, after, diagnostic)] if own is not after else [])


@pytest.mark.rfc(5880, "6.8.4")
def test_the_detection_time_is_the_peers_multiplier_times_the_greater_interval() -> None:
    session = brought_to(UP, Timers(required_min_rx_us=200_000))
    session.receive(theirs(UP, detect_multiplier=5, desired_min_tx_us=400_000), 1.0)
    assert session.detection_time_us == 2_000_000
    session.receive(theirs(UP, detect_multiplier=2, desired_min_tx_us=50_000), 1.0)
    assert session.detection_time_us == 400_000
    happened = play(session, 10.0)
    assert [at for at, effect in happened if isinstance(effect, Changed)] == [pytest.approx(1.4)]


@pytest.mark.rfc(5880, "6.8.1")
def test_timeout_clears_the_peer_discriminator() -> None:
    session = brought_to(UP)
    down = [packet for _, effect in play(session, 0.95) for packet in sent([effect]) if packet.state is DOWN]
    assert [packet.your_discriminator for packet in down] == [0]
    session = brought_to(DOWN)
    session.receive(theirs(UP), 0.0)
    assert session.peer_discriminator == THEIRS
    play(session, 5.0)
    assert session.peer_discriminator == 0


@pytest.mark.rfc(5880, "6.8.3")
def test_packets_are_a_second_apart_until_the_session_is_up_and_then_as_agreed() -> None:
    session = fresh(Timers(desired_min_tx_us=50_000))
    slow = [at for at, effect in play(session, 5.5) if isinstance(effect, SendPacket)]
    assert slow == pytest.approx([1.0, 2.0, 3.0, 4.0, 5.0])
    assert session.desired_min_tx_us == 1_000_000
    session.receive(theirs(DOWN, required_min_rx_us=100_000), 5.5)
    session.receive(theirs(INIT, required_min_rx_us=100_000), 5.5)
    assert session.desired_min_tx_us == 50_000
    fast = [at for at, effect in play(session, 6.05) if isinstance(effect, SendPacket)]
    assert fast == pytest.approx([5.6, 5.7, 5.8, 5.9, 6.0])  # The peer takes no more than one in 100 ms.


@pytest.mark.rfc(5880, "6.8.7")
def test_a_shorter_interval_counts_from_the_last_packet_and_not_after_the_next() -> None:
    """The slow start must not go on after the session is up: the peer would miss three packets."""
    session = fresh()
    session.receive(theirs(DOWN, required_min_rx_us=5_000_000), 0.0)
    session.receive(theirs(INIT, required_min_rx_us=5_000_000), 0.0)
    assert session.wake_at() == pytest.approx(0.9)  # The detection time; the next packet is 5 s away.
    session.receive(theirs(UP, required_min_rx_us=100_000), 0.1)
    assert session.wake_at() == pytest.approx(0.3)


@pytest.mark.rfc(5880, "6.8.7")
def test_longer_peer_interval_applies_at_once() -> None:
    session = brought_to(UP)
    assert session.wake_at() == pytest.approx(0.3)
    session.receive(theirs(UP, required_min_rx_us=800_000), 0.1)
    assert session.wake_at() == pytest.approx(0.8)


@pytest.mark.rfc(5880, "6.8.7")
def test_jitter_range() -> None:
    for multiplier, low, high in ((3, 0.75, 1.0), (1, 0.75, 0.90)):
        session = Session(Timers(detect_multiplier=multiplier), MINE, seeded_jitter(multiplier))
        at = [time for time, effect in play(session, 2000.0) if isinstance(effect, SendPacket)]
        gaps = [after - before for before, after in pairwise(at)]
        assert low <= min(gaps) < low + 0.02
        assert high - 0.02 < max(gaps) <= high


@pytest.mark.rfc(5880, "6.8.7")
def test_a_peer_that_wants_no_packets_gets_none() -> None:
    session = brought_to(UP)
    session.receive(theirs(UP, required_min_rx_us=0), 0.0)
    assert session.transmit_interval_us == 0
    assert not [effect for at, effect in play(session, 0.85) if isinstance(effect, SendPacket)]


@pytest.mark.rfc(5880, "6.1")
def test_passive_session_sends_only_while_the_peer_is_known() -> None:
    session = fresh(Timers(passive=True))
    assert session.wake_at() is None
    effects = session.receive(theirs(DOWN, your=0), 7.0)
    assert [packet.state for packet in sent(effects)] == [INIT]
    play(session, 7.9)
    assert session.state is DOWN
    assert session.wake_at() is None


def test_passive_session_answers_up_with_down() -> None:
    session = fresh(Timers(passive=True))
    assert session.receive(theirs(UP), 7.0) == []
    assert session.wake_at() == 7.0
    assert [packet.state for packet in sent(session.tick(7.0))] == [DOWN]


@pytest.mark.rfc(5880, "6.5")
def test_a_poll_is_answered_at_once_with_final_and_without_poll() -> None:
    session = brought_to(UP, agreed=False)
    (answer,) = sent(session.receive(theirs(UP, poll=True), 0.1))
    assert (answer.final, answer.poll) == (True, False)
    assert session.wake_at() == pytest.approx(0.3)  # It does not replace the periodic packet.


@pytest.mark.rfc(5880, "6.5")
def test_timers_that_change_while_the_session_is_down_need_no_poll() -> None:
    session = fresh()
    assert session.set_timers(Timers(desired_min_tx_us=2_000_000), 0.5) == []
    assert session.wake_at() == 2.0
    assert [packet.poll for packet in sent(session.tick(2.0))] == [False]


@pytest.mark.rfc(5880, "6.5")
def test_a_session_that_comes_up_polls_until_the_peer_answers() -> None:
    session = brought_to(UP, agreed=False)
    assert [packet.poll for _, effect in play(session, 0.7) for packet in sent([effect])] == [True, True]
    session.receive(theirs(UP, final=True), 0.7)
    assert [packet.poll for _, effect in play(session, 1.3) for packet in sent([effect])] == [False, False]


@pytest.mark.rfc(5880, "6.8.3")
def test_slower_tx_and_faster_rx_wait_for_final() -> None:
    session = brought_to(UP)
    (told,) = sent(session.set_timers(Timers(desired_min_tx_us=600_000, required_min_rx_us=100_000), 0.1))
    assert (told.poll, told.desired_min_tx_us, told.required_min_rx_us) == (True, 600_000, 100_000)
    assert session.transmit_interval_us == 300_000
    session.receive(theirs(UP, desired_min_tx_us=50_000), 0.1)
    assert session.detection_time_us == 900_000
    session.receive(theirs(UP, desired_min_tx_us=50_000, final=True), 0.2)
    assert session.transmit_interval_us == 600_000
    assert session.detection_time_us == 300_000


@pytest.mark.rfc(5880, "6.8.3")
def test_faster_tx_and_slower_rx_apply_at_once() -> None:
    session = brought_to(UP)
    session.receive(theirs(UP, required_min_rx_us=50_000), 0.0)
    session.set_timers(Timers(desired_min_tx_us=100_000, required_min_rx_us=600_000), 0.1)
    assert session.transmit_interval_us == 100_000
    assert session.detection_time_us == 1_800_000


def test_the_same_timers_again_are_no_change() -> None:
    session = brought_to(UP)
    assert session.set_timers(Timers(), 0.1) == []


@pytest.mark.rfc(5880, "6.6")
def test_demand_mode_is_refused() -> None:
    session = brought_to(UP)
    session.receive(replace(theirs(UP), demand=True), 0.0)
    assert session.peer_demands
    packets = [packet for _, effect in play(session, 0.85) for packet in sent([effect])]
    assert len(packets) == 2
    assert not any(packet.demand for packet in packets)


@pytest.mark.rfc(5880, "6.8.16")
def test_admin_down_repeats_until_acknowledged() -> None:
    session = brought_to(UP)
    (told,) = sent(session.disable(1.0))
    assert (told.state, told.diagnostic) == (ADMIN_DOWN, ADMIN)
    effects = session.receive(theirs(UP), 1.1)  # On its way before the first arrived, or that one was lost.
    assert effects[0] == Ignored(DiscardReason.ADMIN_DOWN)
    assert [packet.state for packet in sent(effects)] == [ADMIN_DOWN]
    assert session.receive(theirs(DOWN), 1.2)[-1] == Ended()
    assert session.wake_at() is None
    assert session.receive(theirs(DOWN), 1.3) == [Ignored(DiscardReason.ADMIN_DOWN)]
    assert session.disable(1.4) == []


def test_admin_down_is_sent_at_most_three_times() -> None:
    session = brought_to(UP)
    session.disable(0.0)
    happened = play(session, 60.0)
    assert [at for at, effect in happened if isinstance(effect, SendPacket)] == pytest.approx([1.0, 2.0])
    assert happened[-1][1] == Ended()


def test_session_ends_if_the_peer_wants_no_packets() -> None:
    session = brought_to(UP)
    session.receive(theirs(UP, required_min_rx_us=0), 0.1)
    assert session.disable(0.2)[-1] == Ended()


def test_session_without_a_peer_sends_no_admin_down() -> None:
    for timers in (Timers(), Timers(passive=True)):
        effects = fresh(timers).disable(0.0)
        assert sent(effects) == []
        assert effects[-1] == Ended()


def test_handshake_succeeds_from_either_side() -> None:
    for passive in (False, True):
        one, two = Session(Timers(), 1, lambda _: 0.5), Session(Timers(passive=passive), 2, lambda _: 0.5)
        mail = [(one, effect) for effect in one.tick(0.0)] + [(two, effect) for effect in two.tick(0.0)]
        for _ in range(20):
            sender, effect = mail.pop(0) if mail else (one, None)
            if isinstance(effect, SendPacket):
                reader = two if sender is one else one
                mail += [(reader, answer) for answer in reader.receive(effect.packet, 0.0)]
        assert one.state is two.state is UP
        assert not mail
        assert one.transmit_interval_us == two.transmit_interval_us == 300_000


def caused_by_stall(effects: Sequence[Effect]) -> list[bool]:
    return [effect.caused_by_stall for effect in effects if isinstance(effect, Changed)]


def test_down_during_a_local_stall_is_no_path_failure() -> None:
    """A process that was stopped for a while reads first what arrived meanwhile, and only then sends."""
    session = brought_to(UP)
    play(session, 0.3)
    assert caused_by_stall(session.receive(theirs(DOWN), 5.0)) == [True]


def test_down_shortly_after_a_local_stall_is_no_path_failure() -> None:
    session = brought_to(UP)
    play(session, 0.3)
    session.receive(theirs(UP), 5.0)
    assert [packet.state for packet in sent(session.tick(5.0))] == [UP]
    assert caused_by_stall(session.receive(theirs(DOWN), 5.0 + STALL_GRACE_S / 2)) == [True]


def test_interval_shortened_by_the_peer_is_no_stall() -> None:
    session = brought_to(UP, Timers(desired_min_tx_us=50_000))
    session.receive(theirs(UP, poll=True, required_min_rx_us=50_000), 0.25)
    assert caused_by_stall([effect for _, effect in play(session, 1.2)]) == [False]


def test_interval_shortened_by_the_operator_is_no_stall() -> None:
    session = brought_to(UP)
    session.receive(theirs(UP, required_min_rx_us=50_000), 0.0)
    session.set_timers(Timers(desired_min_tx_us=50_000), 0.25)
    assert caused_by_stall([effect for _, effect in play(session, 1.2)]) == [False]


def test_stall_is_recognized_when_the_peer_goes_down_with_a_longer_interval() -> None:
    session = brought_to(UP)
    down = theirs(DOWN, required_min_rx_us=1_000_000)
    assert caused_by_stall(session.receive(down, 2.0)) == [True]


def test_down_without_a_local_stall_is_a_path_failure() -> None:
    session = brought_to(UP)
    play(session, 0.8)
    assert caused_by_stall(session.receive(theirs(DOWN), 0.85)) == [False]
    session = brought_to(UP)
    assert caused_by_stall([effect for _, effect in play(session, 0.95)]) == [False]
    session = brought_to(UP)
    play(session, 0.3)
    session.receive(theirs(UP), 5.0)
    at = 5.0
    while at < 5.0 + STALL_GRACE_S:
        session.tick(at)
        at += 0.25
        session.receive(theirs(UP), at)
    assert caused_by_stall(session.receive(theirs(DOWN), at + 0.1)) == [False]


def test_resumed_session_keeps_its_discriminators() -> None:
    session = Session(Timers(), MINE, lambda _: 0.0)
    (packet,) = sent(session.resume(THEIRS, 7.0))
    assert (packet.state, packet.my_discriminator, packet.your_discriminator) == (UP, MINE, THEIRS)
    assert session.receive(theirs(UP), 7.1) == []
    assert session.state is UP
    assert session.detection_time_us == 900_000


def test_down_after_resume_is_no_path_failure() -> None:
    for answer in (theirs(DOWN), None):
        session = Session(Timers(), MINE, lambda _: 0.0)
        session.resume(THEIRS, 7.0)
        effects = [effect for _, effect in play(session, 9.0)] if answer is None else session.receive(answer, 7.1)
        assert caused_by_stall(effects) == [True]
        assert session.state is DOWN


@pytest.mark.parametrize(("timers", "waits_s"), [(Timers(), 1.0), (Timers(detect_multiplier=10), 3.0)])
def test_resumed_session_waits_as_long_as_its_own_timers_allow_and_at_least_a_second(timers, waits_s):
    session = Session(timers, MINE, lambda _: 0.0)
    session.resume(THEIRS, 7.0)
    session.tick(7.0 + waits_s - 0.01)
    assert session.state is UP
    session.tick(7.0 + waits_s)
    assert session.state is DOWN


def test_resumed_session_stays_up_with_a_peer_that_sends_slowly() -> None:
    session = Session(Timers(required_min_rx_us=2_000_000), MINE, lambda _: 0.0)
    (packet,) = sent(session.resume(THEIRS, 7.0))
    assert packet.poll
    answer = replace(theirs(UP, final=True), desired_min_tx_us=5_000_000)
    session.receive(answer, 7.01)
    later = [effect for _, effect in play(session, 12.0)]
    assert changes(later) == []
    assert {packet.poll for packet in sent(later)} == {False}
