"""Which Services are re-evaluated, in which order and in which batches."""

from __future__ import annotations

from ipaddress import ip_address

from msgspec.structs import replace

from config.model import NodeName, ServiceKey
from speaker.decide.backlog import CANDIDATE_CHECKS_PER_BATCH, SERVICES_PER_BATCH, Backlog, Changes
from speaker.decide.plan import Decision
from speaker.decide.reason import Reason
from tests.support.builders_speaker import nodes

ME = NodeName("a")


def keys(text: str) -> list[ServiceKey]:
    return [ServiceKey(name) for name in text.split()]


def decided(**rankings: str) -> dict[ServiceKey, Decision]:
    """Decisions by Service name, each with its ranking."""
    return {
        ServiceKey(name): Decision(
            ServiceKey(name), (), None, Reason.LOST_ELECTION, "", tuple(NodeName(one) for one in ranking.split())
        )
        for name, ranking in rankings.items()
    }


def taken(backlog: Backlog) -> list[str]:
    order: list[str] = []
    while len(backlog):
        order += backlog.take(1)
    return order


def test_services_of_lost_member_come_first() -> None:
    backlog = Backlog()
    decisions = decided(one="a b c", two="b a c", three="c b a", four="b c a")
    backlog.add(Changes(frozenset(keys("three new")), lost=nodes("b")), decisions, keys("one two three four new"), ME)
    assert taken(backlog) == ["two", "four", "new", "three", "one"]


def test_lost_member_queues_only_its_candidacies() -> None:
    backlog = Backlog()
    backlog.add(Changes(lost=nodes("b")), decided(one="a b", two="a c", three=""), keys("one two three"), ME)
    assert taken(backlog) == ["one"]


def test_cluster_change_queues_all_services() -> None:
    backlog = Backlog()
    backlog.add(Changes(all_services=True, lost=nodes("b")), decided(one="a", two="b"), keys("one two three"), ME)
    assert taken(backlog) == ["two", "one", "three"]


def test_local_change_queues_won_services() -> None:
    backlog = Backlog()
    backlog.add(Changes(own_services=True), decided(one="a b", two="b a", three="a"), keys("one two three"), ME)
    assert taken(backlog) == ["one", "three"]


def test_service_is_queued_once_at_highest_priority() -> None:
    backlog = Backlog()
    decisions = decided(one="b a", two="b a")
    backlog.add(Changes(all_services=True), decisions, keys("one two"), ME)
    backlog.add(Changes(frozenset(keys("two"))), decisions, keys("one two"), ME)
    assert len(backlog) == 2
    backlog.add(Changes(lost=nodes("b")), decisions, keys("one two"), ME)
    backlog.add(Changes(frozenset(keys("one"))), decisions, keys("one two"), ME)
    assert taken(backlog) == ["one", "two"]


def test_batch_size_is_bounded() -> None:
    backlog = Backlog()
    many = [ServiceKey(f"s{index}") for index in range(500)]
    backlog.add(Changes(all_services=True), {}, many, ME)
    assert len(backlog.take(0)) == len(backlog.take(3)) == SERVICES_PER_BATCH
    assert len(backlog.take(100)) == CANDIDATE_CHECKS_PER_BATCH // 100
    assert len(backlog.take(10 * CANDIDATE_CHECKS_PER_BATCH)) == 1


def test_empty_changes_are_falsy() -> None:
    assert not Changes()
    assert Changes(own_services=True)
    assert Changes(lost=nodes("a"))


def test_recently_requested_ips_fail_over_first() -> None:
    backlog = Backlog()
    texts = [f"192.0.2.{last}" for last in range(4)]
    decisions = {key: replace(one, addresses=(ip_address(key),)) for key, one in decided(**dict.fromkeys(texts, "b a")).items()}
    asked = [ip_address(text) for text in ("192.0.2.3", "192.0.2.77", "192.0.2.1")]
    backlog.add(Changes(lost=nodes("b")), decisions, (), ME, asked)
    assert taken(backlog) == ["192.0.2.3", "192.0.2.1", "192.0.2.0", "192.0.2.2"]
