"""How `lbctl doctor` plans reachability tests and evaluates their results."""

from __future__ import annotations

from typing import Any

import pytest

from config.networks import NETWORKS
from lbctl.analysis.doctor.framework import CheckResult
from lbctl.analysis.doctor.probes import MAX_TARGETS, Omission, Probe, evaluate, plan
from lbctl.analysis.findings import Finding
from lbctl.commands import doctor
from lbctl.facts.model import Facts
from tests.support.lbctl.clusters import a_cluster, a_service, an_object, announced, endpoints, of_daemons
from tests.support.lbctl.statuses import speaker

NODES = ("n1", "n2", "n3")
OWNER, SPEAKER, STRANGER = "02:00:00:00:00:01", "02:00:00:00:00:03", "02:00:00:00:00:99"
ASKED = Probe("default/web", "192.0.2.10", 80, "n1")


def a_state(node: str, *networks: str) -> dict[str, Any]:
    text = '{"eth0":[' + ",".join(f'"{one}"' for one in networks) + "]}"
    labels = {"metallb.io/node-name": node}
    return an_object("ConfigurationState", f"speaker-{node}", metadata={"labels": labels, "annotations": {NETWORKS: text}})


def asked_for(facts: Facts) -> dict[str, list[tuple[str, int]]]:
    return {node: [(one.address, one.port) for one in some] for node, some in plan(facts, NODES).probes.items()}


def test_prober_is_another_node_in_the_subnet() -> None:
    states = [a_state("n1", "192.0.2.0/24"), a_state("n2", "198.51.100.0/24"), a_state("n3", "192.0.2.0/24")]
    assert asked_for(a_cluster(a_service(), announced("n1"), *states)) == {"n3": [("192.0.2.10", 80)]}
    alone = plan(a_cluster(a_service(), announced("n1"), *states[:2]), ["n1", "n2"])
    assert (alone.probes, len(alone.left_out)) == ({}, 1)


@pytest.mark.parametrize(
    "spec", [{"ports": [{"port": 53, "protocol": "UDP"}]}, {"loadBalancerSourceRanges": ["203.0.113.0/24"]}]
)
def test_unsupported_port_is_skipped(spec: dict[str, Any]) -> None:
    facts = a_cluster(a_service(**spec), announced("n1"))
    assert asked_for(facts) == {"n2": [("192.0.2.10", 0)]}
    (untested,) = plan(facts, NODES).left_out
    assert untested.what.startswith("default/web port ")
    answer = {"replies": [RIGHT], "all_known": True, "connection": None}
    assert evaluate(facts, [("n2", Probe("default/web", "192.0.2.10", 0, "n1"), answer)], [untested]).status == "OK"


def test_every_tcp_port_is_tried_unless_no_endpoint_has_it() -> None:
    ports = [{"name": name, "port": port} for name, port in (("a", 80), ("b", 443), ("c", 8443))]
    facts = a_cluster(a_service(ports=ports), announced("n1"), endpoints() | {"ports": ports[:2]})
    assert asked_for(facts) == {"n3": [("192.0.2.10", 80), ("192.0.2.10", 443)]}
    assert list(map(str, plan(facts, NODES).left_out)) == ["default/web port 8443/TCP: no endpoint has the port (LB067)"]


def test_a_service_with_many_ports_leaves_room_for_the_others() -> None:
    many = a_service(ports=[{"name": f"p{port}", "port": port} for port in range(1, 101)])
    facts = a_cluster(many, announced("n1"), a_service("z", "192.0.2.11"), announced("n1", "z"))
    assert ("192.0.2.11", 80) in asked_for(facts)["n3"]
    assert list(map(str, plan(facts, NODES).left_out)) == ["37 more ports: each node tests at most 32"]


def test_ok_excludes_bgp_only_services() -> None:
    facts = a_cluster(a_service(), announced("n1"), a_service("routed", "192.0.2.11"), announced("n1", "routed", "tor"))
    assert list(map(str, plan(facts, NODES).left_out)) == ["default/routed: advertised only over BGP"]


def test_ip_without_layer2_owner_is_skipped() -> None:
    assert asked_for(a_cluster(a_service(), announced("n1", "web", "a-router"))) == {}


def test_moving_ip_is_skipped() -> None:
    assert asked_for(a_cluster(a_service(), announced("n1"), announced("n2"))) == {}


def test_probes_are_distributed_and_limited() -> None:
    many = [one for n in range(100) for one in (a_service(f"s{n}", f"192.0.2.{n}"), announced("n1", f"s{n}"))]
    found = plan(a_cluster(*many), NODES)
    assert {node: len(some) for node, some in found.probes.items()} == {"n2": MAX_TARGETS, "n3": MAX_TARGETS}
    assert list(map(str, found.left_out)) == ["36 more IPs: each node tests at most 32"]


def reply(mac: str, node: str | None = None) -> dict[str, Any]:
    return {"mac": mac, "node": node, "after_s": 0.001}


RIGHT = reply(OWNER, "n1")
PROVEN = speaker("n2") | {"probes": {"ever_answered": True}}


def test_a_timeout_is_unknown_unless_the_probing_node_is_known_to_get_replies() -> None:
    def outcome(facts: Facts, *connections: dict[str, str]) -> str:
        answers = ({"replies": [RIGHT], "all_known": True, "connection": one} for one in connections)
        return evaluate(facts, [("n2", ASKED, one) for one in answers]).status

    timeout = {"said": "nothing"}
    assert outcome(a_cluster(), timeout) == "UNKNOWN"
    assert outcome(a_cluster(), timeout, {"said": "accepted"}) == "WARN"
    assert outcome(a_cluster(endpoints("web", "n3"), statuses=(PROVEN,)), timeout) == "WARN"
    assert outcome(a_cluster(endpoints("web", "n2"), statuses=(PROVEN,)), timeout) == "UNKNOWN"
    assert outcome(a_cluster(), {"error": "Operation not permitted"}) == "UNKNOWN"


def test_the_only_node_with_endpoints_probes_only_if_no_other_can() -> None:
    assert asked_for(a_cluster(a_service(), announced("n1"), endpoints("web", "n2"))).keys() == {"n3"}


@pytest.mark.parametrize(("node", "blames_the_pool"), [("n3", False), (None, True)])
def test_only_a_foreign_host_is_a_reason_to_change_the_pool(node: str | None, *, blames_the_pool: bool) -> None:
    answer = {"replies": [RIGHT, reply(STRANGER) | {"node": node}], "all_known": True, "connection": None}
    (finding,) = evaluate(a_cluster(), [("n2", ASKED, answer)]).findings
    assert ("or from the pool" in finding.remedy) == blames_the_pool


def test_doctor_sends_a_refused_connection_on_to_explain(capsys: pytest.CaptureFixture[str]) -> None:
    refused = CheckResult("services", "ports accept connections", findings=(Finding("LB072", "refused"),))
    doctor.render(a_cluster(), "text", before=False, probe_results=[refused])
    assert "`lbctl explain NAMESPACE/NAME`" in capsys.readouterr().out


def test_owner_mac_falls_back_to_its_status() -> None:
    answer = {"replies": [reply(OWNER)], "all_known": False, "connection": None}
    status = speaker("n1") | {"world": {"links": [{"name": "eth0", "mac": OWNER}]}}
    assert evaluate(a_cluster(statuses=(status,)), [("n2", ASKED, answer)]).findings == ()
    other = evaluate(a_cluster(statuses=(status,)), [("n2", ASKED, answer | {"replies": [reply(STRANGER)]})])
    assert [one.code for one in other.warnings] == ["LB071"]
    unknown = evaluate(a_cluster(), [("n2", ASKED, answer)])
    assert (unknown.findings, unknown.known, len(unknown.left_out)) == ((), False, 1)


def test_rejected_probe_is_skipped() -> None:
    found = evaluate(a_cluster(), [("n2", ASKED, {"refusal": "it may not"})], [Omission("12 others")])
    assert (found.findings, found.known) == ((), False)
    assert found.left_out == ("12 others", "test from node n2 failed: it may not")


SUBNET = ["192.0.2.0/24"]


@pytest.mark.parametrize(
    ("interface", "replies", "code"),
    [
        ({}, [], "LB070"),
        ({"carrier": False}, [], "LB073"),
        ({"carrier": False, "subnets": []}, [], "LB073"),
        ({"rp_filter": 1}, [RIGHT], "LB072"),
        ({"rp_filter": 1, "routed_elsewhere": SUBNET}, [RIGHT], "LB074"),
        ({"rp_filter": 2, "routed_elsewhere": SUBNET}, [RIGHT], "LB072"),
        ({"rp_filter": 2, "subnets": []}, [RIGHT], "LB074"),
        ({"subnets": []}, [RIGHT], "LB072"),
    ],
)
def test_silence_is_explained_by_the_owners_interface(interface: dict[str, Any], replies: list[Any], code: str) -> None:
    healthy = {"mac": OWNER, "carrier": True, "rp_filter": 0, "subnets": SUBNET, "routed_elsewhere": []}
    interfaces = {"eth0": healthy | {"mac": SPEAKER, "subnets": ["198.51.100.0/24"]}, "eth1": healthy | interface}
    status = speaker("n1") | {"interfaces": interfaces, "plan": {"services": {}, "owned": {ASKED.address: list(interfaces)}}}
    answer = {"replies": replies, "all_known": True, "connection": {"said": "nothing"}}
    result = evaluate(of_daemons((status, PROVEN)), [("n2", ASKED, answer)])
    assert [one.code for one in result.findings + result.warnings] == [code]
    assert result.status == ("FAIL" if code in {"LB073", "LB074"} else "WARN")
