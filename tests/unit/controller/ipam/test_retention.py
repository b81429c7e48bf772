from __future__ import annotations

from config.model import ServiceKey
from controller.decide.retention import RetentionEntry, RetentionTable
from tests.support.builders import addresses

WEB, API = ServiceKey("default/web"), ServiceKey("default/api")
ONE, TWO = addresses("10.0.0.1"), addresses("10.0.0.2")


def test_retention_period_starts_at_deletion() -> None:
    memory = RetentionTable()
    memory.hold(WEB, ONE, 60.0)
    assert (memory.wake_at(), memory.retained_for(WEB), list(memory.deleted())) == (None, (), [])
    assert memory.expire(1e9) == []
    assert memory.mark_deleted(WEB, 100.0) == ONE
    assert (memory.wake_at(), memory.retained_for(WEB)) == (160.0, ONE)


def test_entry_expires_on_time() -> None:
    memory = RetentionTable()
    for key, had, keep_for_s in ((WEB, ONE, 60.0), (API, TWO, 30.0)):
        memory.hold(key, had, keep_for_s)
        memory.mark_deleted(key, 100.0)
    assert memory.expire(129.9) == []
    assert memory.expire(130.0) == [(API, RetentionEntry(TWO, 30.0, 130.0))]
    assert memory.wake_at() == 160.0
    assert memory.expire(1000.0) == [(WEB, RetentionEntry(ONE, 60.0, 160.0))]
    assert (memory.wake_at(), dict(memory.entries)) == (None, {})


def test_recreation_cancels_the_expiry() -> None:
    memory = RetentionTable()
    memory.hold(WEB, ONE, 60.0)
    memory.mark_deleted(WEB, 0.0)
    memory.hold(WEB, TWO, 60.0)
    assert memory.wake_at() is None
    assert memory.expire(1000.0) == []
    assert memory.entries[WEB] == RetentionEntry(TWO, 60.0)


def test_a_second_deletion_and_an_unknown_service_change_nothing() -> None:
    memory = RetentionTable()
    assert memory.mark_deleted(WEB, 0.0) == ()
    memory.hold(WEB, ONE, 60.0)
    memory.mark_deleted(WEB, 0.0)
    assert memory.mark_deleted(WEB, 50.0) == ()
    assert memory.wake_at() == 60.0
    memory.forget(API)
    assert memory.take_changed() == {WEB}


def test_stale_expiry_is_skipped_after_a_second_deletion() -> None:
    memory = RetentionTable()
    memory.hold(WEB, ONE, 60.0)
    memory.mark_deleted(WEB, 0.0)
    memory.hold(WEB, ONE, 60.0)
    memory.mark_deleted(WEB, 50.0)
    assert memory.expire(60.0) == []
    assert memory.wake_at() == 110.0


def test_only_real_changes_are_reported_once() -> None:
    memory = RetentionTable()
    memory.hold(WEB, ONE, 60.0)
    assert memory.take_changed() == {WEB}
    memory.hold(WEB, ONE, 60.0)
    assert memory.take_changed() == set()
    memory.mark_deleted(WEB, 0.0)
    memory.expire(60.0)
    assert memory.take_changed() == {WEB}


def test_restored_entry_of_a_deleted_service_starts_its_period_now() -> None:
    memory = RetentionTable()
    memory.restore(WEB, RetentionEntry(ONE, 60.0), 100.0)
    memory.restore(API, RetentionEntry(TWO, 60.0, 120.0), 100.0)
    assert dict(memory.entries) == {WEB: RetentionEntry(ONE, 60.0, 160.0), API: RetentionEntry(TWO, 60.0, 120.0)}
