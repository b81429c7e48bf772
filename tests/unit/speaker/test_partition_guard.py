"""The partition guard: when a speaker that has lost most others may take over IPs. Runs on a virtual clock."""

from __future__ import annotations

from speaker.gossip.partition_guard import REJOIN_AFTER_OUTAGE_S, REJOIN_S, RETRY_S, UNRELATED_DEATH_S, PartitionGuard


def test_majority_is_not_isolated() -> None:
    guard = PartitionGuard()
    guard.member_lost(1.0)
    assert not guard.tick(1.0)
    assert (guard.active, guard.isolation, guard.wake_at()) == (False, "", None)


def test_takeovers_wait_for_an_answer_of_the_api_server_and_then_for_a_rejoin() -> None:
    guard = PartitionGuard()
    guard.isolation_began(2, 3, 1.0)
    assert guard.tick(1.0)
    assert guard.active
    assert guard.isolation.startswith("2 of 3 speakers were lost at once")
    assert guard.isolation.endswith("(no response yet)")
    guard.read_ended(1.0, "", 1.5)
    assert not guard.tick(1.5)
    assert guard.isolation.endswith("once it has tried to rejoin them")
    assert guard.wake_at() == 1.5 + REJOIN_S
    guard.tick(1.5 + REJOIN_S)
    assert (guard.active, guard.isolation, guard.wake_at()) == (True, "", None)


def test_a_read_that_fails_is_repeated_and_its_error_shown() -> None:
    guard = PartitionGuard()
    guard.isolation_began(2, 3, 1.0)
    guard.tick(1.0)
    guard.read_ended(1.0, "connection refused", 2.0)
    assert not guard.tick(2.0)
    assert guard.isolation.endswith("(last error: connection refused)")
    assert guard.wake_at() == 2.0 + RETRY_S
    assert guard.tick(2.0 + RETRY_S)
    assert not guard.tick(2.0 + RETRY_S), "one read at a time"
    guard.read_ended(2.0 + RETRY_S, "", 4.0)
    guard.tick(4.0)
    assert guard.wake_at() == 4.0 + REJOIN_AFTER_OUTAGE_S
    guard.tick(4.0 + REJOIN_AFTER_OUTAGE_S)
    assert guard.isolation == ""


def test_read_from_before_member_loss_is_ignored() -> None:
    guard = PartitionGuard()
    guard.isolation_began(2, 3, 1.0)
    guard.tick(1.0)
    guard.member_lost(1.2)
    assert not guard.tick(1.2), "the read under way is waited for first"
    guard.read_ended(1.0, "", 1.3)
    assert guard.tick(1.3)
    assert guard.isolation
    guard.read_ended(1.3, "", 1.4)
    guard.tick(1.4)
    guard.tick(1.4 + REJOIN_S)
    assert not guard.isolation


def test_new_member_loss_needs_new_read() -> None:
    guard = PartitionGuard()
    guard.isolation_began(3, 5, 1.0)
    guard.tick(1.0)
    guard.read_ended(1.0, "", 1.1)
    guard.tick(1.1)
    guard.member_lost(2.0)
    assert guard.tick(2.0)
    assert guard.isolation


def test_rejoin_ends_isolation() -> None:
    guard = PartitionGuard()
    guard.isolation_began(2, 3, 1.0)
    guard.tick(1.0)
    guard.isolation_ended(2.0, all_back=True)
    assert not guard.tick(2.0)
    assert (guard.active, guard.isolation) == (False, "")
    guard.read_ended(1.0, "too late", 3.0)
    assert not guard.tick(3.0)
    assert guard.wake_at() is None
    guard.isolation_began(2, 3, 4.0)
    assert guard.tick(4.0)


def test_a_majority_that_is_back_waits_for_the_rest() -> None:
    guard = PartitionGuard()
    guard.isolation_began(2, 3, 1.0)
    guard.tick(1.0)
    guard.read_ended(1.0, "no route to host", 2.0)
    guard.tick(2.0)
    guard.isolation_ended(20.0)
    guard.tick(20.0)
    assert guard.isolation
    guard.tick(20.0 + REJOIN_AFTER_OUTAGE_S)
    assert (guard.active, guard.isolation) == (False, "")


def test_only_members_that_died_around_the_isolation_or_later_are_missed() -> None:
    guard = PartitionGuard()
    guard.isolation_began(2, 3, 100.0)
    guard.tick(100.0)
    long_ago = 100.0 - UNRELATED_DEATH_S
    assert not guard.misses_members([long_ago])
    assert guard.misses_members([long_ago, 98.0])
    assert guard.misses_members([long_ago, 200.0])


def test_carrier_decides_isolation_with_two_nodes() -> None:
    guard = PartitionGuard()
    guard.carrier_changed(0.0, carrier=False)
    guard.tick(0.0)
    guard.member_lost(3.0, alone=True)
    assert not guard.tick(3.0)
    assert guard.isolation.endswith("once it has carrier again")
    guard.carrier_changed(60.0, carrier=True)
    assert not guard.tick(60.0)
    assert guard.isolation
    guard.tick(60.0 + REJOIN_AFTER_OUTAGE_S)
    assert not guard.isolation
