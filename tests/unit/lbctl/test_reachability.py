"""Without reachability tests, lbctl finds what keeps clients from an announced Service, and passes set-ups that work."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from config.networks import NETWORKS
from lbctl.commands import doctor, explain, pools, status
from lbctl.facts.model import Facts
from tests.support.lbctl.clusters import ADDRESS, a_pool, a_service, an_advertisement, an_object, announced, endpoints
from tests.support.lbctl.statuses import speaker
from tests.unit.lbctl.faults import cluster_with, view

Object = dict[str, Any]
Capture = pytest.CaptureFixture[str]
LAN, OTHER = ["192.0.2.0/24"], ["198.51.100.0/24"]


def verdict(facts: Facts, capsys: Capture) -> tuple[int, list[str], list[str]]:
    """The exit status of explain, its findings and its warnings. status and doctor must have the same codes."""
    exit_status = explain.render(facts, "web", "default", "json")
    said = json.loads(capsys.readouterr().out)
    status.render(facts, "json")
    summary = json.loads(capsys.readouterr().out)
    doctor.render(facts, "json", before=False)
    checks = json.loads(capsys.readouterr().out)
    found = {kind: [one["code"] for one in said[kind]] for kind in ("findings", "warnings")}
    for kind, codes in found.items():
        assert [one["code"] for one in summary[kind]] == [one["code"] for check in checks for one in check[kind]] == codes
    return exit_status, found["findings"], found["warnings"]


def state(node: str, **interfaces: list[str]) -> Object:
    metadata = {"labels": {"metallb.io/node-name": node}, "annotations": {NETWORKS: json.dumps(interfaces)}}
    return an_object("ConfigurationState", f"speaker-{node}", metadata=metadata)


def on_interface(name: str) -> Object:
    claim = announced("n1")
    claim["status"]["interfaces"] = [{"name": name}]
    return claim


@pytest.mark.parametrize(
    ("documents", "warnings"),
    [
        ((state("n1", eth0=OTHER), state("n2", eth0=OTHER, eth1=LAN)), ["LB068"]),
        ((state("n1", eth0=OTHER, eth1=LAN), state("n2", eth0=LAN), on_interface("eth0")), ["LB068"]),
        ((state("n1", eth0=OTHER, eth1=LAN), state("n2", eth0=OTHER)), []),
        ((state("n1", eth0=OTHER), state("n2", eth0=LAN), on_interface("vlan7")), []),
        ((state("n2", eth0=LAN),), []),
    ],
    ids=["outside the VLAN", "the wrong interface", "inside", "a named interface without an address", "unknown subnets"],
)
def test_an_announcement_from_outside_the_subnet_is_a_warning(documents: Any, warnings: list[str], capsys: Capture) -> None:
    assert verdict(cluster_with(*documents), capsys) == (0, [], warnings)


def test_an_arp_reply_to_a_node_in_the_subnet_refutes_that_warning(capsys: Capture) -> None:
    facts = cluster_with(state("n1", eth0=OTHER), state("n2", eth0=LAN))
    assert verdict(facts, capsys) == (0, [], ["LB068"])
    assert verdict(replace(facts, uncontested=frozenset({ADDRESS})), capsys) == (0, [], [])


@pytest.mark.parametrize(
    ("claim", "expected"),
    [
        ({}, (1, ["LB020"], [])),
        ({"seconds_ago": 1800.0}, (0, [], ["LB020"])),
        ({"foreign": False}, (0, [], [])),
    ],
    ids=["just now", "long ago", "in a planned move"],
)
def test_a_conflict_that_a_speaker_has_seen_is_a_finding(claim: Object, expected: Any, capsys: Capture) -> None:
    owner = speaker("n1", announcing=True, winner="n1", addresses=[ADDRESS]) | view("alive", "alive", "alive")
    seen = {"mac": "02:00:00:00:00:99", "interface": "eth0", "speaker": None, "seconds_ago": 3.0, "foreign": True} | claim
    owner["plan"]["conflicts"] = {ADDRESS: [seen], "192.0.2.11": [seen | {"foreign": True}]}
    facts = cluster_with(statuses=(owner,))
    assert verdict(facts, capsys) == expected
    assert verdict(replace(facts, uncontested=frozenset({ADDRESS})), capsys) == (0, [], expected[1] + expected[2])


def test_without_status_a_conflict_is_known_from_its_event(capsys: Capture) -> None:
    about = {"kind": "Service", "namespace": "default", "name": "web"}
    event = an_object("Event", "e", "default", involvedObject=about, reason="addressConflict", message="a host claims it")
    assert verdict(replace(cluster_with(event), statuses=()), capsys) == (0, [], ["LB020"])


HTTPS = {"name": "https", "port": 443, "targetPort": "tls"}


@pytest.mark.parametrize(
    ("ports", "expected"),
    [
        ([HTTPS], (1, ["LB067"], [])),
        ([{"port": 80}, HTTPS], (0, [], ["LB067"])),
        ([{"port": 80, "protocol": "UDP"}], (1, ["LB067"], [])),
    ],
)
def test_a_port_that_no_endpoint_has_is_named(ports: list[Object], expected: Any, capsys: Capture) -> None:
    assert verdict(cluster_with(a_service(ports=ports, selector={"app": "web"})), capsys) == expected


def test_one_endpoint_with_the_port_is_enough(capsys: Capture) -> None:
    newer = endpoints() | {"ports": [{"name": "https", "port": 8443}]}
    newer["metadata"] = newer["metadata"] | {"name": "web-2"}
    assert verdict(cluster_with(a_service(ports=[{"port": 80}, HTTPS]), newer), capsys) == (0, [], [])


@pytest.mark.parametrize("more", [{}, {"address": ""}, {"type": "ClusterIP"}], ids=str)
def test_explain_mentions_source_ranges_and_external_ips(more: Object, capsys: Capture) -> None:
    service = a_service(loadBalancerSourceRanges=["203.0.113.0/24"], externalIPs=["198.51.100.9"], **more)
    explain.render(cluster_with(service), "web", "default", "text")
    said = " ".join(capsys.readouterr().out.split())
    assert "loadBalancerSourceRanges admits only 203.0.113.0/24" in said
    assert "externalIPs has 198.51.100.9" in said


@pytest.mark.parametrize(
    "documents",
    [
        (a_pool("public", f"{ADDRESS}/32"),),
        (a_pool("public", f"{ADDRESS}/32", "2001:db8::10/128"),),
        (a_pool("public", "192.0.2.101/32"), a_service(address="192.0.2.101")),
        (a_pool("public", "192.0.2.10/31", autoAssign=False), a_service("b", "192.0.2.11"), announced("n9", "b")),
    ],
    ids=["one IP", "one IP of each family", "the node's own IP", "only on request"],
)
def test_a_pool_that_is_meant_to_be_full_passes(documents: Any, capsys: Capture) -> None:
    facts = cluster_with(*documents)
    assert pools.render(facts, "text") == 0
    doctor.render(facts, "text", before=False)
    status.render(facts, "text")
    said = capsys.readouterr().out
    assert ("LB002" in said, "LB008" in said) == (False, False)


def pool_check(facts: Facts, capsys: Capture) -> tuple[str, list[str]]:
    doctor.render(facts, "json", before=False)
    (check,) = (one for one in json.loads(capsys.readouterr().out) if one["claim"].startswith("pools have free"))
    return check["status"], [one["code"] for one in check["findings"] + check["warnings"]]


def test_a_full_range_is_a_warning_until_a_service_waits_for_it(capsys: Capture) -> None:
    full = a_pool("public", "192.0.2.10/31"), a_service("b", "192.0.2.11")
    assert pool_check(cluster_with(*full), capsys) == ("WARN", ["LB002"])
    assert pool_check(cluster_with(*full, a_service("c", "")), capsys) == ("FAIL", ["LB002"])
    assert pools.render(cluster_with(*full), "text") == 1


def test_only_the_pool_that_a_service_waits_for_fails(capsys: Capture) -> None:
    dns = a_pool("dns", "192.0.2.53/32", autoAssign=False), a_service("dns", "192.0.2.53")
    facts = cluster_with(a_pool("public", f"{ADDRESS}/32"), *dns, a_service("c", ""))
    assert pool_check(facts, capsys) == ("FAIL", ["LB002"])


def test_a_full_pool_still_needs_an_advertisement(capsys: Capture) -> None:
    facts = cluster_with(a_pool("public", f"{ADDRESS}/32"), an_advertisement(ipAddressPools=["other"]))
    assert pool_check(facts, capsys) == ("FAIL", ["LB030"])
