"""What `lbctl explain` takes."""

import json

import pytest

from lbctl.__main__ import main
from tests.support.lbctl.clusters import ADDRESS, a_cluster, a_pod, a_pool, a_service, an_advertisement, announced, endpoints

HEALTHY = (a_pool(), an_advertisement(), a_service(), endpoints(), announced("n2"))


@pytest.fixture
def explain(monkeypatch, capsys):
    """Runs the command line on a snapshot instead of a cluster. Returns the exit status and the output."""

    def run(line, *documents, unread=""):
        facts = a_cluster(*documents, unread=unread)
        monkeypatch.setattr("lbctl.facts.collect.collect_facts", lambda *_: facts)
        status = main(["explain", *line.split()])
        printed = capsys.readouterr()
        return status, printed.out or printed.err

    return run


def in_namespace(namespace, service):
    return service | {"metadata": service["metadata"] | {"namespace": namespace}}


@pytest.mark.parametrize("line", ["svc web", "service -n default web", "svc default/web", ADDRESS])
def test_other_ways_to_name_a_service(explain, line):
    assert explain(line, *HEALTHY) == explain("svc/web", *HEALTHY)


def test_a_shared_ip_explains_each_service_and_exits_with_the_worst(explain):
    status, output = explain(f"{ADDRESS} -o json", *HEALTHY, a_service("dns", ports=[{"port": 53}]))
    assert [one["service"] for one in json.loads(output)["services"]] == ["default/dns", "default/web"]
    assert status == 1


@pytest.mark.parametrize(
    ("line", "unread", "status", "said"),
    [
        ("192.0.2.19", "", 1, "No Service uses 192.0.2.19 (in pool public)"),
        ("192.0.2.19", "Service", 2, "Cannot determine"),
        ("192.0.2.101", "", 2, "is an IP of node n1"),
        ("node/n2", "", 0, "Node n2 announces 1 Service. Its speaker is ready"),
        ("node n2", "", 0, f"default/web  {ADDRESS}"),
        ("node/n1", "", 0, "Node n1 announces 0 Services."),
        ("node/n1", "Service", 2, "not all could be read"),
        ("node/n2", "", 0, "not checked: connections to its Services"),
        ("node/n1", "", 0, "not checked: whether nodes pass their health checks"),
        ("node/n9", "", 1, "node n9 not found"),
        ("node/n9", "Node", 2, "cannot read node n9"),
        ("ingress shop", "", 2, "needs the API server"),
        ("ingress/shop", "", 1, "Service ingress/shop not found"),
        ("ingress/shop", "Service", 2, "cannot read Service ingress/shop"),
        ("LB999", "", 1, "unknown error code LB999"),
        ("lb999", "", 1, "Service default/lb999 not found"),
        ("pod web", "", 2, "use svc NAME"),
    ],
)
def test_ips_and_nodes(explain, line, unread, status, said):
    exit_status, output = explain(line, *HEALTHY, unread=unread)
    assert said in output
    assert exit_status == status


def test_a_node_whose_speaker_is_not_ready_is_a_problem(explain):
    pods = a_pod("controller", "n1"), a_pod("speaker", "n1", ready=False), a_pod("speaker", "n2")
    status, output = explain("node/n1", *HEALTHY, *pods)
    assert "Its speaker is not ready" in output
    assert status == 1


@pytest.mark.parametrize("namespace", ["node", "ingress"])
def test_a_service_in_a_namespace_named_like_a_kind_comes_first(explain, namespace):
    service = in_namespace(namespace, a_service("n2", "192.0.2.11"))
    _, output = explain(f"{namespace}/n2 -o json", *HEALTHY, service)
    assert json.loads(output)["service"] == f"{namespace}/n2"
    _, output = explain(f"{namespace} n2", *HEALTHY, service)
    assert not output.startswith(f"{namespace}/n2")
