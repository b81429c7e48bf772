"""Telling a proxy's reply to a conflict probe from that of an IP's owner."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest

from config.model import IPAddress
from speaker.admission.control_probes import ControlProbes, control_addresses
from speaker.layer2.probe.arp_probe import ProbeResult, Reply
from tests.support.builders_speaker import ETH0, VIP, a_pool

PROXY = bytes.fromhex("0200000000b1")
HOST = bytes.fromhex("0200000000b2")


def result(address: IPAddress, *macs: bytes) -> ProbeResult:
    return ProbeResult(address, tuple(Reply(mac, ETH0, 0.1) for mac in macs))


@pytest.mark.parametrize(
    ("first", "last", "address", "expected"),
    [
        ("192.0.2.0", "192.0.2.255", "192.0.2.1", "192.0.2.225 192.0.2.129"),
        ("192.0.2.0", "192.0.2.255", "192.0.2.129", "192.0.2.225 192.0.2.65"),
        ("192.0.2.0", "192.0.3.255", "192.0.2.1", "192.0.3.193 192.0.3.1"),
        ("192.0.2.8", "192.0.2.9", "192.0.2.8", "192.0.2.9 192.0.2.10"),
        ("192.0.2.254", "192.0.2.254", "192.0.2.254", "192.0.2.252 192.0.2.253"),
        ("2001:db8::", "2001:db8::ffff", "2001:db8::1", "2001:db8::e000 2001:db8::8000"),
    ],
)
def test_controls_are_two_other_host_addresses(first: str, last: str, address: str, expected: str) -> None:
    controls = control_addresses(ip_address(address), a_pool(first=first, last=last))
    assert " ".join(map(str, controls)) == expected


@pytest.mark.parametrize("subnet", ["192.0.2.8/29", "192.0.2.16/28", "192.0.2.128/25"])
def test_no_control_is_the_first_or_last_ip_of_a_small_subnet(subnet: str) -> None:
    network = ip_network(subnet)
    hosts = set(network.hosts())
    for address in hosts:
        for first, last in ((address, address), (network[0], network[-1]), (network[2], network[-1])):
            if first <= address:
                controls = control_addresses(address, a_pool(first=str(first), last=str(last)))
                assert len(hosts.intersection(controls) - {address}) == 2


@pytest.mark.parametrize(
    ("replied", "to_first", "to_second", "owners"),
    [
        pytest.param([HOST], [], [], [HOST], id="a host"),
        pytest.param([PROXY], [PROXY], [PROXY], [], id="a proxy"),
        pytest.param([PROXY, HOST], [PROXY], [PROXY], [HOST], id="a host beside a proxy"),
        pytest.param([HOST], [HOST], [], [HOST], id="a host with two IPs"),
    ],
)
def test_only_who_answers_both_controls_is_a_proxy(
    replied: list[bytes], to_first: list[bytes], to_second: list[bytes], owners: list[bytes]
) -> None:
    check = ControlProbes()
    first, second = check.begin(result(VIP, *replied), a_pool())
    assert check.handle(result(first, *to_first)) == []
    assert check.handle(result(second, *to_second)) == [result(VIP, *owners)]


def test_ips_share_their_controls_and_a_cancelled_one_has_no_result() -> None:
    check = ControlProbes()
    controls = [check.begin(result(VIP + number, PROXY), a_pool()) for number in range(3)]
    assert controls[0] == controls[1] == controls[2]
    check.cancel(VIP + 1)
    results = [completed for control in controls[0] for completed in check.handle(result(control, PROXY))]
    assert results == [result(VIP), result(VIP + 2)]
