"""Recorded netlink messages for all kinds of interfaces: which may announce at each moment, and with which MAC address.

Recorded on Debian 12's kernel 6.1 by tests/recorded/netlink/record.sh.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address
from itertools import groupby

import pytest
from prometheus_client import CollectorRegistry
from pyroute2.netlink.rtnl.marshal import MarshalRtnl
from scapy.layers.l2 import Ether

from config.model import InterfaceName, NodeName
from metallb_py.kernel.packets.sockets import Protocol
from speaker.decide.interfaces import unusable_reason
from speaker.decide.world import Link
from speaker.layer2.host.link_reader import apply_message
from speaker.layer2.responder.engine import ResponderEngine
from speaker.reporting.metrics import Metrics
from tests.support.speaker.recorded_netlink import messages
from tests.support.wires import Lines, RecordingWire

UP, DOWN, GONE = "usable", "is down", "gone"
NOARP, PART = "has ARP disabled (NOARP)", "is part of a bridge, bond or VRF"


def history() -> Iterator[Mapping[int, Link]]:
    """The links by index after each message that changed something."""
    marshal = MarshalRtnl()
    links: Mapping[int, Link] = {}
    for data in messages():
        for message in marshal.parse(data):
            before, links = links, apply_message(links, message)
            if links is not before:
                yield links


@pytest.mark.parametrize(
    ("name", "story"),
    [
        ("lo", [DOWN, "cannot broadcast"]),
        ("eth0", [DOWN, UP, NOARP, UP, DOWN, UP]),
        ("eth0.100", [DOWN, UP, DOWN, GONE]),
        ("macvlan0", [DOWN, UP]),
        ("eth1", [DOWN, UP, DOWN, UP, PART, UP, DOWN, UP]),
        ("bond0", [DOWN, UP]),
        ("bond0.200", [DOWN, UP]),
        ("eth3", [DOWN, UP, PART, DOWN, PART]),
        ("blue", [DOWN, NOARP]),
        ("eth4", [DOWN, UP, PART, UP]),
        ("br0", [DOWN, UP]),
        ("dummy0", [DOWN, NOARP]),
        ("wg0", [DOWN, NOARP]),
        ("tun0", [DOWN, NOARP]),
    ],
)
def test_each_kind_of_interface_may_announce_when_it_can(name: str, story: list[str]) -> None:
    moments = list(history())
    index = next(link.index for links in moments for link in links.values() if link.name == name)
    began = next(number for number, links in enumerate(moments) if index in links)
    told = [(unusable_reason(links[index]) or UP) if index in links else GONE for links in moments[began:]]
    assert [verdict for verdict, _ in groupby(told)] == story


async def test_announcements_follow_an_interface_that_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("speaker.layer2.arp_budget.WINDOW_S", 0)  # The recording is played without its pauses.
    address = IPv4Address("192.0.2.10")
    said: list[tuple[str, str]] = []

    class Wire(RecordingWire):
        def send(self, frame: bytes) -> None:
            said.append((self.name, Ether(frame).src))

    def a_wire(name: InterfaceName, protocol: Protocol) -> Wire:
        return Wire(name, protocol)

    names = frozenset(link.name for links in history() for link in links.values())
    engine = ResponderEngine(Metrics(CollectorRegistry(), NodeName("a")), Lines(), a_wire, on_claim=lambda _: None)
    engine.own({address: names})
    for links in history():
        engine.set_links(tuple(links.values()))
    engine.close()
    sources: dict[str, list[str]] = {
        name: [mac[-2:] for mac, _ in groupby(mac for one, mac in said if one == name)] for name in names
    }
    assert sources["eth0"] == ["10", "12"]
    assert sources["uplink"] == ["12"]
    assert sources["eth0.100"] == ["10", "12"]
    assert sources["bond0"] == sources["bond0.200"] == ["21"]
    assert sources["eth1"] == ["21"]
    assert not any(sources[name] for name in ("lo", "blue", "dummy0", "wg0", "tun0"))
