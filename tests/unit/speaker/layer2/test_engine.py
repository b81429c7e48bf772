"""The engine between the responder and its sockets."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address

import pytest
from prometheus_client import CollectorRegistry
from scapy.layers.inet6 import ICMPv6ND_NS, ICMPv6NDOptSrcLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether

from config.model import InterfaceName, NodeName
from lab.waiting import until
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.responder import engine as module
from speaker.layer2.responder.engine import MAX_INTERFACES, PRECISE_FILTER_MAX, ResponderEngine
from speaker.layer2.responder.state_machine import Claimed
from speaker.reporting.metrics import Metrics
from tests.support.builders_speaker import ETH0, ETH1, MAC, OTHER_MAC, VIP, a_link
from tests.support.wires import Lines, Wires

NOWHERE: frozenset[InterfaceName] = frozenset()
ANNOUNCED = [(1, str(VIP)), (2, str(VIP))]


def a_request(target: IPv4Address = VIP) -> bytes:
    ethernet = Ether(src=OTHER_MAC.hex(":"), dst="ff:ff:ff:ff:ff:ff", type=0x0806)
    return bytes(ethernet / ARP(op=1, hwsrc=OTHER_MAC.hex(":"), psrc="192.0.2.99", pdst=str(target)))


VIP6 = IPv6Address("2001:db8::10")
LINK_LOCAL = IPv6Address("fe80::1").packed


def solicitation(target: IPv6Address = VIP6) -> bytes:
    ethernet = Ether(src=OTHER_MAC.hex(":"), dst="33:33:ff:00:00:10", type=0x86DD)
    packet = IPv6(src="fe80::aa", dst="ff02::1:ff00:10") / ICMPv6ND_NS(tgt=str(target))
    return bytes(ethernet / packet / ICMPv6NDOptSrcLLAddr(lladdr=OTHER_MAC.hex(":")))


@dataclass
class Bench:
    engine: ResponderEngine
    wires: Wires
    log: Lines
    metrics: Metrics
    claims: list[Claimed]


@pytest.fixture
async def bench() -> AsyncIterator[Bench]:
    log, wires, metrics = Lines(), Wires("eth9"), Metrics(CollectorRegistry(), NodeName("a"))
    claims: list[Claimed] = []
    engine = ResponderEngine(metrics, log, wires, on_claim=claims.append)
    engine.set_links((a_link(),))
    yield Bench(engine, wires, log, metrics, claims)
    engine.close()
    assert all(wire.closed for wire in (*wires.open.values(), *wires.open6.values()))


async def test_the_first_announcement_is_on_the_wire_when_own_returns(bench: Bench) -> None:
    bench.engine.own({VIP: frozenset({ETH0})})
    assert bench.wires.open["eth0"].said() == ANNOUNCED
    assert bench.log.facts("first_garp_sent") == [{"address": str(VIP), "interface": "eth0"}]
    assert bench.metrics._gratuitous._values[str(VIP)] == 2


async def test_only_owned_addresses_pass_the_filter(bench: Bench) -> None:
    wire = bench.wires.open["eth0"]
    bench.engine.own({VIP: frozenset({ETH0})})
    assert wire.targets == (VIP.packed,)
    bench.engine.own({VIP: NOWHERE})
    assert not wire.targets


async def test_arp_request_gets_reply(bench: Bench) -> None:
    wire = bench.wires.open["eth0"]
    bench.engine.own({VIP: frozenset({ETH0})})
    wire.said()
    wire.deliver(a_request())
    await until(lambda: wire.sent, "an answer")
    assert wire.said() == [(2, str(VIP))]
    assert bench.metrics._received._values[str(VIP)] == bench.metrics._responses._values[str(VIP)] == 1


async def test_non_request_gets_no_reply(bench: Bench) -> None:
    wire = bench.wires.open["eth0"]
    bench.engine.own({VIP: frozenset({ETH0})})
    wire.said()
    wire.deliver(a_request()[:20] + b"\x00\x09" + a_request()[22:])
    wire.deliver(a_request())
    await until(lambda: wire.sent, "an answer")
    assert wire.said() == [(2, str(VIP))]


async def test_unusable_interface_is_closed_and_reopened(bench: Bench) -> None:
    bench.engine.own({VIP: frozenset({ETH0})})
    first = bench.wires.open["eth0"]
    bench.engine.set_links((a_link(up=False),))
    assert first.closed
    bench.engine.set_links((a_link(),))
    second = bench.wires.open["eth0"]
    assert second is not first
    assert second.said() == ANNOUNCED
    assert second.targets == (VIP.packed,)


async def test_recreated_interface_gets_new_socket(bench: Bench) -> None:
    first = bench.wires.open["eth0"]
    bench.engine.set_links((a_link(index=7, mac=OTHER_MAC),))
    assert first.closed
    assert bench.log.events()[-2:] == ["interface_closed", "interface_opened"]


async def test_a_known_interface_is_not_opened_twice(bench: Bench) -> None:
    first = bench.wires.open["eth0"]
    bench.engine.set_links((a_link(carrier=False),))
    assert bench.wires.open["eth0"] is first


async def test_a_missing_capability_is_named_once(bench: Bench) -> None:
    for _ in range(2):
        bench.engine.set_links((a_link(), a_link("eth9", 9)))
    (facts,) = bench.log.facts("interface_unusable")
    assert facts["error"] == "the process lacks the capability CAP_NET_RAW"
    assert bench.engine.unusable_links() == {"eth9": facts["error"]}
    bench.wires.refuse.clear()
    bench.engine.set_links((a_link(), a_link("eth9", 9, carrier=False)))
    assert "eth9" in bench.wires.open
    assert bench.engine.unusable_links() == {}


async def test_failed_open_is_retried_and_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RETRY_S", 0.001)
    log, wires, changes = Lines(), Wires("eth0"), []
    engine = ResponderEngine(
        Metrics(CollectorRegistry(), NodeName("a")),
        log,
        wires,
        on_claim=lambda _: None,
        on_change=lambda: changes.append(engine.unusable_links()),
    )
    engine.set_links((a_link(), a_link("eth1", 3)))
    engine.own({VIP: frozenset({ETH0, ETH1})})
    assert wires.open["eth1"].said() == ANNOUNCED, "one that cannot be opened is that one's problem"
    await asyncio.sleep(0.01)
    assert len(log.facts("interface_unusable")) == 1
    wires.refuse.clear()
    await until(lambda: changes, "it is tried again")
    assert changes == [{}]
    assert wires.open["eth0"].said() == ANNOUNCED
    engine.close()


async def test_socket_limit_prefers_oldest_interfaces(bench: Bench) -> None:
    card = a_link("zeth0", 1)
    pods = [a_link(f"cali{number:04}", number) for number in range(10, 5010)]
    bench.engine.set_links((*pods, card))
    assert len({name for name, wire in bench.wires.open.items() if not wire.closed}) == MAX_INTERFACES
    assert not bench.wires.open["zeth0"].closed
    assert len(bench.engine.unusable_links()) == 5001 - MAX_INTERFACES
    assert [facts["left_out"] for facts in bench.log.facts("too_many_interfaces")] == [5001 - MAX_INTERFACES]
    bench.engine.own({VIP: frozenset({card.name})})
    assert bench.wires.open["zeth0"].said() == ANNOUNCED
    bench.engine.set_links((*pods[100:], card))
    assert f"cali{10 + MAX_INTERFACES:04}" in bench.wires.open, "the next ones have room"


async def test_new_interface_keeps_other_filters(bench: Bench) -> None:
    bench.engine.own({VIP: frozenset({ETH0, ETH1})})
    aimed = list(bench.wires.open["eth0"].aimed)
    bench.engine.set_links((a_link(), a_link("eth1", 3)))
    assert bench.wires.open["eth0"].aimed == aimed
    assert bench.wires.open["eth1"].targets == (VIP.packed,)


async def test_send_error_is_reported_once_and_isolated(bench: Bench) -> None:
    wire = bench.wires.open["eth0"]
    wire.broken = OSError(100, "Network is down")
    bench.engine.own({VIP: frozenset({ETH0})})
    assert len(bench.log.facts("sending_failed")) == 1
    wire.broken = None
    other = IPv4Address("192.0.2.11")
    bench.engine.own({other: frozenset({ETH0})})
    assert wire.said() == [(1, str(other)), (2, str(other))]
    assert bench.engine.owned() == {VIP: {ETH0}, other: {ETH0}}


async def test_a_read_error_does_not_end_the_reading(bench: Bench) -> None:
    wire = bench.wires.open["eth0"]
    bench.engine.own({VIP: frozenset({ETH0})})
    wire.said()
    wire.broken = OSError(100, "Network is down")
    wire.deliver(a_request())
    await until(lambda: "sending_failed" in bench.log.events(), "a failure")
    wire.broken = None
    wire.deliver(a_request())
    await until(lambda: wire.sent, "an answer")
    assert wire.said() == [(2, str(VIP))]


async def test_the_frames_carry_the_mac_of_their_interface(bench: Bench) -> None:
    bench.engine.own({VIP: frozenset({ETH0})})
    assert {frame[6:12] for frame in bench.wires.open["eth0"].sent} == {MAC}


async def test_timer_runs_while_announcements_are_pending(bench: Bench) -> None:
    timer = bench.engine._timer
    assert timer.at is None
    bench.engine.own({VIP: frozenset({ETH0})})
    first = timer.at
    assert first is not None
    bench.engine.own({IPv4Address("192.0.2.11"): frozenset({ETH0})})
    assert timer.at == first, "an earlier alarm is kept"
    timer.cancel()
    bench.wires.open["eth0"].said()
    bench.engine._tick()
    assert timer.at is not None, "nothing was due, so it is set again"
    assert bench.wires.open["eth0"].said() == []


# IPv6


async def test_both_families_have_a_socket_each_and_only_their_own_addresses(bench: Bench) -> None:
    bench.engine.set_links((a_link(link_locals=(LINK_LOCAL,)),))
    here = frozenset({ETH0})
    bench.engine.own({VIP: here, VIP6: here})
    assert bench.wires.open["eth0"].targets == (VIP.packed,)
    assert bench.wires.open6["eth0"].targets == (VIP6.packed,)
    assert bench.wires.open["eth0"].said() == ANNOUNCED
    assert bench.wires.open6["eth0"].advertised() == [("ff02::1", str(VIP6), 0, 1)]
    assert [one["address"] for one in bench.log.facts("first_garp_sent")] == [str(VIP), str(VIP6)]


async def test_a_solicitation_is_answered(bench: Bench) -> None:
    bench.engine.set_links((a_link(link_locals=(LINK_LOCAL,)),))
    bench.engine.own({VIP6: frozenset({ETH0})})
    wire = bench.wires.open6["eth0"]
    wire.advertised()
    wire.deliver(solicitation())
    await until(lambda: wire.sent, "an answer")
    assert wire.advertised() == [("fe80::aa", str(VIP6), 1, 0)]
    assert bench.metrics._received._values[str(VIP6)] == bench.metrics._responses._values[str(VIP6)] == 1


async def test_link_local_address_controls_ndp_socket(bench: Bench) -> None:
    bench.engine.own({VIP6: frozenset({ETH0})})
    assert bench.wires.open6 == {}
    first = bench.wires.open["eth0"]
    bench.engine.set_links((a_link(link_locals=(LINK_LOCAL,)),))
    second = bench.wires.open6["eth0"]
    assert second.targets == (VIP6.packed,)
    assert second.advertised() == [("ff02::1", str(VIP6), 0, 1)]
    bench.engine.set_links((a_link(),))
    assert second.closed
    assert bench.wires.open["eth0"] is first
    assert not first.closed


async def test_ndp_socket_failure_disables_interface(bench: Bench) -> None:
    bench.wires.refuse.add("eth0 NDP")
    bench.engine.set_links((a_link(link_locals=(LINK_LOCAL,)),))
    assert set(bench.engine.unusable_links()) == {"eth0"}
    assert bench.wires.open["eth0"].closed


async def test_a_group_that_cannot_be_joined_is_reported_and_the_address_announced(bench: Bench) -> None:
    bench.engine.set_links((a_link(link_locals=(LINK_LOCAL,)),))
    wire = bench.wires.open6["eth0"]
    wire.groupless = OSError(105, "No buffer space available")
    bench.engine.own({VIP6: frozenset({ETH0})})
    assert bench.log.facts("multicast_group_not_joined") == [
        {"interface": "eth0", "error": "[Errno 105] No buffer space available"}
    ]
    assert wire.advertised() == [("ff02::1", str(VIP6), 0, 1)]


async def test_foreign_claim_is_forwarded(bench: Bench) -> None:
    bench.engine.own({VIP: frozenset({ETH0})})
    claim = bytearray(a_request())
    claim[20:22], claim[28:32] = b"\x00\x02", VIP.packed
    bench.wires.open["eth0"].deliver(bytes(claim))
    await until(lambda: bench.claims, "the claim")
    assert bench.claims == [Claimed(ETH0, VIP, OTHER_MAC)]


async def test_planned_move_replies_without_announcing(bench: Bench) -> None:
    wire = bench.wires.open["eth0"]
    bench.engine.own({VIP: frozenset({ETH0})})
    wire.said()
    bench.engine.stop_announcing([VIP])
    bench.engine.announce([VIP])
    assert wire.said() == []
    wire.deliver(a_request())
    await until(lambda: wire.sent, "an answer")
    assert wire.said() == [(2, str(VIP))]


async def test_owned_ip_can_be_reannounced(bench: Bench) -> None:
    bench.engine.own({VIP: frozenset({ETH0})})
    bench.wires.open["eth0"].said()
    bench.engine.announce([VIP, IPv4Address("192.0.2.99")])
    assert bench.wires.open["eth0"].said() == ANNOUNCED


async def test_large_set_uses_coarse_filter_while_changing(bench: Bench) -> None:
    bench.engine.set_links((a_link(), a_link("eth1", 3, link_locals=(LINK_LOCAL,))))
    one, two, six = bench.wires.open["eth0"], bench.wires.open["eth1"], bench.wires.open6["eth1"]
    for wire in (one, two, six):
        wire.aimed.clear()
    everywhere = frozenset({ETH0, ETH1})
    many = [VIP + offset for offset in range(PRECISE_FILTER_MAX + 2)]
    bench.engine.own(dict.fromkeys(many[:-2], everywhere))
    assert (one.aimed, two.aimed, six.aimed) == (["precise"], ["precise"], [])
    for address in many[-2:]:
        bench.engine.own({address: everywhere})
    assert one.aimed == two.aimed == ["precise", "coarse", "coarse"]
    await until(lambda: one.aimed[-1] == two.aimed[-1] == "precise", "precise filters")
    assert one.aimed == two.aimed == ["precise", "coarse", "coarse", "precise"]
    assert one.targets == tuple(address.packed for address in many)
    bench.engine.own({many[-1]: NOWHERE})
    bench.engine.set_links(())
    await until(lambda: bench.engine._coarse == {}, "nothing left to do")


async def test_closed_engine_sends_nothing(bench: Bench) -> None:
    bench.engine.own({VIP: frozenset({ETH0})})
    wire = bench.wires.open["eth0"]
    wire.said()
    bench.engine.close()
    bench.engine.announce([VIP])
    bench.engine.own({VIP6: frozenset({ETH0})})
    assert wire.sent == []


async def test_without_shared_frames_only_an_ips_first_announcement_goes_out_at_once() -> None:
    wires = Wires()
    budget = ArpBudget()
    metrics = Metrics(CollectorRegistry(), NodeName("a"))
    engine = ResponderEngine(metrics, Lines(), wires, on_claim=lambda _: None, budget=budget)
    engine.set_links((a_link(),))
    wire = wires.open["eth0"]
    request, _ = ANNOUNCED
    while budget.take_now(ETH0, asyncio.get_running_loop().time()):
        pass
    engine.own({VIP: frozenset({ETH0})})
    assert wire.said() == [request]
    engine.announce([VIP])
    assert wire.said() == []
    await until(lambda: wire.sent, "the announcement that has waited")
    assert wire.said()[0] == request
    engine.close()
