"""Status is evidence: stale objects prove nothing, unread data is not absent, and a summary shows every problem."""

from __future__ import annotations

import json
from dataclasses import replace
from itertools import combinations
from typing import Any

import pytest

from config.bgp_sessions import BGP_SESSIONS
from lbctl.analysis.daemons.members import members
from lbctl.analysis.doctor.checks import run_checks
from lbctl.analysis.planners.changes import applied, outcome
from lbctl.commands import doctor, explain, peers, pools, status
from lbctl.facts.api import CONFIG_KINDS, kinds
from lbctl.facts.model import Facts
from speaker.bgp.peers.peering import RECOMMENDED_HOLD_TIME_S
from speaker.decide.health import Check, Fault, NodeHealth
from speaker.health import status as health_status
from tests.support.lbctl.clusters import (
    CLAIM,
    HOME,
    a_cluster,
    a_node,
    a_pod,
    a_pool,
    a_service,
    an_advertisement,
    an_object,
    announced,
    endpoints,
)
from tests.support.lbctl.statuses import speaker
from tests.unit.lbctl.faults import FAULTS, cluster_with

SERVICE = a_service()
SERVICE["status"]["conditions"] = [CLAIM]
ONE_NODE = (a_pool(), endpoints(), SERVICE, a_pod("controller", "n2"))
DEAD = a_node("n1") | {"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}
CRASHED = a_pod("speaker", "n1") | {"status": {"containerStatuses": [{"name": "speaker", "state": {"waiting": {}}}]}}


def routed(sessions: str | None, unread: str = "", **spec: Any) -> Facts:
    """A Service that n1 is meant to advertise to the peer tor, with n1's session annotation."""
    peer = an_object(
        "BGPPeer", "tor", apiVersion="metallb.io/v1beta2", spec={"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1", **spec}
    )
    metadata = {"labels": {"metallb.io/node-name": "n1"}, "annotations": {} if sessions is None else {BGP_SESSIONS: sessions}}
    bgp = (
        peer,
        an_advertisement("bgp", "BGPAdvertisement"),
        an_advertisement("fast", "BFDProfile"),
        announced("n1", "web", "tor"),
    )
    state = an_object("ConfigurationState", "speaker-n1", metadata=metadata)
    return a_cluster(*ONE_NODE, a_node("n1"), a_pod("speaker", "n1"), *bgp, state, unread=unread)


def exits(facts: Facts) -> set[int]:
    return {
        explain.render(facts, "web", "default", "json"),
        status.render(facts, "json"),
        doctor.render(facts, "json", before=False),
    }


def check(facts: Facts, claim: str) -> str:
    return next(one.status for one in run_checks(facts) if one.claim == claim)


@pytest.mark.parametrize(
    ("documents", "unread"),
    [
        ((DEAD, a_pod("speaker", "n1")), ""),
        ((DEAD,), "Pod"),
        ((a_pod("speaker", "n1", ready=False),), "Node"),
        ((a_node("n1"), CRASHED), ""),
        ((a_node("n2"), a_pod("speaker", "n1")), ""),
    ],
)
def test_a_dead_speakers_status_is_no_announcement(documents: Any, unread: str, capsys: pytest.CaptureFixture[str]) -> None:
    facts = a_cluster(*ONE_NODE, an_advertisement(), announced("n1"), *documents, unread=unread)
    assert explain.render(facts, "web", "default", "json") == 1
    assert json.loads(capsys.readouterr().out)["announced_by"] is None
    assert exits(facts) == {1}


@pytest.mark.parametrize(
    ("sessions", "exit_status", "result"), [("tor=up", 0, "OK"), ("tor=down", 1, "FAIL"), ("", 1, "WARN"), (None, 2, "UNKNOWN")]
)
def test_bgp_counts_only_with_an_established_session(sessions: str | None, exit_status: int, result: str) -> None:
    facts = routed(sessions)
    assert exits(facts) | {peers.render(facts, "text")} == {exit_status}
    assert check(facts, "BGP sessions are up") == result


def test_a_peer_that_is_not_applied_yet_needs_no_session() -> None:
    facts = applied(routed("tor=up"), [{"kind": "BGPPeer", "metadata": {"name": "new"}}])
    assert check(facts, "BGP sessions are up") == "OK"


def test_node_health_reaches_explain_and_status(capsys: pytest.CaptureFixture[str]) -> None:
    sick = {"health": health_status.write({"n1": NodeHealth((Fault(Check.NO_CARRIER),))})}
    facts = cluster_with(statuses=(speaker("n1", announcing=True, winner="n1") | sick,))
    explain.render(facts, "web", "default", "json")
    said = json.loads(capsys.readouterr().out)
    assert [one["code"] for one in said["warnings"]] == ["LB075"]
    assert "health" in {step["what"] for step in said["chain"]}
    assert status.render(facts, "json") == 1


@pytest.mark.parametrize(
    ("paths", "health", "result"),
    [
        ([("passing", True)], "OK", "OK"),
        ([("passing", True), ("untested", False)], "OK", "OK"),
        ([("suspect", True)], "OK", "OK"),
        ([], "unknown", "UNKNOWN"),
        ([("untested", False)], "unknown", "UNKNOWN"),
        ([("passing", True), ("inconclusive", False)], "unknown", "UNKNOWN"),
    ],
)
def test_a_node_is_ok_only_while_probes_pass_through_it(paths: list[tuple[str, bool]], health: str, result: str) -> None:
    probed = [{"node": "n1", "network": f"198.18.{n}.0/24", "state": one[0], "passes": one[1]} for n, one in enumerate(paths)]
    observer = speaker("n2") | {"health": health_status.write({"n1": NodeHealth()}), "probes": {"paths": probed}}
    facts = cluster_with(statuses=(speaker("n1", announcing=True, winner="n1"), observer))
    assert next(one.health for one in members(facts) if one.node == "n1") == health
    assert check(facts, "nodes pass their health checks") == result


def test_a_node_that_may_not_announce_needs_no_probe() -> None:
    view = {"health": health_status.write({"n1": NodeHealth()}), "world": {"nodes": {"n1": {"candidate": False}}}}
    assert check(cluster_with(statuses=(speaker("n2") | view,)), "nodes pass their health checks") == "OK"


def test_an_ip_that_is_held_during_a_speaker_restart_is_announced() -> None:
    for reason, exit_status in (("KEPT_IN_RESTART", 0), ("LOST_ELECTION", 1)):
        peer = speaker("n2", winner="n1")
        peer["plan"]["services"]["default/web"]["reason"] = reason
        assert (
            explain.render(a_cluster(*ONE_NODE, an_advertisement(), statuses=(peer,)), "web", "default", "json") == exit_status
        )


def test_no_sessions_are_not_reported_as_up() -> None:
    assert check(cluster_with(), "BGP sessions are up") == "SKIP"


def test_a_peer_without_bfd_is_a_warning_with_its_hold_time(capsys: pytest.CaptureFixture[str]) -> None:
    assert check(routed("tor=up", bfdProfile="fast"), "BGP peers use BFD") == "OK"
    assert check(routed("tor=up"), "BGP peers use BFD") == "WARN"
    assert doctor.render(routed("tor=up", holdTime="30s"), "text", before=False) == 0
    printed = capsys.readouterr().out
    assert "up to 30 s" in printed
    assert f"spec.holdTime to {RECOMMENDED_HOLD_TIME_S}s" in printed
    assert check(routed("tor=up", holdTime=f"{RECOMMENDED_HOLD_TIME_S}s"), "BGP peers use BFD") == "OK"
    assert check(routed("tor=up", holdTime="0s"), "BGP peers use BFD") == "WARN"


def test_missing_permissions_neither_invent_nor_clear_a_problem() -> None:
    for unread in map(" ".join, combinations(kinds(HOME), 2)):
        healthy = routed("tor=up", unread)
        assert 1 not in exits(healthy) | {peers.render(healthy, "json"), pools.render(healthy, "json")}, unread
        assert status.overview(healthy, status.explanations(healthy)).summary[0] != "OK", unread
        assert status.render(routed("tor=down", unread), "json") != 0, unread


@pytest.mark.parametrize("kind", [*CONFIG_KINDS, "Namespace"])
def test_no_change_is_predicted_from_incomplete_configuration(kind: str) -> None:
    facts = routed("tor=up", kind)
    assert outcome(facts, replace(facts)) is None


@pytest.mark.parametrize("fault", [name for name, (code, _) in FAULTS.items() if code in {"LB042", "LB043", "LB051", "LB055"}])
def test_status_includes_doctor_findings(fault: str) -> None:
    code, facts = FAULTS[fault]
    overview = status.overview(facts, status.explanations(facts))
    assert code in {one.code for one in overview.findings}
    assert overview.summary[0] == "FAIL"


@pytest.mark.parametrize(
    ("documents", "code", "summary"),
    [
        ((a_service(), a_service("other", "", type="ClusterIP", externalIPs=["192.0.2.10"])), "LB021", "FAIL"),
        ((a_service(address="192.0.2.101"),), "LB008", "WARN"),
    ],
)
def test_ip_warning_reaches_the_summary(documents: Any, code: str, summary: str) -> None:
    facts = a_cluster(a_pool("public", "192.0.2.0/24"), an_advertisement(), endpoints(), announced("n1"), *documents)
    every = status.explanations(facts)
    overview = status.overview(facts, every)
    assert [one.code for one in overview.findings + overview.warnings] == [code]
    assert overview.summary[0] == doctor.services(facts, every).status == summary
