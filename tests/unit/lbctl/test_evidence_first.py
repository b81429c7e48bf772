"""No subcommand names a cause that an observation refutes, and what was observed comes first."""

from __future__ import annotations

import json
from dataclasses import replace
from ipaddress import ip_address

import pytest

from config.codes import CODES, Symptom
from lbctl.analysis.explain.explanation import explain
from lbctl.analysis.findings import Finding
from lbctl.client_probe.model import Icmp, Observation
from lbctl.client_probe.target import Target
from lbctl.client_probe.verdict import judge
from tests.support.lbctl.clusters import ADDRESS, a_cluster
from tests.support.lbctl.statuses import controller
from tests.unit.lbctl.situation_runs import node_probes, run_doctor, run_explain, run_probe
from tests.unit.lbctl.situations import (
    ASYMMETRIC,
    LAN,
    NO_FORWARDING,
    ON_LINK,
    REMOTE,
    ROUTER,
    SILENT,
    Row,
    arp,
    from_node,
    icmp,
    owner,
    state,
    tcp,
)

OUTSIDE = controller(warnings={"OUTSIDE_NETWORKS": f"{ADDRESS} may not be reachable: it is outside the nodes' subnets"})
OTHER_LAN = state("203.0.113.0/24")
ANSWERED = {"route": ON_LINK} | arp("mac-n1") | SILENT
REACHES_THE_NODE = {
    "ARP is answered": ANSWERED,
    "the kernel has resolved it": ANSWERED | {"replies": None},
    "another port works": REMOTE | {"ports": SILENT["ports"] | {443: tcp("accepted")["ports"][80]}},
    "some connections work": REMOTE | tcp("accepted", "silent"),
    "connections open and stall": REMOTE | tcp("stalled"),
}
BEHIND_THE_NODE = Symptom.TIMEOUT | Symptom.OFF_SUBNET_TIMEOUT | Symptom.ROUTED_TIMEOUT
BEFORE_THE_NODE = [
    number for number, code in CODES.items() if code.explains & Symptom.UNDELIVERED and not code.explains & BEHIND_THE_NODE
]


def causes(client, warning):
    address = ip_address(ADDRESS)
    target = Target(address, owner="n1", nodes_by_mac={"mac-n1": "n1"}, warnings=(Finding(warning, "reported"),))
    verdict = judge(Observation(address, **client), target)
    return [finding.code for finding in (*verdict.findings, *verdict.warnings) if finding.text == "reported"]


def printed(run, row, capsys):
    run(row)
    data = json.loads(capsys.readouterr().out)
    results = data if isinstance(data, list) else [data]
    return [finding["code"] for result in results for finding in result["findings"] + result["warnings"]]


def outside(*, asked_for=(), **fields):
    """The nodes have no address in the IP's subnet."""
    facts = owner(OTHER_LAN, **fields)
    facts.speakers["n1"].plan.resolved_off_subnet = asked_for
    return replace(facts, statuses=(*facts.speakers.values(), *a_cluster(statuses=(OUTSIDE,)).statuses))


@pytest.mark.parametrize("observation", REACHES_THE_NODE)
def test_an_answer_of_the_node_refutes_every_cause_that_keeps_packets_from_it(observation):
    assert {"LB009", "LB038", "LB068", "LB070", "LB073"} <= set(BEFORE_THE_NODE)
    for code in BEFORE_THE_NODE:
        assert causes(REMOTE | SILENT, code) == [code]
        assert causes(REACHES_THE_NODE[observation], code) == []


@pytest.mark.parametrize("code", ["LB074", "LB075", "LB077", "LB089", "LB132", "LB133"])
def test_an_arp_reply_refutes_no_cause_behind_the_interface(code):
    assert causes(ANSWERED, code) == [code]


def test_probe_does_not_blame_the_subnet_when_arp_is_answered(capsys):
    assert printed(run_probe, Row("", "", outside(), REMOTE | SILENT), capsys) == ["LB009", "LB102", "LB072"]
    assert printed(run_probe, Row("", "", outside(), SILENT), capsys) == ["LB102", "LB072"]


def test_probe_names_the_gateway_for_a_client_in_a_vlan_without_node_addresses(capsys):
    assert printed(run_probe, Row("", "", outside(return_paths=ASYMMETRIC), SILENT), capsys) == ["LB130", "LB102", "LB072"]


def test_the_default_route_is_no_cause_for_a_client_in_the_nodes_subnet(capsys):
    assert printed(run_probe, Row("", "", owner(LAN, return_paths=ASYMMETRIC), SILENT), capsys) == ["LB102", "LB072"]


def test_an_icmp_error_comes_before_a_warning(capsys):
    assert printed(run_probe, Row("", "", outside(), REMOTE | icmp(ROUTER, Icmp.PROHIBITED)), capsys) == ["LB100", "LB009"]


@pytest.mark.parametrize("run", [run_explain, run_doctor])
@pytest.mark.parametrize(("asked_for", "codes"), [((), ["LB009"]), (("192.0.2.11",), ["LB009"]), ((ADDRESS,), [])])
def test_the_warning_about_an_ip_outside_the_subnets_ends_when_a_host_asks_for_it(run, asked_for, codes, capsys):
    assert printed(run, Row("", "", outside(asked_for=asked_for)), capsys) == codes


@pytest.mark.parametrize(("said", "codes"), [("accepted", []), ("refused", ["LB089"])])
def test_a_connection_from_another_node_refutes_a_sysctl(said, codes):
    row = Row("", "", owner(interfaces=NO_FORWARDING), node=from_node(said, "n1"))
    probed = node_probes(row)
    explanation = explain("default/web", replace(row.facts, uncontested=probed.uncontested, connected=probed.connected))
    assert [warning.code for warning in explanation.warnings] == codes
