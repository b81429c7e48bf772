"""ARP and DAD probing in virtual time; Scapy parses the probes and builds the replies."""

from __future__ import annotations

from ipaddress import IPv6Address

import pytest
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptDstLLAddr, ICMPv6NDOptSrcLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.packets import arp, ndp
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.probe.arp_probe import (
    CONFLICT_DETECTION_SCHEDULE,
    DIAGNOSTIC_SCHEDULE,
    ProbeResult,
    ProbeSchedule,
    ProbeScheduler,
    Reply,
    SendProbe,
)
from speaker.layer2.responder.state_machine import Message
from tests.support.builders_speaker import ETH0, ETH1, MAC, OTHER_MAC, VIP

SIX = IPv6Address("2001:db8::7")
THEM = OTHER_MAC.hex(":")


def parsed_reply(packet: object, to: str = "ff:ff:ff:ff:ff:ff") -> Message:
    frame = bytes(Ether(src=THEM, dst=to) / packet)
    message = arp.read(frame) if ARP in Ether(frame) else ndp.read(frame)
    assert not isinstance(message, arp.Drop | ndp.Drop), message
    return message


HAS_IT = parsed_reply(ARP(op=2, hwsrc=THEM, psrc=str(VIP), hwdst=MAC.hex(":"), pdst="0.0.0.0"), MAC.hex(":"))
USES_IT = parsed_reply(ARP(op=1, hwsrc=THEM, psrc=str(VIP), pdst="192.0.2.99"))
WANTS_IT = parsed_reply(ARP(op=1, hwsrc=THEM, psrc="0.0.0.0", pdst=str(VIP)))
ASKS_FOR_IT = parsed_reply(ARP(op=1, hwsrc=THEM, psrc="192.0.2.99", pdst=str(VIP)))
HAS_SIX = parsed_reply(
    IPv6(src=str(SIX), dst="ff02::1", hlim=255) / ICMPv6ND_NA(tgt=str(SIX), S=0) / ICMPv6NDOptDstLLAddr(lladdr=THEM)
)
WANTS_SIX = parsed_reply(IPv6(src="::", dst="ff02::1:ff00:7", hlim=255) / ICMPv6ND_NS(tgt=str(SIX)))
ASKS_FOR_SIX = parsed_reply(
    IPv6(src="fe80::9", dst="ff02::1:ff00:7", hlim=255) / ICMPv6ND_NS(tgt=str(SIX)) / ICMPv6NDOptSrcLLAddr(lladdr=THEM)
)


def probing(
    schedule: ProbeSchedule = CONFLICT_DETECTION_SCHEDULE, chance: float = 0.5, address: IPAddress = VIP, *on: InterfaceName
) -> ProbeScheduler:
    made = ProbeScheduler(schedule, lambda: chance, ArpBudget())
    made.probe(address, on or (ETH0,), now=10)
    return made


def timeline(made: ProbeScheduler) -> list[tuple[float, object]]:
    """All effects with their times, if no reply arrives."""
    told: list[tuple[float, object]] = []
    while (at := made.wake_at()) is not None:
        told += [(at, one) for one in made.tick(at)]
    return told


def test_ip_is_free_after_two_unanswered_probes() -> None:
    probe = SendProbe(ETH0, VIP)
    assert timeline(probing()) == [(10, probe), (10.2, probe), (11.2, ProbeResult(VIP, ()))]


def test_delays_are_random_within_the_schedule() -> None:
    schedule = ProbeSchedule(count=2, max_initial_delay_s=1, min_interval_s=1, max_interval_s=2, listen_s=2)
    assert [at for at, _ in timeline(probing(schedule, chance=0))] == [10, 11, 13]
    assert [at for at, _ in timeline(probing(schedule, chance=1))] == [11, 13, 10 + schedule.max_duration_s]


@pytest.mark.rfc(5227, "2.1.1")
@pytest.mark.parametrize(
    ("address", "message", "is_claim"),
    [
        (VIP, HAS_IT, True),
        (VIP, USES_IT, True),
        (VIP, WANTS_IT, False),
        (SIX, HAS_SIX, True),
        (SIX, WANTS_SIX, False),
        (SIX, ASKS_FOR_SIX, False),
    ],
)
def test_only_a_claim_is_a_reply(address: IPAddress, message: Message, *, is_claim: bool) -> None:
    made = probing(address=address)
    made.tick(10)
    made.receive(ETH0, message, 10.125)
    replies = (Reply(OTHER_MAC, ETH0, 0.125),) if is_claim else ()
    assert timeline(made)[-1][1] == ProbeResult(address, replies)


def test_requests_and_other_interfaces_are_no_conflict() -> None:
    made = probing()
    made.tick(10.5)
    made.receive(ETH0, ASKS_FOR_IT, 11)
    made.receive(ETH1, HAS_IT, 11)
    assert timeline(made)[-1][1] == ProbeResult(VIP, ())


def test_diagnostic_probe_collects_only_owners() -> None:
    made = probing(DIAGNOSTIC_SCHEDULE)
    assert made.tick(10) == [SendProbe(ETH0, VIP)]
    for message, at in ((WANTS_IT, 10.1), (HAS_IT, 10.2), (HAS_IT, 10.4)):
        made.receive(ETH0, message, at)
    assert timeline(made)[-1] == (11, ProbeResult(VIP, (Reply(OTHER_MAC, ETH0, pytest.approx(0.2)),)))


@pytest.mark.parametrize("is_answered", [True, False])
def test_only_an_unanswered_probe_is_repeated_from_the_given_source(*, is_answered: bool) -> None:
    made = probing(DIAGNOSTIC_SCHEDULE)
    made.cancel(VIP)
    made.probe(VIP, (ETH0,), 10, {ETH0: VIP + 1})
    assert made.tick(10) == [SendProbe(ETH0, VIP)]
    if is_answered:
        made.receive(ETH0, HAS_IT, 10.1)
    assert made.tick(10.5) == [SendProbe(ETH0, VIP, None if is_answered else VIP + 1)]


def test_cancelled_or_restarted_probe_has_no_stale_result() -> None:
    made = probing()
    made.cancel(VIP)
    assert timeline(made) == []
    made.probe(VIP, (ETH0,), 20)
    made.probe(VIP, (ETH0,), 20.4)
    made.probe(VIP, (ETH1,), 20.5)
    assert list(made.pending()) == [(ETH1, VIP)]
    told = timeline(made)
    assert [one for _, one in told] == [SendProbe(ETH1, VIP)] * 2 + [ProbeResult(VIP, ())]
    assert told[0][0] == pytest.approx(20.5)


@pytest.mark.rfc(5227, "2.1.1")
def test_arp_probe_has_no_sender_ip() -> None:
    frame = Ether(arp.probe(MAC, VIP))
    assert (frame.dst, frame.src, len(bytes(frame))) == ("ff:ff:ff:ff:ff:ff", MAC.hex(":"), 60)
    said = frame[ARP]
    assert (said.op, said.hwsrc, said.psrc, said.hwdst, said.pdst) == (
        1,
        MAC.hex(":"),
        "0.0.0.0",
        "00:00:00:00:00:00",
        str(VIP),
    )


@pytest.mark.rfc(4862, "5.4.2")
def test_ndp_probe_round_trip() -> None:
    frame = ndp.probe(MAC, SIX)
    assert (Ether(frame).dst, Ether(frame)[IPv6].dst) == ("33:33:ff:00:00:07", "ff02::1:ff00:7")
    message = ndp.read(frame)
    assert isinstance(message, ndp.Solicitation)
    assert (message.is_probe, message.target, message.sender_mac) == (True, SIX.packed, MAC)
