"""Constraints on chaos plans, and the findings of the verdicts."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lab.chaos import verdicts
from lab.chaos.plan import ROUND_S, Drain, Exclude, KillProcess, Narrow, Step, plan
from lab.chaos.verdicts import GrowthLimits, Sample
from lab.faults.model import Fault
from lab.harness.site import usual_owner
from lab.network.topology import plan as a_lab
from lab.observation.frames import Arp, Frame, Gossip

NODES = ["n1", "n2", "n3", "n4", "n5"]
LAB = a_lab("lab123456", nodes=5)
MACS = {node.mac: node.name for node in LAB.nodes}
ONE, TWO = list(MACS)[:2]
ADDRESS = "192.168.20.20"


# Plans


def test_plan_is_deterministic_and_extends_a_shorter_one() -> None:
    assert plan(7, 3, NODES) == plan(7, 3, NODES)
    assert plan(7, 5, NODES)[:3] == plan(7, 3, NODES)
    assert plan(7, 3, NODES) != plan(8, 3, NODES)


def test_every_fault_kind_is_generated() -> None:
    kinds = {type(step.action).__name__ for steps in plan(1, 60, NODES) for step in steps}
    assert kinds >= {
        "Kill",
        "Freeze",
        "LinkDown",
        "Partition",
        "OneWay",
        "KillProcess",
        "ApiStop",
        "Loss",
        "Delay",
        "Exclude",
        "Drain",
        "Narrow",
        "BreakStreams",
        "Forbid",
        "Write",
    }


@given(st.integers(), st.integers(min_value=3, max_value=9))
def test_plan_is_feasible_and_spares_a_majority(seed: int, nodes: int) -> None:
    topology = a_lab("lab123456", nodes=nodes)
    for steps in plan(seed, 2, [node.name for node in topology.nodes]):
        assert [step.at_s for step in steps] == sorted(step.at_s for step in steps)
        for step in steps:
            assert 0 < step.at_s <= step.ends_s <= ROUND_S
            if isinstance(step.action, Fault):
                step.action.check(topology)
            there = [each for each in steps if each.at_s <= step.at_s < each.ends_s or each is step]
            assert (
                len({touched for each in there if (touched := on(each))})
                == sum(bool(on(each)) for each in there)
                <= (nodes - 1) // 2
            )


def on(step: Step) -> str:
    """Return the node that a step disables."""
    words = str(step.action).split()
    return (
        words[-1]
        if isinstance(step.action, Exclude | Drain | Narrow) or words[0] == "link"
        else next((word for word in words[1:] if word.startswith("n") and "," not in word), "")
    )


def test_a_plan_is_written_and_read_back() -> None:
    rounds = plan(3, 4, NODES)
    assert msgspec.json.decode(msgspec.json.encode(rounds), type=tuple[tuple[Step, ...], ...]) == rounds
    assert str(KillProcess("n1", "speaker")) == "kill-process n1 speaker"


def test_two_nodes_are_too_few() -> None:
    with pytest.raises(ValueError, match="3 nodes or more"):
        plan(1, 1, ["n1", "n2"])


# Verdicts


def answer(at: float, mac: str, address: str = ADDRESS) -> Arp:
    return Arp(
        at=at, from_mac=mac, to_mac="x", operation=2, sender_mac=mac, sender=address, target_mac="x", target="192.168.20.3"
    )


def judged(*frames: Frame, calm: tuple[float, float] = (10.0, 20.0)) -> list[str]:
    claimed = verdicts.claims(frames, frozenset({ADDRESS}))
    return verdicts.wrong_owners(claimed, [calm], MACS, {ADDRESS: MACS[ONE]})


def test_single_owner_after_faults_end_passes() -> None:
    assert judged(answer(9.0, TWO), answer(11.0, ONE), answer(12.0, ONE), answer(21.0, TWO)) == []


def test_duplicate_wrong_and_missing_owners_are_detected() -> None:
    assert judged(answer(11.0, ONE), answer(12.0, TWO)) == [f"calm 1: n1, n2 claim {ADDRESS}"]
    assert judged(answer(11.0, TWO)) == [f"calm 1: {ADDRESS} is with n2, and belongs to n1"]
    assert judged(answer(9.9, ONE)) == [f"calm 1: nobody answers for {ADDRESS}"]


def test_expected_owner_matches_metallb() -> None:
    assert usual_owner("10.0.0.1", ["node-a", "node-b", "node-c"]) == "node-b"
    assert usual_owner("10.20.30.1", ["iris1", "iris2"]) == "iris2"


def test_client_arp_and_gossip_are_not_ip_claims() -> None:
    gossip = Gossip(at=11.0, source="a", destination="b", transport="UDP", size=1)
    assert judged(answer(11.0, ONE), gossip, answer(12.0, TWO, "192.168.20.3")) == []


def test_foreign_claims_and_unowned_ips_are_detected() -> None:
    frames = [answer(1.0, "02:00:00:00:00:09"), answer(2.0, ONE, "192.168.20.21")]
    claimed = verdicts.claims(frames, frozenset({ADDRESS}))
    assert verdicts.foreign_claims(claimed, MACS) == [f"02:00:00:00:00:09, which is not a node, claims {ADDRESS}"]
    pool = frozenset({ADDRESS, "192.168.20.21"})
    assert verdicts.unassigned(frames, pool, frozenset({ADDRESS})) == [f"{ONE} claims 192.168.20.21, which no Service has"]
    assert verdicts.foreign_claims(verdicts.claims([answer(1.0, ONE)], frozenset({ADDRESS})), MACS) == []


def test_an_address_that_changed_or_went_is_lost() -> None:
    before = {"a": ["192.0.2.1"], "b": ["192.0.2.2"], "c": ["192.0.2.3"]}
    assert verdicts.lost_addresses(before, before) == []
    assert verdicts.lost_addresses(before, {"a": ["192.0.2.9"], "b": []}) == [
        "a had 192.0.2.1 and has 192.0.2.9", "b had 192.0.2.2 and has none", "c had 192.0.2.3 and has none",
    ]  # fmt: skip


def samples(name: str = "speaker", pid: int = 1, *, rss: float = 0, descriptors: float = 0, count: int = 20) -> list[Sample]:
    return [
        Sample(
            at=15.0 * at,
            name=name,
            pid=pid,
            rss_kib=90_000 + int(rss * at),
            descriptors=20 + int(descriptors * at),
            threads=2,
            tasks=[30, None][at % 2],
        )
        for at in range(count)
    ]


def test_growth_check_ignores_steady_and_restarted_processes() -> None:
    allowed = GrowthLimits(rss_kib=1000, descriptors=5)
    assert verdicts.growth(samples(), allowed) == []
    assert verdicts.growth(samples(rss=200), allowed) == ["speaker (process 1): rss_kib grew from 91800 to 93400"]
    assert verdicts.growth(samples(descriptors=1), allowed) == ["speaker (process 1): descriptors grew from 29 to 37"]
    for dip in (range(5), range(5, 10), range(15, 20)):  # The API server is away, and so are the connections to it.
        series = [msgspec.structs.replace(each, descriptors=5) if at in dip else each for at, each in enumerate(samples())]
        assert verdicts.growth(series, allowed) == []
    assert verdicts.growth([*samples(pid=1, rss=200, count=7), *samples(pid=2, rss=200, count=7)], allowed) == []


def test_growth_check_tells_idle_api_connections_from_a_leak() -> None:
    def findings(counts):
        (first,) = samples(count=1)
        life = [msgspec.structs.replace(first, at=5.0 * at, descriptors=count) for at, count in enumerate(counts)]
        return verdicts.growth(life, GrowthLimits())

    assert findings([29] * 12 + [46] * 6) == []
    assert findings([29] * 12 + [46] * 8) == ["speaker (process 1): descriptors grew from 29 to 46"]


@pytest.mark.parametrize(
    ("announced", "node", "macs", "findings"),
    [
        (True, "n1", {"a"}, 0),
        (True, None, {"a"}, 0),
        (False, None, set(), 0),
        (True, None, set(), 1),
        (True, "n2", {"a"}, 1),
        (False, None, {"a"}, 1),
    ],
)
def test_a_report_must_match_the_wire(*, announced: bool, node: str | None, macs: set[str], findings: int) -> None:
    report = verdicts.Report("lbctl", "192.0.2.1", announced, node)
    assert len(verdicts.false_reports([report], {"192.0.2.1": macs}, {"a": "n1"})) == findings
