"""Which targets the probe API accepts, and why it rejects the others."""

from __future__ import annotations

import json
from ipaddress import ip_interface

import pytest

from speaker.layer2.probe import policy
from speaker.layer2.probe.policy import MAX_TARGETS, DiagnosticProbe, ProbeTarget
from tests.support.builders import addresses
from tests.support.builders_speaker import ETH0, ETH1, MAC, VIP, a_link

OWN, SIX = addresses("192.0.2.1 2001:db8::7")
NODE = {ETH0: (ip_interface("192.0.2.1/24"),), ETH1: (ip_interface("198.51.100.1/24"), ip_interface("2001:db8::1/64"))}
ELSEWHERE, NOT_HERE = addresses("203.0.113.9 192.0.2.11")
PORTS = {VIP: {80, 443}, SIX: {80}, ELSEWHERE: {80}, NOT_HERE: {80}}
LINKS = (a_link("eth0"), a_link("eth1"))


def validated(address: str, port: int = 80) -> DiagnosticProbe | str:
    return policy.validate(ProbeTarget(address, port), PORTS, {NOT_HERE}, LINKS, NODE)


def test_service_ip_is_probed_on_its_subnet() -> None:
    assert validated("192.0.2.10") == DiagnosticProbe(VIP, 80, ETH0, MAC, OWN)
    assert validated("192.0.2.10", 0) == DiagnosticProbe(VIP, 0, ETH0, MAC, OWN)


@pytest.mark.parametrize(
    ("address", "port", "sentence"),
    [
        ("192.0.2.99", 80, "192.0.2.99 is not the IP of a Service that this speaker handles, so it is not tested"),
        ("192.0.2.10", 22, "no Service at 192.0.2.10 has TCP port 22, so it is not tested"),
        ("192.0.2.11", 80, "this node announces 192.0.2.11 itself and cannot test it: use another node"),
        ("203.0.113.9", 80, "no interface of this node is in the same subnet as 203.0.113.9"),
        ("2001:db8::7", 80, "no interface of this node is in the same subnet as 2001:db8::7"),
        ("www.example.com", 80, "invalid IP 'www.example.com'"),
    ],
    ids=["a stranger", "another port", "its own", "another segment", "no link-local address", "a name"],
)
def test_other_targets_are_rejected_with_reason(address: str, port: int, sentence: str) -> None:
    said = validated(address, port)
    assert isinstance(said, str)
    assert said.startswith(sentence)


def test_request_validation() -> None:
    one = {"address": "192.0.2.10", "port": 80}
    assert policy.parse_request(json.dumps({"questions": [one]}).encode()) == (ProbeTarget("192.0.2.10", 80),)
    for body in (
        b"",
        b"[" * 5000,
        b'{"questions": [1]}',
        json.dumps({"questions": [one] * (MAX_TARGETS + 1)}).encode(),
        b'{"questions":[]}',
    ):
        assert isinstance(policy.parse_request(body), str)
