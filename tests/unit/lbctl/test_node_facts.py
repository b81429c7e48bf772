"""lbctl names a fault that a node's addresses, routes or bridges show, before it guesses. It is silent about harmless set-ups.

Most tests build the facts of a cluster in which n1 announces a Service (`owner`), with some routes and links on that node
(`node_status`). They then run explain, doctor or probe, and check the findings:

    LB132   a wrong route, such as one through a VPN
    LB133   a bridge that drops forwarded packets
    LB134   unusable node addresses
"""

import json
import sys
from dataclasses import replace

import pytest

from lbctl.analysis.doctor.checks import run_checks
from lbctl.client_probe.model import Icmp
from lbctl.commands import doctor
from speaker.decide.health import Check, Fault, NodeHealth
from speaker.health import status as health_status
from tests.support.lbctl.clusters import ADDRESS, a_cluster, a_node, a_service, an_advertisement, endpoints
from tests.support.lbctl.statuses import DOWN, UP, bgp, speaker
from tests.support.status_documents import as_document
from tests.unit.lbctl.faults import cluster_with, view
from tests.unit.lbctl.situation_runs import run_doctor, run_explain, run_probe
from tests.unit.lbctl.situations import (
    ETH,
    LAN,
    LOCAL,
    POOL,
    REMOTE,
    SILENT,
    Row,
    a_peer,
    from_node,
    icmp,
    owner,
    pods,
    routed,
)

SUBNET = "192.0.2.0/24"
OFFICE = "198.51.100.0/24"
PODS = "198.18.0.0/24"
BRIDGE = {"eth0": {"kind": "bridge", "netfilter": [4, 6]}, "uplink": {"bridge": "eth0"}}
"""The fixtures announce on eth0, so that is the bridge's name."""
VPN = {"wg0": {"kind": "wireguard"}}
TIMES_OUT = from_node("nothing", "n1")


def node_status(routes=None, links=None):
    """Return the part of /status for a node with only eth0 and a CNI without a tunnel, plus these routes and links."""
    usual = {"0.0.0.0/0": "eth0", SUBNET: "eth0", PODS: "eth0"}
    return {"interfaces": {"eth0": ETH}, "routing": {"routes": usual | (routes or {}), "links": {"eth0": {}} | (links or {})}}


def situation(facts, *, client=None, node_probe=None):
    """A cluster, with what a client and a probe from another node observe if that differs from a healthy Service."""
    return Row(verdicts="", cause="", facts=facts, client=client, node=node_probe)


def status_and_findings(run, row, capsys):
    """Run a command, and return its exit status, and each finding as "CODE message remedy"."""
    status = run(row)
    printed = json.loads(capsys.readouterr().out)
    results = printed if isinstance(printed, list) else [printed]
    findings = [finding for result in results for finding in result["findings"] + result["warnings"]]
    return status, [f"{finding['code']} {finding['finding']} {finding['remedy']}" for finding in findings]


def explain_steps(facts, what, capsys):
    """Return the texts of the steps of `lbctl explain` that have the label `what`."""
    run_explain(situation(facts))
    return [step["fact"] for step in json.loads(capsys.readouterr().out)["chain"] if step["what"] == what]


OBSTACLES = {
    "a bridge": (node_status(links=BRIDGE), "LB133", "the bridge eth0 of node n1 drops packets for the endpoints on n2"),
    "a VPN has the subnet": (node_status({SUBNET: "wg0"}, VPN), "LB132", f"node n1 routes {SUBNET} through wg0, a tunnel"),
}


@pytest.mark.parametrize("name", OBSTACLES)
def test_an_obstacle_is_a_warning_until_a_probe_fails_and_then_comes_before_any_guess(name, capsys):
    status, code, words = OBSTACLES[name]
    facts = owner(**status)
    for run in (run_explain, run_doctor):
        for probed, expected_status in ((None, 0), (TIMES_OUT, 1)):
            exit_status, findings = status_and_findings(run, situation(facts, node_probe=probed), capsys)
            assert (exit_status, {finding[:5] for finding in findings}) == (expected_status, {code})
            assert words in findings[0]
    exit_status, findings = status_and_findings(run_probe, situation(facts, client=SILENT), capsys)
    assert (exit_status, findings[0][:5]) == (1, code)
    assert [finding[:5] for finding in findings].count(code) == 1


def test_a_bridge_also_drops_what_a_bgp_router_sends(capsys):
    _, findings = status_and_findings(run_explain, situation(routed(a_service(), **node_status(links=BRIDGE))), capsys)
    assert any(finding.startswith("LB133 the bridge eth0 of node n3") for finding in findings)


def test_a_node_that_does_not_forward_is_told_why(capsys):
    health = health_status.write({"n1": NodeHealth(faults=(Fault(Check.NOT_FORWARDING, SUBNET),))})
    facts = owner(**node_status(links=BRIDGE), health=as_document(health))
    _, findings = status_and_findings(run_doctor, situation(facts), capsys)
    assert any(finding.startswith("LB075 Node n1") and "the bridge eth0" in finding for finding in findings)


HARMLESS = {
    "no bridge": owner(**node_status()),
    "too many routes": owner(interfaces={"eth0": ETH}, routing=None),
    "a bridge without br_netfilter": owner(**node_status(links=BRIDGE | {"eth0": {"kind": "bridge"}})),
    "a bridge, and a CNI with a tunnel": owner(**node_status({PODS: "flannel.1"}, BRIDGE)),
    "a bridge, and a Local Service": owner(a_service(**LOCAL), **node_status(links=BRIDGE)),
    "a bridge, and only local endpoints": owner(pods("IPv4", "n1"), **node_status(links=BRIDGE)),
    "a bridge, and IPVS": owner(**node_status(links=BRIDGE | {"kube-ipvs0": {"kind": "dummy"}})),
    "a bridge, and Cilium": owner(**node_status(links=BRIDGE | {"cilium_host": {}})),
    "a bridge with virtual machines": owner(**node_status(links=BRIDGE | {"vnet0": {"bridge": "eth0"}})),
    "a VPN for another subnet": owner(**node_status({OFFICE: "wg0"}, VPN)),
    "a VPN as the default route": owner(**node_status({"0.0.0.0/0": "wg0"}, VPN)),
    "a part of the subnet behind a shim": owner(**node_status({"192.0.2.192/27": "shim"})),
    "two interfaces in the subnet": owner(**node_status({SUBNET: "eth1"}) | {"interfaces": {"eth0": ETH, "eth1": ETH}}),
}


@pytest.mark.parametrize("name", HARMLESS)
def test_a_harmless_set_up_gets_no_warning(name, capsys):
    for run in (run_explain, run_doctor, run_probe):
        assert status_and_findings(run, situation(HARMLESS[name]), capsys) == (0, []), run


def test_a_bridge_with_several_ports_is_suspected_once_a_connection_fails(capsys):
    facts = HARMLESS["a bridge with virtual machines"]
    assert "may drop" in explain_steps(facts, "routes", capsys)[0]
    for run, row in ((run_probe, situation(facts, client=SILENT)), (run_explain, situation(facts, node_probe=TIMES_OUT))):
        _, findings = status_and_findings(run, row, capsys)
        assert findings[0].startswith("LB133 the bridge eth0 of node n1 may drop")


@pytest.mark.parametrize(
    ("status", "words"),
    [
        (node_status({OFFICE: "wg0"}, VPN), f"routes {OFFICE} through wg0, a tunnel, but its requests arrive on eth0"),
        (node_status({"0.0.0.0/0": "wg0"}, VPN), "routes 0.0.0.0/0 through wg0"),
        (node_status({OFFICE: "docker0"}, {"docker0": {"carrier": False}}), "through docker0, which has no carrier"),
        (node_status({"0.0.0.0/0": ""}), "node n1 has no route there"),
    ],
)
def test_probe_first_names_the_nodes_route_back_to_this_client(status, words, capsys):
    _, findings = status_and_findings(run_probe, situation(owner(**status), client=REMOTE | SILENT), capsys)
    assert findings[0].startswith("LB132 replies may miss the client 198.51.100.3")
    assert words in findings[0]


@pytest.mark.parametrize(
    "status", [node_status(), node_status({"0.0.0.0/0": "wan"}), node_status({"203.0.113.0/24": "wg0"}, VPN)]
)
def test_probe_does_not_blame_a_plausible_route(status, capsys):
    _, findings = status_and_findings(run_probe, situation(owner(**status), client=REMOTE | SILENT), capsys)
    assert findings[0].startswith("LB102")


def test_explain_lists_the_routes_of_a_vpn_but_not_of_the_cni(capsys):
    facts = owner(**node_status({OFFICE: "wg0", PODS: "flannel-wg"}, VPN | {"flannel-wg": {"kind": "wireguard"}}))
    (note,) = explain_steps(facts, "routes", capsys)
    assert note.startswith(f"n1 routes {OFFICE} through wg0;")


def partitioned_speakers(first, address="192.0.2.102"):
    """Return the /status of n1 and n2, which do not hear each other. `first` adds to n1's, and `address` is n2's."""
    n1 = speaker("n1") | {"gossip": view("alive", "dead")["gossip"] | {"address": "192.0.2.101"}} | first
    n2 = speaker("n2") | {"gossip": view("dead", "alive")["gossip"] | {"address": address}} | node_status()
    return n1, n2


def memberlist_findings(facts):
    (result,) = (result for result in run_checks(facts) if result.claim == "speakers hear each other")
    return [finding for finding in result.findings if finding.nodes & {"n1", "n2"}]


@pytest.mark.parametrize(
    ("statuses", "codes"),
    [
        (partitioned_speakers(node_status()), ["LB055", "LB055"]),
        (partitioned_speakers(node_status({SUBNET: "wg0"}, VPN)), ["LB132"]),
        (partitioned_speakers(node_status({"0.0.0.0/0": ""}), "198.51.100.2"), ["LB132"]),
        (partitioned_speakers(node_status({OFFICE: "docker0"}, {"docker0": {"carrier": False}}), "198.51.100.2"), ["LB132"]),
        (partitioned_speakers(node_status({OFFICE: "wg0"}, VPN), "198.51.100.2"), ["LB055", "LB055"]),
    ],
    ids=["good routes", "a VPN has the subnet", "no route", "a Docker network", "the nodes meet in a VPN"],
)
def test_a_firewall_between_speakers_is_guessed_only_if_their_routes_are_good(statuses, codes):
    assert [finding.code for finding in memberlist_findings(cluster_with(statuses=statuses))] == codes


def nodes_with_ips(*addresses, ready="True"):
    """Return a Node for each string of InternalIPs. The last Node has `ready` as its Ready condition."""
    documents = []
    for number, text in enumerate(addresses, 1):
        entries = [
            {"type": "Hostname", "address": f"n{number}"},
            *({"type": "InternalIP", "address": ip} for ip in text.split()),
        ]
        documents.append(a_node(f"n{number}") | {"status": {"addresses": entries}})
    documents[-1]["status"]["conditions"] = [{"type": "Ready", "status": ready}]
    return documents


@pytest.mark.parametrize(
    ("documents", "words"),
    [
        (nodes_with_ips("10.0.2.15", "10.0.2.15", "10.0.2.15"), "the nodes n1, n2, n3 have the same address, 10.0.2.15"),
        (nodes_with_ips("10.0.2.15", "10.0.2.15", ready="False"), "the nodes n1, n2 have the same address"),
        (
            nodes_with_ips("192.0.2.101", "192.0.2.102", "2001:db8::3 192.0.2.103"),
            "of node n3 is 2001:db8::3, but other nodes use IPv4",
        ),
        (nodes_with_ips("192.0.2.101", ""), "node n2 has no InternalIP"),
        (nodes_with_ips("10.0.2.15"), ""),
        (nodes_with_ips("192.0.2.101 172.17.0.1", "192.0.2.102 172.17.0.1"), ""),
        (nodes_with_ips("2001:db8::1 192.0.2.101", "2001:db8::2"), ""),
        (nodes_with_ips("192.0.2.101", "192.0.2.101", ready="Unknown"), ""),
    ],
)
def test_doctor_judges_the_nodes_addresses_before_an_installation(documents, words, capsys):
    facts = replace(cluster_with(*documents), daemons=(), statuses=())
    status, findings = status_and_findings(lambda _: doctor.render(facts, "json", before=True), None, capsys)
    if words:
        (finding,) = findings
        assert status == 1
        assert words in finding
    else:
        assert (status, findings) == (0, [])


def test_a_shared_address_explains_speakers_that_neither_meet_nor_answer():
    facts = cluster_with(*nodes_with_ips(*["10.0.2.15"] * 3), statuses=(speaker("n1") | view("alive"),))
    facts = replace(facts, silent=frozenset({"n2", "n3"}))
    assert [finding.code for finding in memberlist_findings(facts)] == ["LB134"]


def test_a_shared_address_is_no_fault_while_the_speakers_hear_each_other(capsys):
    assert status_and_findings(run_doctor, situation(owner(*nodes_with_ips(*["10.0.2.15"] * 3))), capsys) == (0, [])


def with_peer(status, *documents, **spec):
    advertisement = an_advertisement("all", "BGPAdvertisement")
    return a_cluster(POOL, a_peer(**spec), advertisement, endpoints(), *documents, statuses=(status,))


def session_finding(facts, code):
    (finding,) = (
        finding for result in run_checks(facts) for finding in (*result.findings, *result.warnings) if finding.code == code
    )
    return finding


@pytest.mark.parametrize(
    ("status", "spec", "words"),
    [
        (node_status({SUBNET: "wg0"}, VPN), {}, "through wg0"),
        (node_status({SUBNET: "wg0"}, VPN), {"vrf": "red"}, DOWN["cause"]),
        (node_status(), {}, DOWN["cause"]),
    ],
)
def test_a_session_that_is_down_names_a_wrong_route_to_the_router(status, spec, words):
    assert words in session_finding(with_peer(bgp("n1", DOWN) | status, **spec), "LB042").text


@pytest.mark.parametrize(
    ("documents", "multihop", "words"),
    [((LAN,), True, "remove ebgpMultiHop from BGPPeer router"), ((), True, "Enable multihop BFD"), ((LAN,), False, "has BFD")],
)
def test_the_remedy_for_bfd_considers_multihop(documents, multihop, words):
    status = bgp("n1", UP) | {"bfd": {"down": {"router": "no reply"}}}
    assert words in session_finding(with_peer(status, *documents, ebgpMultiHop=multihop), "LB046").remedy


@pytest.mark.parametrize(
    ("client", "words"),
    [({}, "192.0.2.101, probably the announcing node"), (REMOTE, "192.0.2.101, a router or the announcing node")],
)
@pytest.mark.parametrize("kind", [Icmp.UNREACHABLE, Icmp.PROHIBITED])
def test_without_the_nodes_probe_does_not_call_a_sender_the_router(client, words, kind, capsys):
    row = situation(replace(owner(), nodes=None), client=client | icmp("192.0.2.101", kind))
    _, findings = status_and_findings(run_probe, row, capsys)
    assert words in findings[0]


@pytest.mark.parametrize(
    ("service", "words"),
    [
        (a_service(address="192.0.2.101"), "--disable=servicelb"),
        (a_service(address=ADDRESS), "another load balancer may have"),
        (a_service(annotations={"metallb.io/ip-allocated-from-pool": "gone"}), "Add the IP back"),
    ],
)
def test_only_an_ip_that_came_from_a_pool_is_to_be_added_back(service, words, capsys):
    _, findings = status_and_findings(run_explain, situation(a_cluster(service, endpoints())), capsys)
    assert findings[0].startswith("LB040")
    assert words in findings[0]


@pytest.mark.parametrize(("value", "hints"), [("true", 1), ("*", 1), ("false", 0)])
def test_a_clouds_annotation_for_the_proxy_protocol_is_mentioned(value, hints, capsys):
    service = a_service(annotations={"load-balancer.hetzner.cloud/uses-proxyprotocol": value})
    assert len(explain_steps(owner(service), "annotation", capsys)) == hints


@pytest.mark.parametrize(
    ("facts", "words"),
    [
        (owner(a_service(annotations={"metallb.universe.tf/address-pool": "public"})), "deprecatedAnnotation"),
        (routed(a_service(annotations={"lb.metallb-py.io/bgp-communities": "64512:7"})), "communityRefused: community 64512:7"),
    ],
)
def test_explain_shows_a_warning_that_applies_after_its_event_has_expired(facts, words, capsys):
    (warning,) = explain_steps(facts, "Warning", capsys)
    assert warning.startswith(words)


def test_probe_makes_no_guess_after_an_accepted_connection(capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    run_probe(situation(owner(), client={}), "text")
    output = capsys.readouterr().out
    assert "accepted" in output
    assert "PROXY" not in output


@pytest.mark.parametrize(
    ("routes", "is_named"),
    [({"0.0.0.0/0": "mgmt0"}, True), ({}, False), ({"0.0.0.0/0": "mgmt0", OFFICE: "eth0"}, False)],
)
def test_probe_names_a_default_route_that_avoids_the_bgp_router(routes, is_named, capsys):
    _, findings = status_and_findings(
        run_probe, situation(routed(a_service(), **node_status(routes)), client=REMOTE | SILENT), capsys
    )
    assert (findings[0].startswith("LB132") and "default route uses mgmt0" in findings[0]) == is_named


def test_such_a_default_route_is_only_a_note_while_connections_work(capsys):
    facts = routed(a_service(), **node_status({"0.0.0.0/0": "mgmt0"}))
    assert "default route uses mgmt0" in explain_steps(facts, "routes", capsys)[0]
    for run in (run_explain, run_doctor, run_probe):
        _, findings = status_and_findings(run, situation(facts, client=REMOTE), capsys)
        assert not any(finding.startswith("LB132") for finding in findings)
