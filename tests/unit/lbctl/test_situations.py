"""Runs explain, doctor and probe on each row of situations.py."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from lbctl.analysis.overview import explanations, overview
from lbctl.commands import explain
from lbctl.reachability_tests import conclude
from tests.support.lbctl.clusters import ADDRESS, a_service
from tests.unit.lbctl.situation_runs import PROBE, run_doctor, run_explain, run_probe
from tests.unit.lbctl.situations import BOTH, FAULTY, HEALTHY, LOCAL, SIX, Row, dual, from_node, owner, pods

ROWS = HEALTHY | FAULTY
EXIT_STATUS = {"ok": 0, "warn": 0, "fail": 1, "unknown": 2}


@pytest.mark.parametrize("name", ROWS)
def test_each_command_gives_the_verdict_and_names_the_true_cause(name, capsys):
    row = ROWS[name]
    code, _, words = row.cause.partition(" ")
    for run, verdict in zip((run_explain, run_doctor, run_probe), row.verdicts.split(), strict=True):
        status, printed = run(row), json.loads(capsys.readouterr().out)
        results = printed if isinstance(printed, list) else [printed]
        found = [finding for result in results for finding in result["findings"] + result["warnings"]]
        assert status == run(row, "text") == EXIT_STATUS[verdict], (run, found)
        text = " ".join(capsys.readouterr().out.split())
        if verdict in {"warn", "fail"}:
            named = [f"{cause['finding']} {cause['remedy']}" for cause in found if cause["code"] == code]
            assert words in " ".join(named), (run, found)
            assert words in text
        else:
            assert found == [], run


@pytest.mark.parametrize(
    ("name", "codes"),
    [
        ("the router's policy discards the route", ["LB100"]),
        ("the same, and the router has a default route", ["LB102", "LB100", "LB072"]),
        ("forwarding is off", ["LB089", "LB102", "LB072"]),
        ("no Pod matches", ["LB012"]),
    ],
)
def test_probe_lists_only_the_causes_that_fit_and_known_ones_first(name, codes, capsys):
    run_probe(ROWS[name])
    assert [finding["code"] for finding in json.loads(capsys.readouterr().out)["findings"]] == codes


@pytest.mark.parametrize(
    ("facts", "status", "connections"),
    [
        (owner(pods("IPv4", "n1")), "OK", 3),
        (owner(dual(), *BOTH, owned=(ADDRESS, SIX)), "OK", 10),
        (owner(a_service(**LOCAL), pods("IPv4", "n1", "n1", "n2")), "OK", 25),
        (owner(a_service(sessionAffinity="ClientIP")), "WARN", 10),
        (replace(owner(), slices=None), "WARN", 18),
        (replace(owner(), statuses=()), "WARN", 10),
    ],
    ids=["one endpoint", "two dual-stack Pods", "uneven shares", "session affinity", "unknown endpoints", "unknown MACs"],
)
def test_probe_counts_its_connections_and_is_ok_only_with_enough_evidence(facts, status, connections, capsys):
    run_probe(Row("", "", facts))
    printed = json.loads(capsys.readouterr().out)
    assert printed["status"] == status
    assert f"all {connections} connections" in printed["summary"]


def test_status_warns_where_doctor_does():
    facts = ROWS["the router has no BFD yet"].facts
    found = overview(facts, explanations(facts))
    assert (found.summary[0], {warning.code for warning in found.warnings}) == ("WARN", {"LB046"})


@pytest.mark.parametrize(("slices", "fact"), [(BOTH, "2 ready on n1, n2"), (BOTH[:1], "2 ready on n1, n2; none for IPv6")])
def test_a_dual_stack_pod_counts_once(slices, fact, capsys):
    run_explain(Row("", "", owner(dual(), *slices)))
    assert [step["fact"] for step in json.loads(capsys.readouterr().out)["chain"] if step["what"] == "endpoints"] == [fact]


@pytest.mark.parametrize(("working", "status"), [(SIX, 1), (ADDRESS, 0)])
def test_a_refused_probe_fails_explain_unless_another_port_of_the_ip_works(working, status):
    facts, other = owner(), replace(PROBE, address=working, port=443)
    probed = conclude(facts, facts, [("n2", PROBE, from_node("refused", "n1")), ("n2", other, from_node("accepted", "n1"))], ())
    assert explain.render(facts, "web", "default", "json", probed.causes) == status
