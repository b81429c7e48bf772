"""The hops of `lbctl explain`: where a fault is shown, and what is claimed without a test."""

import json
import sys
from dataclasses import replace

import msgspec
import pytest

from lbctl.analysis.doctor.probes import Probe
from lbctl.commands import doctor, explain
from lbctl.facts.model import Attempt, PodPort
from lbctl.reachability_tests import conclude
from tests.support.lbctl.clusters import ADDRESS, a_service, announced
from tests.unit.lbctl.faults import FAULTS
from tests.unit.lbctl.situations import FAULTY, HEALTHY, UDP, event, from_node, owner, pods, routed

ACCEPTED, REFUSED, FORBIDDEN, NO_RESULT = Attempt.ACCEPTED, Attempt.REFUSED, Attempt.FORBIDDEN, Attempt.NO_RESULT
WEB = PodPort("80/TCP", "web-n1", 8080)


@pytest.fixture
def run(capsys):
    def explained(facts, *tried, node=None, output="json"):
        results = [("n2", Probe("default/web", ADDRESS, 80, "n1"), node)] if node else []
        probed = conclude(facts, facts, results, ())
        facts = replace(facts, pod_ports={"default/web": tried}, connections={"default/web": probed.connections})
        status = explain.render(facts, "web", "default", output, probed.causes)
        printed = capsys.readouterr().out
        if output != "json":
            return printed
        data = json.loads(printed)
        return data | {"exit": status, "hops": {hop["hop"]: hop for hop in data["hops"]}}

    return explained


def in_state(result, *states):
    return [name for name, hop in result["hops"].items() if hop["state"] in states]


def test_the_summary_is_ok_only_if_every_hop_was_tested(run):
    untested = run(owner(), replace(WEB, on_localhost=FORBIDDEN, on_ip=FORBIDDEN))
    assert list(untested["hops"]) == ["IP", "advertisement", "node", "proxy", "endpoints", "port 80/TCP"]
    assert (untested["exit"], untested["status"], in_state(untested, "not tested")) == (0, "PARTIAL", ["proxy", "port 80/TCP"])
    assert "pods/portforward" in untested["hops"]["port 80/TCP"]["detail"]
    assert "lbctl probe default/web" in untested["hops"]["proxy"]["test"]
    tested = run(owner(), replace(WEB, on_ip=ACCEPTED), node=from_node("accepted", "n1"))
    assert (tested["status"], tested["hops"]["endpoints"]["ready"]) == ("OK", 2)


def test_the_last_line_counts_the_hops_that_were_not_checked(run):
    *lines, last = run(owner(), replace(WEB, on_localhost=FORBIDDEN), output="text").splitlines()
    assert sum(" not checked  " in line for line in lines) == 2
    assert last == "PARTIAL  No fault found, but 2 not checked: forwarding, port 80/TCP."


def test_a_healthy_result_has_only_its_hops_and_the_verdict(run):
    pod = replace(WEB, declared=("8080/TCP", "8080/UDP"), on_ip=ACCEPTED)
    *_, last_hop, verdict = run(owner(), pod, node=from_node("accepted", "n1"), output="text").splitlines()
    assert last_hop.startswith("  port 80/TCP")
    assert verdict.startswith("OK  Every hop passed.")


@pytest.mark.parametrize(
    ("name", "verdict"),
    [
        ("an IP of no pool", "Clients have no IP"),
        ("no Pod matches", "Clients cannot connect"),
        ("nothing listens", "Some or all connections fail"),
        ("forwarding is off", "Connections may fail: IP forwarding is off."),
        ("a speaker's rejected write", "No client is known to be affected"),
    ],
)
def test_the_verdict_says_what_clients_get(run, name, verdict):
    summary = run(FAULTY[name].facts, node=FAULTY[name].node)["summary"]
    assert summary.startswith(verdict)
    assert "proxy" not in summary


@pytest.mark.parametrize(("reason", "is_shown"), [("notAnnounced", False), ("nodeAssigned", True)])
def test_the_last_event_does_not_repeat_the_diagnosis(run, reason, is_shown):
    facts = owner(event("Service", "default", "web", reason, "its note"))
    assert ("its note" in run(facts, output="text")) == is_shown


def test_a_wrong_target_port_is_named_with_bgp_too(run):
    pod = replace(WEB, on_localhost=REFUSED, on_ip=REFUSED, declared=("80/TCP",))
    assert run(routed(a_service()), pod)["findings"] == run(owner(), pod, node=from_node("refused", "n1"))["findings"] != []


def test_an_undeclared_port_that_only_localhost_refuses_is_a_hint(run):
    """The server may listen only on the Pod's IP, which the API server cannot reach."""
    result = run(routed(a_service()), replace(WEB, on_localhost=REFUSED, on_ip=NO_RESULT, declared=("80/TCP",)))
    assert (result["exit"], result["findings"], result["warnings"]) == (0, [], [])
    assert "targetPort" in result["hops"]["port 80/TCP"]["hint"]


@pytest.mark.parametrize(("tried", "is_named"), [(["default/first"], True), (["default/web"], False), ([], False)])
def test_doctor_names_the_bgp_services_beyond_its_limit(capsys, tried, is_named):
    doctor.render(
        replace(routed(a_service(), announced("n1", "web", "router")), pod_ports=dict.fromkeys(tried, ())), "json", before=False
    )
    assert ("ports of default/web" in capsys.readouterr().out) == is_named


def test_it_says_why_nodes_without_a_pod_advertise(run):
    assert "nodes without a Pod advertise too" in run(routed(a_service()))["hops"]["routers"]["detail"]


def test_bgp_has_routers_instead_of_a_node(run):
    hops = run(routed(a_service()))["hops"]
    assert "node" not in hops
    assert hops["routers"]["routers"] == {"router": ["n1", "n2", "n3"]}


@pytest.mark.parametrize(
    ("election", "text"),
    [
        ({"ranking": ["n1", "n3", "n2"]}, "Announced by n1 (next: n3, n2)"),
        ({"ranking": ["n1"], "detail": "n1 wins; it is in maintenance"}, "Announced by n1; it is in maintenance"),
        ({"ranking": ["n1", "n2"], "sticky": True}, "Announced by n1 (next: n2), which keeps it"),
    ],
)
def test_the_node_hop_and_the_sentence_name_the_successors(run, election, text):
    facts = owner()
    plan = facts.speakers["n1"].plan
    worded = {"detail": "n1 wins", "ranking_text": "n1 wins"} | election
    plan.services["default/web"] = msgspec.structs.replace(plan.services["default/web"], **worded)
    result = run(facts)
    assert result["sentence"] == f"default/web has 192.0.2.10, a{text[1:]}."
    assert result["hops"]["node"]["detail"] == text


@pytest.mark.parametrize("name", [*HEALTHY, *FAULTY])
def test_each_finding_is_on_a_hop_and_the_summary_agrees_with_the_exit_status(run, name):
    row = (HEALTHY | FAULTY)[name]
    result = run(row.facts, node=None if row.later else row.node)
    on_hops = [finding for hop in result["hops"].values() for finding in hop["findings"]]
    assert sorted(map(str, on_hops)) == sorted(map(str, result["findings"] + result["warnings"]))
    assert {"OK": 0, "PARTIAL": 0, "WARN": 0, "FAIL": 1, "UNKNOWN": 2}[result["status"]] == result["exit"]
    if result["exit"] == 1:
        assert in_state(result, "FAIL")
    elif name in HEALTHY:
        assert not in_state(result, "FAIL")


@pytest.mark.parametrize(
    ("pod", "node", "hop", "words"),
    [
        (replace(WEB, on_localhost=REFUSED, on_ip=REFUSED), None, "port 80/TCP", "targetPort"),
        (replace(WEB, on_localhost=REFUSED, on_ip=NO_RESULT), "refused", "port 80/TCP", "targetPort"),
        (replace(WEB, on_ip=REFUSED, declared=("8080/UDP",)), None, "port 80/TCP", "protocol: UDP"),
        (replace(WEB, declared=("8080/UDP",)), "refused", "port 80/TCP", "protocol: UDP"),
        (replace(WEB, on_localhost=ACCEPTED, on_ip=REFUSED), "refused", "port 80/TCP", "all addresses"),
        (replace(WEB, on_ip=ACCEPTED), "refused", "proxy", "the fault lies before it"),
    ],
)
def test_a_fault_fails_only_its_own_hop(run, pod, node, hop, words):
    result = run(owner(), pod, node=node and from_node(node, "n1"))
    assert (result["exit"], in_state(result, "FAIL", "WARN")) == (1, [hop])
    (finding,) = result["findings"]
    assert words in finding["remedy"]


def test_a_doubtful_timeout_leaves_the_proxy_untested(run):
    only_on_the_prober = owner(pods("IPv4", "n2"))
    result = run(only_on_the_prober, replace(WEB, on_ip=ACCEPTED), node=from_node("nothing", "n1"))
    assert (result["warnings"], in_state(result, "not tested")) == ([], ["proxy"])
    assert "timed out" in result["hops"]["proxy"]["detail"]


def test_one_closed_pod_of_two_is_a_warning(run):
    closed = replace(WEB, pod="web-n2", on_localhost=REFUSED, on_ip=REFUSED)
    result = run(owner(), replace(WEB, on_ip=ACCEPTED), closed)
    assert (result["exit"], in_state(result, "WARN")) == (0, ["port 80/TCP"])
    assert "closed on Pod web-n2" in result["warnings"][0]["finding"]


@pytest.mark.parametrize(
    "pod",
    [
        replace(WEB, on_localhost=REFUSED, on_ip=ACCEPTED),
        replace(WEB, on_localhost=REFUSED, on_ip=FORBIDDEN),
        replace(WEB, on_localhost=REFUSED, on_ip=REFUSED, may_be_filtered=True),
        replace(WEB, on_localhost=ACCEPTED, on_ip=REFUSED),
        replace(WEB, declared=("9090/TCP",)),
    ],
    ids=["only on its IP", "the same, unconfirmed", "the same, with a policy", "the API server is rejected", "undeclared"],
)
def test_one_sign_is_no_finding(run, pod):
    result = run(owner(), pod)
    assert (result["exit"], result["findings"], result["warnings"], in_state(result, "FAIL", "WARN")) == (0, [], [], [])


def test_an_undeclared_udp_port_is_a_hint(run):
    facts = owner(a_service(ports=UDP), pods("IPv4", ports=UDP))
    result = run(facts, PodPort("53/UDP", "web-n1", 5353, ("53/UDP",)))
    hop = result["hops"]["port 53/UDP"]
    assert (hop["state"], hop["target_ports"], result["warnings"]) == ("not tested", [5353], [])
    assert "declares 53/UDP, but not 5353/UDP" in hop["hint"]
    assert (result["status"], result["summary"].endswith("See the hint.")) == ("PARTIAL", True)


def test_a_protocol_that_no_service_on_the_ip_forwards_is_mentioned(run):
    pod = replace(WEB, declared=("8080/TCP", "8080/UDP"), on_ip=ACCEPTED)
    assert "8080/UDP" in run(owner(), pod)["hops"]["port 80/TCP"]["detail"]
    shared = owner(a_service(), a_service("web-udp", ports=[{"port": 80, "protocol": "UDP"}]))
    assert "UDP" not in run(shared, pod)["hops"]["port 80/TCP"]["detail"]


def test_a_terminal_gets_80_columns(run, monkeypatch):
    facts = owner()
    closed = replace(WEB, on_localhost=REFUSED, on_ip=REFUSED, declared=("80/TCP",))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("TERM", "dumb")
    printed = run(facts, closed, output="text")
    assert max(map(len, printed.splitlines())) <= 80


def test_a_full_pool_is_not_said_to_lack_an_ip_family(capsys):
    _, facts = FAULTS["a pool is full"]
    explain.render(facts, "other", "default", "text")
    printed = capsys.readouterr().out
    assert "LB002: Extend a pool" in printed
    assert "family" not in printed


def test_the_summary_of_a_closed_port_says_that_it_is_closed(run):
    closed = replace(WEB, on_localhost=REFUSED, on_ip=REFUSED)
    assert "Target port closed" in run(owner(), closed)["summary"]
