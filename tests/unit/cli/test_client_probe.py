"""The verdicts of `lbctl probe` that tests/e2e/test_probe.py does not reach, and its input checks."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address

import pytest

from cli.__main__ import main
from cli.analysis.findings import Finding
from cli.client_probe.model import Neighbor, Observation, Outcome, Path, Route
from cli.client_probe.target import Port, Target
from cli.client_probe.verdict import judge

IP = ip_address("192.0.2.10")
ON_LINK = Route(Path.ON_LINK, "eth0", "192.0.2.3")
SEEN = Observation(IP, ON_LINK, Neighbor("a1", "REACHABLE"), ("a1",), {80: (Outcome.ACCEPTED,)})
TARGET = Target(IP, ("default/web",), {80: Port()}, owner="n1", nodes_by_mac={"a1": "n1", "b1": "n1", "a2": "n2"})
SILENT = {"ports": {80: (Outcome.SILENT,)}}
ROUTED = {"route": replace(ON_LINK, path=Path.ROUTED, gateway="192.0.2.1"), "neighbor": None, "replies": None}
CASES = {
    "routed": (ROUTED, {}, "OK"),
    "two interfaces of the right node": ({"replies": ("a1", "b1")}, {}, "OK"),
    "another node instead": ({"replies": ("a2",)}, {}, "FAIL LB071"),
    "two nodes": ({"replies": ("a1", "a2")}, {}, "FAIL LB071"),
    "a foreign host instead": ({"replies": ("ff",)}, {}, "FAIL LB071"),
    "the nodes' MACs are unknown": ({}, {"nodes_by_mac": {}}, "WARN"),
    "the former node still serves": ({"neighbor": Neighbor("a2", "STALE")}, {}, "WARN LB101"),
    "unprivileged, and unresolved": ({"replies": None, "neighbor": Neighbor("", "FAILED"), **SILENT}, {}, "FAIL LB070"),
    "unprivileged, and stale": ({"replies": None, "neighbor": Neighbor("a2", "STALE"), **SILENT}, {}, "FAIL LB101"),
    "on the announcing node": ({"replies": ()}, {"nodes_by_ip": {"192.0.2.3": "n1"}}, "WARN"),
    "not announced": ({"replies": (), **SILENT}, {"findings": (Finding("LB012", ""),)}, "FAIL LB012"),
    "only BGP, on-link": ({"replies": (), **SILENT}, {"warnings": (Finding("LB047", ""),)}, "FAIL LB047"),
    "a warning without a symptom": ({}, {"warnings": (Finding("LB089", ""),)}, "OK"),
    "forwarding is off": (SILENT, {"warnings": (Finding("LB089", ""),)}, "FAIL LB089"),
    "not admitted": (SILENT, {"ports": {80: Port(("203.0.113.0/24",))}}, "FAIL LB103"),
    "ranges of the other family": (SILENT, {"ports": {80: Port(("2001:db8::/32",))}}, "FAIL LB102"),
    "some connections fail": ({"ports": {80: (Outcome.ACCEPTED, Outcome.SILENT)}}, {}, "FAIL LB072"),
    "no route": (ROUTED | {"route": Route(Path.NONE), "ports": {}}, {}, "FAIL LB100"),
    "the router has no route": (ROUTED | {"ports": {80: (Outcome.UNREACHABLE,)}}, {}, "FAIL LB100"),
    "one of two routers has no route": (ROUTED | {"ports": {80: (Outcome.ACCEPTED, Outcome.UNREACHABLE)}}, {}, "FAIL LB100"),
    "only UDP": ({"ports": {}}, {"ports": {}, "other_ports": ("53/UDP",)}, "WARN"),
    "only UDP, without an endpoint": ({"ports": {}}, {"findings": (Finding("LB069", ""),)}, "FAIL LB069"),
    "routed, without a port": (ROUTED | {"ports": {}}, {"ports": {}}, "UNKNOWN"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_verdict_names_the_likely_cause(case):
    seen, target, expected = CASES[case]
    verdict = judge(replace(SEEN, **seen), replace(TARGET, **target))
    assert [verdict.status, *(one.code for one in verdict.findings + verdict.warnings)] == expected.split()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("127.0.0.1:80", "--port"),
        ("127.0.0.0/30", "one IP"),
        ("::", "unicast"),
        ("web -p 0", "65535"),
        ("web --timeout nan", "--timeout"),
        ("svc/web", "name its IP"),
    ],
)
def test_bad_input_is_an_error_with_a_remedy(words, message, tmp_path, capsys):
    assert main(["probe", *words.split(), f"--kubeconfig={tmp_path}/none"]) == 2
    assert message in capsys.readouterr().err
