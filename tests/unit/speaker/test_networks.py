from __future__ import annotations

from ipaddress import ip_interface

from config.model import InterfaceName
from speaker.decide.interfaces import exclude_pattern
from speaker.layer2.host.networks import annotation_value
from tests.support.builders_speaker import a_link


def test_subnets_of_down_interfaces_are_published() -> None:
    links = [
        a_link("eth0", up=False, carrier=False, socket_error="no right"),
        a_link("eth1", master=True),
        a_link("tun0", broadcast=False, mac=b""),
        a_link("lo", broadcast=False, mac=bytes(6)),
        a_link("cni0"),
        a_link("eth2"),
    ]
    addresses = {InterfaceName(one.name): [ip_interface(f"10.0.{number}.1/24")] for number, one in enumerate(links)}
    del addresses[InterfaceName("eth2")]
    assert annotation_value(links, addresses, exclude_pattern(["^cni"])) == '{"eth0":["10.0.0.0/24"]}'
