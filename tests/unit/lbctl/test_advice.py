"""What `explain`, `doctor` and `status` say about Cilium's Services, the Pod network, and why a node has an IP."""

from __future__ import annotations

from argparse import Namespace
from dataclasses import replace
from typing import Any

import pytest

from config.model import EXCLUDE_LABEL
from config.rules import MAINTENANCE
from lbctl.analysis.advice import fitted
from lbctl.analysis.explanation import explain
from lbctl.analysis.findings import Finding
from lbctl.analysis.prediction import predict
from lbctl.analysis.transfer_preflight import Backend
from lbctl.commands import doctor, members, status
from lbctl.facts.collect import print_sources
from lbctl.facts.model import Facts, PendingPod
from tests.support.lbctl.clusters import ADDRESS, a_cluster, a_node, a_pool, a_service, an_advertisement, endpoints
from tests.unit.lbctl.faults import FAULTS, cluster_with
from tests.unit.lbctl.situations import SIX, dual, owner, pods

WEB = "default/web"
HTTP = [{"name": "http", "port": 80}]


def without_node(address: str) -> dict[str, Any]:
    fields = {"addressType": "IPv4", "endpoints": [{"addresses": [address]}], "ports": [{"port": 9999}]}
    return endpoints() | fields


def remedy(code: str, facts: Facts) -> str:
    return fitted(Finding(code, ""), facts, facts.service(WEB)).remedy


def steps(what: str, facts: Facts) -> list[str]:
    return [step.fact for step in explain(WEB, facts).chain if step.what == what]


@pytest.mark.parametrize(("address", "codes"), [("192.192.192.192", set()), ("198.51.100.7", {"LB067", "LB069"})])
def test_only_ciliums_placeholder_is_exempt_from_matching_ports_and_families(address: str, codes: set[str]) -> None:
    facts = owner(dual(ports=HTTP), without_node(address), owned=(ADDRESS, SIX))
    explanation = explain(WEB, facts)
    assert {finding.code for finding in explanation.findings + explanation.warnings} == codes
    assert doctor.render(facts, "text", before=False) == (1 if codes else 0)
    backend = Backend(facts.service(WEB), facts.about(WEB).slices)
    assert backend.ports(ADDRESS) == backend.ports(SIX) == (set() if codes else {"TCP/80"})


@pytest.mark.parametrize("code", ["LB031", "LB072"])
def test_no_remedy_edits_ciliums_endpoints(code: str) -> None:
    advice = remedy(code, owner(a_service(ports=HTTP), without_node("192.192.192.192")))
    assert "Cilium" in advice
    assert "EndpointSlice" not in advice
    assert "nodeName" not in advice


@pytest.mark.parametrize(
    ("policy", "nodes", "remote"),
    [("Cluster", ["n2"], "n2"), ("Cluster", ["n1", "n3"], "n3"), ("Cluster", ["n1"], ""), ("Local", ["n1", "n2"], "")],
)
def test_the_pod_network_is_suspected_if_traffic_crosses_it(policy: str, nodes: list[str], remote: str) -> None:
    facts = owner(a_service(selector={"app": "web"}, externalTrafficPolicy=policy), pods("IPv4", *nodes))
    _, _, hop = remedy("LB072", facts).partition("Pod network (CNI) from the announcing node to ")
    assert hop.partition(":")[0] == remote


def test_a_terminating_pod_that_still_serves_is_named() -> None:
    part = pods("IPv4", "n1", "n2", "n3")
    part["endpoints"][0]["conditions"] = {"ready": False, "serving": True, "terminating": True}
    part["endpoints"][1]["conditions"] = {"ready": False, "serving": False, "terminating": True}
    assert steps("terminating", owner(part)) == ["still serving: web-n1 on n1"]


@pytest.mark.parametrize(("rack", "facts"), [("a", ["l2 prefers n1, with a weight of 40"]), ("b", [])])
def test_a_preference_for_the_announcing_node_is_named(rack: str, facts: list[str]) -> None:
    preferring = an_advertisement(preferredNodeSelectors=[{"weight": 40, "preference": {"matchLabels": {"rack": rack}}}])
    assert steps("preferred", owner(preferring, a_node("n1", rack="a"), a_node("n2", rack="b"), a_node("n3"))) == facts


@pytest.mark.parametrize(
    ("annotations", "warns"), [({MAINTENANCE: "lbctl"}, True), ({}, False)], ids=["by lbctl", "by kubeadm"]
)
def test_a_node_in_maintenance_is_a_warning(
    annotations: dict[str, str], capsys: pytest.CaptureFixture[str], *, warns: bool
) -> None:
    excluded = a_node("n3")
    excluded["metadata"] |= {"labels": {EXCLUDE_LABEL: ""}, "annotations": annotations}
    facts = cluster_with(a_node("n1"), a_node("n2"), excluded)
    assert doctor.render(facts, "text", before=False) == 0
    assert ("node n3 is in maintenance" in capsys.readouterr().out) == warns
    assert status.render(facts, "text") == 0
    assert ("node n3 is in maintenance" in capsys.readouterr().out) == warns


def test_a_missing_interface_is_shown_with_its_advertisement_and_the_usable_interfaces() -> None:
    links = [{"name": "eth0", "usable": True}, {"name": "eth1", "usable": False}]
    advice = remedy("LB038", owner(an_advertisement(interfaces=["ens18"]), world={"links": links}))
    assert "in the L2Advertisement l2," in advice
    assert advice.endswith("The speakers can use eth0.")


def test_an_ip_of_no_pool_leads_to_the_ranges() -> None:
    assert "`lbctl pools`" in remedy("LB005", owner(a_service(loadBalancerIP="198.51.100.1")))


def test_pending_pods_with_one_problem_share_a_line() -> None:
    pull = "ErrImagePull: read udp [::1]:{}->[::1]:53"
    pending = (PendingPod("a", pull.format(59783)), PendingPod("b", pull.format(43322)), PendingPod("c", "no node fits"))
    facts = replace(owner(), pending_pods={WEB: pending})
    assert steps("Pending", facts) == ["a, b: ErrImagePull: read udp [::1]->[::1]:53", "c: no node fits"]


def test_members_names_the_remedy(capsys: pytest.CaptureFixture[str]) -> None:
    _, facts = FAULTS["port 7946 is closed to n3"]
    members.render(facts, "text")
    assert "port 7946" in capsys.readouterr().out


def test_after_an_uninstall_the_remedy_is_to_install(capsys: pytest.CaptureFixture[str]) -> None:
    facts = a_cluster(a_service(), a_pool(), an_advertisement(), endpoints())
    facts = replace(facts, daemons=(), not_installed="metallb-py is not installed")
    (finding,) = explain(WEB, facts, predict(facts)).findings
    assert finding.remedy.startswith("metallb-py is not installed. To install it")
    print_sources(facts, 1, Namespace(output="text", pre=False))
    assert "warning: metallb-py is not installed" in capsys.readouterr().err
