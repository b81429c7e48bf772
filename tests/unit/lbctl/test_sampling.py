"""A Service with several endpoints passes only if the tests can have met each of them."""

import json
from dataclasses import replace

import pytest

from lbctl.analysis.doctor.probes import plan
from lbctl.commands import explain
from lbctl.facts.model import Attempt, PodPort
from lbctl.reachability_tests import conclude
from tests.support.lbctl.clusters import a_service
from tests.unit.lbctl.situations import NODES, from_node, owner, pods

OPEN = PodPort("80/TCP", "web-n1", 8080, on_ip=Attempt.ACCEPTED)
TWO = pods("IPv4", "n1", "n2")


@pytest.fixture
def run(capsys):
    def explained(facts, counts, *tried):
        """Return doctor's result and explain's."""
        planned = plan(facts, NODES)
        ((node, (probe,)),) = planned.probes.items()
        answer = from_node("accepted", "n1")
        answer["connection"]["counts"] = counts
        probed = conclude(facts, facts, [(node, probe, answer)], planned.left_out)
        key = probe.service
        untried = {key: probed.untried}
        facts = replace(facts, pod_ports={key: tried}, connections={key: probed.connections}, untried=untried)
        assert explain.render(facts, "web", "default", "json", probed.causes) == 0
        data = json.loads(capsys.readouterr().out)
        return probed.result, data | {"hops": {hop["hop"]: hop for hop in data["hops"]}}

    return explained


@pytest.mark.parametrize(("policy", "connections"), [("Cluster", 18), ("Local", 12)])
def test_each_endpoint_that_the_node_uses_gets_six_connections(policy, connections):
    facts = owner(a_service(externalTrafficPolicy=policy), pods("IPv4", "n1", "n1", "n2"))
    assert [probe.connections for probe in plan(facts, NODES).probes["n3"]] == [connections]


def test_enough_accepted_connections_are_a_pass(run):
    checked, explained = run(owner(TWO), {"accepted": 12, "nothing": 0})
    assert (checked.status, checked.not_checked, explained["status"]) == ("OK", (), "OK")


@pytest.mark.parametrize("failure", ["nothing", "refused"])
def test_some_failed_connections_are_a_warning(run, failure):
    checked, explained = run(owner(TWO), {"accepted": 7, failure: 5})
    assert (checked.status, explained["status"]) == ("WARN", "WARN")
    assert "fails 5 of 12 connections" in explained["warnings"][0]["finding"]


def test_losses_that_the_probing_node_may_cause_are_named_as_doubtful(run):
    checked, explained = run(owner(pods("IPv4", *NODES)), {"accepted": 12, "nothing": 6})
    assert checked.status == "UNKNOWN"
    assert explained["summary"].startswith("Connections may fail.")
    assert "6 of 18 connections" in explained["hops"]["proxy"]["detail"]


@pytest.mark.parametrize(
    ("documents", "counts", "reason"),
    [
        ([pods("IPv4", *["n1"] * 11)], {"accepted": 64}, "too few connections"),
        ([TWO, a_service(sessionAffinity="ClientIP")], {"accepted": 8}, "sessionAffinity"),
    ],
)
def test_a_sample_is_not_checked_and_no_warning(run, documents, counts, reason):
    checked, explained = run(owner(*documents), counts, OPEN)
    assert (checked.status, len(checked.not_checked), explained["status"]) == ("OK", 1, "PARTIAL")
    assert reason in explained["hops"]["proxy"]["detail"]


@pytest.mark.parametrize(
    ("second", "state"),
    [
        (OPEN, "OK"),
        (replace(OPEN, on_ip=Attempt.NO_RESULT), "not tested"),
        (replace(OPEN, on_ip=Attempt.NOT_MADE, on_localhost=Attempt.ACCEPTED), "not tested"),
    ],
)
def test_a_port_passes_only_if_each_pod_accepts_on_its_ip(run, second, state):
    _, explained = run(owner(TWO), {"accepted": 8}, OPEN, replace(second, pod="web-n2"))
    assert explained["hops"]["port 80/TCP"]["state"] == state
