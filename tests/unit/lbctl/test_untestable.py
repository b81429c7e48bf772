"""What no test can cover, such as a UDP port, is listed, but is no warning."""

import json
from dataclasses import replace

import pytest

from lbctl.analysis.doctor.checks import run_checks
from lbctl.analysis.doctor.probes import Omission, evaluate, plan
from lbctl.commands import doctor
from lbctl.facts.model import Environment
from tests.support.lbctl.clusters import a_cluster, a_pod, a_pool, a_service, an_object, announced
from tests.unit.lbctl.situation_runs import PROBE, run_probe
from tests.unit.lbctl.situations import Row, from_node, owner, pods

PORTS = [{"name": "tcp", "port": 80, "protocol": "TCP"}, {"name": "udp", "port": 53, "protocol": "UDP"}]
DNS = owner(a_service(ports=PORTS), pods("IPv4", ports=PORTS))
PASSED = [("n2", PROBE, from_node("accepted", "n1"))]


@pytest.mark.parametrize("output", ["text", "wide"])
def test_doctor_mentions_a_udp_port_only_with_verbose(output, capsys):
    result = evaluate(DNS, PASSED, plan(DNS, ["n1", "n2"]).left_out)
    assert result.status == "OK"
    doctor.render(DNS, output, before=False, probe_results=[result])
    assert ("53/UDP" in capsys.readouterr().out) == (output == "wide")


def test_a_bgp_service_beside_layer_2_ones_is_no_warning_but_a_failed_test_is():
    facts = a_cluster(a_service(), announced("n1"), a_service("routed", "192.0.2.11"), announced("n1", "routed", "tor"))
    left_out = plan(facts, ["n1", "n2"]).left_out
    assert evaluate(facts, PASSED, left_out).status == "OK"
    assert evaluate(facts, PASSED, [*left_out, Omission("node n3 did not answer")]).status == "WARN"


def test_a_cluster_with_only_bgp_skips_the_probes_and_counts_that():
    facts = a_cluster(a_service(), announced("n1", "web", "tor"))
    result = evaluate(facts, [], plan(facts, ["n1", "n2"]).left_out)
    assert (result.status, result.not_checked) == ("SKIP", ("default/web: advertised only over BGP",))


@pytest.mark.parametrize(
    ("facts", "reason", "status"),
    [
        (a_cluster(), "kube-proxy's mode", "SKIP"),
        (replace(a_cluster(), daemons=()), "outside Pods", "OK"),
        (a_cluster(a_pool("good"), a_pool("bad", "192.0.2.300/32")), "pool bad", "OK"),
        (a_cluster(an_object("ConfigurationState", "controller")), "no result yet", "OK"),
        (a_cluster(a_pod("controller", "n1"), a_pod("speaker", "n1"), unread="Node"), "every node has a speaker", "UNKNOWN"),
    ],
)
def test_a_check_names_what_it_leaves_out(facts, reason, status):
    environment = Environment(pods=(), proxy={}, has_legacy_config=False, rollouts=None)
    results = run_checks(replace(facts, environment=environment))
    assert [result.status for result in results if reason in "".join(result.not_checked)] == [status]


def test_probe_passes_a_service_whose_udp_port_stays_silent(capsys):
    run_probe(Row("", "", DNS))
    printed = json.loads(capsys.readouterr().out)
    assert printed["status"] == "OK"
    assert "UDP port 53" in printed["skipped"][0]
