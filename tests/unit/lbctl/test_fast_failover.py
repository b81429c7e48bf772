"""doctor says before an incident why fast failover would not act."""

from __future__ import annotations

from typing import Any

import pytest

from lbctl.analysis.doctor.checks import run_checks
from tests.support.lbctl.clusters import a_cluster, a_pod
from tests.support.lbctl.statuses import IDLE_SPEAKER, STEERING

READY = {"permitted": True, "unanswered": []}
OFF, DOWN, UNREAD, NO_MEMBERLIST = "off", "down", "unread", None


@pytest.mark.parametrize(
    ("speakers", "status", "warning"),
    [
        ([READY] * 3, "OK", ""),
        ([READY] * 4 + [OFF], "OK", ""),
        ([OFF] * 3, "SKIP", ""),
        ([READY, READY, UNREAD], "UNKNOWN", ""),
        ([READY, READY, READY | {"permitted": None}], "UNKNOWN", ""),
        ([READY, READY, READY | {"unanswered": None}], "UNKNOWN", ""),
        ([READY, READY, READY | {"unanswered": ["n1"]}], "WARN", "LB083 from n3 to n1"),
        ([READY, READY, READY | {"permitted": False}], "WARN", "LB084 on n3"),
        ([READY] * 2, "WARN", "LB085 2 of 2"),
        ([READY] * 3 + [OFF], "WARN", "LB085 no vote from n4"),
        ([READY, READY, DOWN], "WARN", "LB085 no vote from n3"),
        ([NO_MEMBERLIST] * 3, "WARN", "LB085 0 of 3"),
    ],
)
def test_each_obstacle_is_named(speakers: list[Any], status: str, warning: str) -> None:
    pods, statuses = [], []
    for number, one in enumerate(speakers, start=1):
        node, flag = f"n{number}", f"--fast-failover={one != OFF}"
        pods.append(a_pod("speaker", node, ready=one != DOWN, arguments=(flag,)))
        if one != DOWN:
            report = {} if one == UNREAD else {"fast_failover": None if one == OFF else one}
            statuses.append({"component": "speaker", "node": node, **report})
    (result,) = (one for one in run_checks(a_cluster(*pods, statuses=tuple(statuses))) if one.claim == "fast failover can act")
    code, _, text = warning.partition(" ")
    assert result.status == status
    assert [(one.code, text in one.text) for one in result.warnings] == ([(code, True)] if warning else [])


@pytest.mark.parametrize(
    ("clusters", "failover", "steering"),
    [
        (["n1 n2 n3"], "OK", "OK"),
        (["n1", "n2", "n3"], "WARN", "WARN"),
        (["n1", "n2 n3"], "WARN", "WARN"),
        (["n1", "n2 n3 n4 n5"], "OK", "WARN"),
    ],
)
def test_only_members_count_for_fast_failover_and_steering(clusters: list[str], failover: str, steering: str) -> None:
    working = IDLE_SPEAKER | {"fast_failover": READY, "steering": STEERING}
    statuses = tuple(
        working | {"node": node, "gossip": {"members": [{"name": name, "state": "alive"} for name in cluster]}}
        for cluster in map(str.split, clusters)
        for node in cluster
    )
    facts = a_cluster(*(a_pod("speaker", status["node"]) for status in statuses), statuses=statuses)
    results = {result.claim: result.status for result in run_checks(facts)}
    assert (results["fast failover can act"], results["traffic steering works on every node"]) == (failover, steering)


def test_a_warning_about_steering_does_not_say_that_it_works() -> None:
    status = {"component": "speaker", "node": "n1", "steering": STEERING | {"problem": "an eBPF proxy bypasses nftables"}}
    results = run_checks(a_cluster(a_pod("speaker", "n1"), statuses=(status,)))
    (result,) = (result for result in results if result.claim == "traffic steering works on every node")
    assert (result.status, result.headline) == ("WARN", "Traffic steering unavailable")


@pytest.mark.parametrize(("ready", "advice"), [([True, True], "Run at least three"), ([True, True, False], "Bring back")])
def test_only_a_cluster_that_has_lost_a_speaker_is_told_to_bring_it_back(ready: list[bool], advice: str) -> None:
    pods = [a_pod("speaker", f"n{number}", ready=one, arguments=("--fast-failover",)) for number, one in enumerate(ready, 1)]
    (result,) = (one for one in run_checks(a_cluster(*pods)) if one.claim == "fast failover can act")
    assert [warning.remedy.startswith(advice) for warning in result.warnings] == [True]
