"""A NetworkPolicy that admits clients by their IPs is named once connections to a Cluster Service fail, and only then."""

import json
from dataclasses import replace

import pytest

from lbctl.facts.model import PodPort
from metallb_py.kube.resources import NETWORK_POLICIES
from tests.support.lbctl.clusters import a_service, an_object
from tests.unit.lbctl.situation_runs import run_explain, run_probe
from tests.unit.lbctl.situations import CLOSED, LOCAL, SILENT, Row, from_node, owner, pods


def block(cidr, **more):
    return {"from": [{"ipBlock": {"cidr": cidr, **more}}]}


OFFICE = block("198.51.100.0/24")


def cluster(*rules, selects="web", changes=()):
    spec = {"podSelector": {"matchLabels": {"app": selects}}, "ingress": list(rules)}
    policy = NETWORK_POLICIES.from_mapping(an_object("NetworkPolicy", "office", "default", spec=spec))
    pod = PodPort("80/TCP", "web-n3", 8080, address="198.18.0.2", labels={"app": "web"}, policies=(policy,))
    return replace(owner(*changes or [pods("IPv4", "n3")]), pod_ports={"default/web": (pod,)})


def codes(run, row, capsys):
    run(row)
    printed = json.loads(capsys.readouterr().out)
    return [finding["code"] for finding in printed["findings"] + printed["warnings"]]


@pytest.mark.parametrize("rule", [OFFICE, block("192.0.2.0/24"), block("0.0.0.0/0", **{"except": ["198.18.0.0/16"]})])
@pytest.mark.parametrize(("client", "node"), [(SILENT, "nothing"), (CLOSED, "refused")])
def test_it_is_the_first_cause_of_dropped_or_rejected_connections(rule, client, node, capsys):
    row = Row("", "", cluster(rule), client, node=from_node(node, "n1"))
    assert codes(run_probe, row, capsys)[0] == "LB078"
    assert codes(run_explain, row, capsys) == ["LB078"]


@pytest.mark.parametrize(
    "facts",
    [
        cluster(block("0.0.0.0/0")),
        cluster(OFFICE, {}),
        cluster(OFFICE, selects="other"),
        cluster(OFFICE | {"ports": [{"port": 22}]}, {"ports": [{"port": 8080}]}),
        cluster(OFFICE, changes=[a_service(**LOCAL), pods("IPv4", "n1", "n2")]),
        cluster(OFFICE, changes=[pods("IPv4", "n1")]),
    ],
)
def test_a_policy_that_admits_the_connection_is_not_blamed(facts, capsys):
    assert "LB078" not in codes(run_probe, Row("", "", facts, SILENT), capsys)


def test_it_is_only_a_note_while_connections_work(capsys):
    row = Row("", "", cluster(OFFICE))
    assert codes(run_probe, row, capsys) == codes(run_explain, row, capsys) == []
    run_explain(row, "text")
    assert "NetworkPolicy default/office admits 198.51.100.0/24" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("facts", "is_named"),
    [
        (cluster(block("192.0.2.0/24"), block("198.18.0.0/16")), True),
        (cluster(block("0.0.0.0/0", **{"except": ["203.0.113.0/24"]})), True),
        (cluster(block("0.0.0.0/0")), False),
        (cluster(OFFICE), False),
        (cluster(block("192.0.2.0/24"), changes=[a_service(**LOCAL), pods("IPv4", "n1")]), False),
    ],
)
def test_a_policy_that_admits_the_nodes_admits_every_client(facts, is_named, capsys):
    assert run_explain(Row("", "", facts), "text") == 0
    assert ("may admit every client" in capsys.readouterr().out) == is_named
