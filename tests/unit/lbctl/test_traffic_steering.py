"""What lbctl makes of the speakers' reports about traffic steering."""

from __future__ import annotations

from typing import Any

import pytest

from lbctl.analysis.daemons import steering
from lbctl.analysis.doctor.checks import run_checks
from lbctl.facts.model import Facts
from tests.support.lbctl.clusters import a_cluster, a_pod
from tests.support.lbctl.statuses import IDLE_SPEAKER, STEERING

IP = "192.0.2.10"
WORKS, FAILS, SILENT, OFF, UNTESTED = "works", "fails", "silent", "off", "untested"
PRESUMED = "presumed"


def facts(**reports: dict[str, Any] | None) -> Facts:
    statuses = [
        IDLE_SPEAKER | {"node": node, "steering": None if one is None else STEERING | one} for node, one in reports.items()
    ]
    return Facts(lb_namespace="metallb-system").with_statuses(statuses, ())


def test_doctor_names_the_nodes_on_which_it_does_not_work() -> None:
    assert isinstance(steering.check(facts(n1=None)), str)
    assert steering.check(facts(n1={})) == []
    (finding,) = steering.check(facts(n1={"problem": "no NET_ADMIN"}, n2={}, n3={"problem": "no NET_ADMIN"}))
    assert finding.code == "LB076"
    assert "n1, n3: no NET_ADMIN" in finding.text


@pytest.mark.parametrize(
    ("speakers", "status", "said"),
    [
        ([WORKS, WORKS], "OK", ""),
        ([OFF, OFF], "SKIP", ""),
        ([WORKS, SILENT], "UNKNOWN", "no report from n2"),
        ([SILENT, SILENT], "UNKNOWN", "no report from n1, n2"),
        ([WORKS, UNTESTED], "UNKNOWN", "n2: no answer through the tunnel yet from n1"),
        ([WORKS, PRESUMED], "UNKNOWN", "n2: no trace has arrived"),
        ([WORKS, OFF], "WARN", "on n2: the speaker runs without --traffic-steering"),
        ([FAILS, SILENT], "WARN", "on n1: no NET_ADMIN"),
    ],
)
def test_doctor_needs_evidence_for_ok(speakers: list[str], status: str, said: str) -> None:
    nodes = {f"n{number}": one for number, one in enumerate(speakers, start=1)}
    pods = [a_pod("speaker", node, arguments=(f"--traffic-steering={one != OFF}",)) for node, one in nodes.items()]
    reports = {
        WORKS: {},
        FAILS: {"problem": "no NET_ADMIN"},
        OFF: None,
        PRESUMED: {"presumed": "no trace has arrived"},
        UNTESTED: {"untested": "no answer through the tunnel yet from n1"},
    }
    statuses = facts(**{node: reports[one] for node, one in nodes.items() if one != SILENT}).status_documents
    (result,) = (
        one for one in run_checks(a_cluster(*pods, statuses=statuses)) if one.claim.startswith("traffic steering works")
    )
    assert result.status == status
    assert [said in text for text in (*result.left_out, *(one.text for one in result.warnings))] == [True] * bool(said)


def test_explain_doubts_shares_while_no_packet_has_been_seen_to_reach_the_rules() -> None:
    unproven = facts(n1={"presumed": "no trace has arrived"})
    assert list(steering.service_notes("default/web", [IP], ["n1"], unproven)) == []
    dividing = unproven.status_documents[0] | {"direct_server_return": {"shares": {IP: {"n1": 0.5, "n2": 0.5}}}}
    notes = steering.service_notes("default/web", [IP], ["n1"], Facts().with_statuses([dividing], ()))
    assert list(notes) == ["n1: no trace has arrived"]


def test_doctor_names_a_node_without_a_route_to_the_clients() -> None:
    status = IDLE_SPEAKER | {"node": "n1", "steering": STEERING, "direct_server_return": {"no_return_route": [["n2", 6]]}}
    (finding,) = steering.check(Facts().with_statuses([status], ()))
    assert "n2: it has no IPv6 default route" in finding.text


def test_explain_names_a_node_that_cannot_steer_although_another_announces() -> None:
    found = facts(n1={}, n2={"problem": "a filter on eth0"})
    assert list(steering.service_notes("a/b", [IP], ["n1"], found)) == ["n2: a filter on eth0"]


def share_notes(report: dict[str, Any], announcer: str = "n1") -> list[str]:
    found = Facts().with_statuses([IDLE_SPEAKER | {"node": "n1", **report}], ())
    return list(steering.share_notes("a/b", [IP], [announcer], found))


def test_the_shares_are_those_that_the_announcing_node_reports() -> None:
    shares = {IP: {"n1": 0.25, "n2": 0.75}, "192.0.2.11": {"n3": 1.0}}
    report = {"obstacles": {"a/other": "why"}, "shares": shares, "left_out": {IP: {"n3": "its speaker is starting"}}}
    assert share_notes({"direct_server_return": report}) == [
        f"{IP} is served by n1 (25%), n2 (75%)",
        f"n3 takes no share of {IP}: its speaker is starting",
    ]
    assert share_notes({"direct_server_return": report}, announcer="n2") == []


def test_without_shares_the_obstacle_is_named() -> None:
    report = {"obstacles": {"a/b": "it is Cluster"}, "shares": {}, "left_out": {}}
    assert share_notes({"direct_server_return": report}) == ["n1 serves all connections: it is Cluster"]


def test_explain_shows_steering_of_the_owner() -> None:
    report = {"avoided": {"n3": "does not respond"}, "skipped": {"a/b": "it has sessionAffinity"}}
    (skipped,) = steering.service_notes("a/b", [IP], ["n1"], facts(n1=report, n2=report))
    assert "sessionAffinity" in skipped


@pytest.mark.parametrize("counter", ["n2", "n1"], ids=["the draining node", "the announcing node of 0.15.0"])
def test_explain_and_maintenance_show_the_connections_that_a_node_drains(counter) -> None:
    counted = facts(**{"n1": {}, "n2": {}, counter: {"forwarded": {IP: {"n2": 7}, "192.0.2.11": {"n2": 1}}}})
    assert list(steering.service_notes("a/b", [IP], ["n1"], counted)) == [f"7 open connections for {IP} are forwarded to n2"]
    assert steering.forwarded_to("n2", counted) == 8
    assert steering.forwarded_to("n1", counted) == 0


def test_maintenance_has_no_count_without_the_nodes_own_speaker() -> None:
    assert steering.forwarded_to("n2", facts(n1={})) is None
    assert steering.forwarded_to("n2", facts(n1={}, n2={"forwarded": {IP: {"n2": None}}})) is None


def test_maintenance_counts_only_when_every_owner_has_a_count() -> None:
    counted = {"forwarded": {IP: {"n1": 7, "n4": None}}}
    assert steering.forwarded_to("n1", facts(n2=counted, n3=counted)) == 14
    assert steering.forwarded_to("n1", facts(n2=counted, n3={"forwarded": {IP: {"n1": None}}})) is None


def test_maintenance_knows_the_nodes_that_cannot_forward() -> None:
    reports = {"n1": {"forwarding_problem": ""}, "n2": {"forwarding_problem": "bypassed"}, "n3": None}
    assert steering.not_forwarding(facts(**reports)) == ["n2", "n3"]
    assert steering.not_forwarding(facts(n1={"forwarding_problem": "", "avoidance_problem": "no rules"})) == []


def test_explain_says_where_an_ingress_controllers_connections_are_redirected() -> None:
    redirected = {"from": ["default/ingress"], "to": {"n3": ["shop/web"]}, "skipped": {}}
    report = {"avoided": {"n3": "does not respond"}, "redirected": redirected}
    cluster = facts(n1=report, n2=report, n4={})
    assert list(steering.service_notes("default/ingress", [IP], ["n1"], cluster)) == [
        "for this Service's Pods on n1, n2: n3 does not respond, so connections to its Pods of shop/web go to other Pods"
    ]
    assert not list(steering.service_notes("default/other", [IP], ["n1"], cluster))


def test_explain_says_why_a_pod_is_not_redirected() -> None:
    report = {"redirected": {"from": ["default/ingress"], "skipped": {"shop/db": "it has a volume claim"}}}
    (note,) = steering.service_notes("default/ingress", [IP], ["n1"], facts(n1=report))
    assert "shop/db are not redirected (it has a volume claim)" in note
