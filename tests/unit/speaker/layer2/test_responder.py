"""The responder in virtual time: its replies, its announcements and their timing."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_network

import pytest

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.packets import arp, ndp
from metallb_py.kernel.packets.arp import ArpReply, ArpRequest
from metallb_py.kernel.packets.ndp import Advertisement, Solicitation
from speaker.decide.world import Link
from speaker.layer2.responder.state_machine import (
    ANNOUNCE_GAP_S,
    STEP_ADDRESSES,
    Claimed,
    FrameKind,
    Message,
    Responder,
    SendFrame,
)
from tests.support.builders_speaker import ETH0, ETH1, MAC, OTHER_MAC, VIP

ASKER = IPv4Address("192.0.2.99").packed
NOWHERE: frozenset[InterfaceName] = frozenset()
Question = tuple[InterfaceName, Message]


def a_responder(*interfaces: InterfaceName) -> Responder:
    responder = Responder()
    assert responder.set_interfaces([Link(2, name, MAC) for name in interfaces or (ETH0,)], 0.0) == []
    return responder


def frames_for(responder: Responder, question: Question) -> list[SendFrame]:
    """The frames that a message leads to; nothing else may."""
    effects = responder.receive(*question)
    frames = [one for one in effects if isinstance(one, SendFrame)]
    assert frames == effects
    return frames


def owning(address: IPAddress = VIP, *interfaces: InterfaceName) -> dict[IPAddress, frozenset[InterfaceName]]:
    return {address: frozenset(interfaces or (ETH0,))}


def asked(
    target: IPv4Address = VIP,
    interface: InterfaceName = ETH0,
    destination: bytes = arp.BROADCAST,
    sender_mac: bytes = OTHER_MAC,
    sender_ip: bytes = ASKER,
) -> Question:
    return interface, ArpRequest(destination, sender_mac, sender_ip, target.packed)


def run_out(responder: Responder) -> list[tuple[float, SendFrame]]:
    """All that is still to be announced, with its time."""
    sent = []
    while (at := responder.wake_at()) is not None:
        sent += [(at, frame) for frame in responder.tick(at)]
        responder.check_invariants()
    return sent


def test_new_ip_sends_both_gratuitous_arp_forms() -> None:
    frames = a_responder().own(owning(), 7.0)
    assert [(one.interface, one.address, one.kind) for one in frames] == [
        (ETH0, VIP, FrameKind.GRATUITOUS_REQUEST),
        (ETH0, VIP, FrameKind.GRATUITOUS_REPLY),
    ]


def test_five_rounds_outlast_kernel_locktime() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    times = [round(at, 3) for at, frame in run_out(responder) if frame.kind is FrameKind.GRATUITOUS_REPLY]
    assert times == [1.1, 2.2, 3.3, 4.4]
    assert responder.wake_at() is None


def test_the_forms_of_gratuitous_arp_take_turns_in_being_optional() -> None:
    responder = a_responder()
    frames = responder.own(owning(), 0.0) + [frame for _, frame in run_out(responder)]
    request, reply = FrameKind.GRATUITOUS_REQUEST, FrameKind.GRATUITOUS_REPLY
    assert [frame.kind for frame in frames if not frame.is_optional] == [request, reply, request, reply, request]


def test_periodic_announcements() -> None:
    responder = Responder(repeat_s=30)
    responder.set_interfaces([Link(2, ETH0, MAC, link_locals=(IPv6Address("fe80::1").packed,))], 0.0)
    six = IPv6Address("2001:db8::7")
    responder.own({VIP: frozenset({ETH0}), six: frozenset({ETH0})}, 0.0)
    while (at := responder.wake_at() or 0.0) < 30:
        responder.tick(at)
    for expected in (34.4, 64.4, 94.4):
        at = responder.wake_at() or 0.0
        assert round(at, 3) == expected
        assert [(one.address, one.kind) for one in responder.tick(at)] == [
            (VIP, FrameKind.GRATUITOUS_REQUEST),
            (VIP, FrameKind.GRATUITOUS_REPLY),
            (six, FrameKind.UNSOLICITED_ADVERTISEMENT),
        ]
        responder.check_invariants()
    assert responder.announce(frozenset({VIP}), 95.0, once=True), "what is due in half a minute does not stand for now"
    responder.stop_announcing(frozenset({VIP}), 96.0)
    responder.own({six: NOWHERE}, 96.0)
    assert run_out(responder) == []


def test_an_owned_address_is_answered() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    (reply,) = frames_for(responder, asked())
    assert (reply.interface, reply.kind, reply.address) == (ETH0, FrameKind.REPLY, VIP)
    assert reply.frame[:6] == OTHER_MAC
    assert reply.frame[22:28] == MAC


@pytest.mark.parametrize(
    "question",
    [
        asked(destination=MAC),
        asked(sender_ip=bytes(4)),
        asked(sender_ip=IPv4Address("203.0.113.5").packed),
    ],
    ids=["unicast", "probe", "foreign net"],
)
@pytest.mark.parity("Wire > a request to us or to all is answered")
def test_valid_arp_requests_get_replies(question: Question) -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    assert len(frames_for(responder, question)) == 1


@pytest.mark.parametrize(
    "question",
    [
        asked(IPv4Address("192.0.2.11")),
        asked(interface=ETH1),
        asked(interface=InterfaceName("eth9")),
        asked(destination=OTHER_MAC),
        asked(sender_mac=MAC),
    ],
    ids=["not owned", "other interface", "unknown interface", "for another host", "own frame"],
)
@pytest.mark.parity(
    "Wire > a request to another machine's address is ignored",
    "Wire > the announcer may veto",
)
def test_other_arp_requests_are_ignored(question: Question) -> None:
    responder = a_responder(ETH0, ETH1)
    responder.own(owning(VIP, ETH0), 0.0)
    assert frames_for(responder, question) == []


def test_withdrawal_stops_frames_at_once() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    assert responder.own({VIP: NOWHERE}, 0.5) == []
    assert frames_for(responder, asked()) == []
    assert run_out(responder) == []
    responder.check_invariants()


def test_withdrawing_unowned_ip_is_a_noop() -> None:
    assert a_responder().own({VIP: NOWHERE}, 0.0) == []


def test_only_changes_are_announced() -> None:
    responder = a_responder(ETH0, ETH1)
    responder.own(owning(VIP, ETH0), 0.0)
    run_out(responder)
    assert responder.own(owning(VIP, ETH0), 9.0) == []
    frames = responder.own(owning(VIP, ETH0, ETH1), 10.0)
    assert {one.interface for one in frames} == {ETH1}
    other = IPv4Address("192.0.2.11")
    assert {one.address for one in responder.own(owning(other), 20.0) if one.round == 0} == {other}


def test_retaken_ip_restarts_burst() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    responder.own({VIP: NOWHERE}, 0.5)
    assert len(responder.own(owning(), 0.6)) == 2
    assert [round(at, 3) for at, one in run_out(responder) if one.kind is FrameKind.GRATUITOUS_REPLY] == [1.7, 2.8, 3.9, 5.0]


def test_new_interface_announces_its_ips() -> None:
    responder = Responder()
    assert responder.own(owning(VIP, ETH0), 0.0) == []
    assert responder.wake_at() is None
    frames = responder.set_interfaces([Link(2, ETH0, MAC), Link(3, ETH1, OTHER_MAC)], 5.0)
    assert {(one.interface, one.address) for one in frames} == {(ETH0, VIP)}
    responder.check_invariants()


def test_a_new_mac_address_is_announced_and_used_in_replies() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    new = bytes.fromhex("0200000000bb")
    frames = responder.set_interfaces([Link(2, ETH0, new)], 10.0)
    assert {one.frame[22:28] for one in frames} == {new}
    (reply,) = frames_for(responder, asked())
    assert reply.frame[22:28] == new


def test_regained_carrier_restarts_burst() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    run_out(responder)
    assert responder.set_interfaces([Link(2, ETH0, MAC, carrier=False)], 10.0) == []
    assert len(responder.set_interfaces([Link(2, ETH0, MAC)], 11.0)) == 2


def test_removed_interface_is_forgotten() -> None:
    responder = a_responder(ETH0, ETH1)
    responder.own(owning(VIP, ETH0, ETH1), 0.0)
    responder.set_interfaces([Link(3, ETH1, MAC)], 0.1)
    assert frames_for(responder, asked()) == []
    assert len(frames_for(responder, asked(interface=ETH1))) == 1
    assert list(responder.answering(ETH0)) == []
    assert list(responder.answering(ETH1)) == [VIP.packed]
    responder.own({VIP: NOWHERE}, 0.3)
    assert responder.owned() == {}


def test_large_takeover_is_paced_in_order() -> None:
    responder = a_responder()
    many = [IPv4Address(int(VIP) + index) for index in range(3 * STEP_ADDRESSES)]
    first = responder.own(dict.fromkeys(many, frozenset({ETH0})), 0.0)
    assert len(first) == 2 * STEP_ADDRESSES
    sent = first + [frame for at, frame in run_out(responder) if at < ANNOUNCE_GAP_S]
    assert [frame.address for frame in sent if frame.kind is FrameKind.GRATUITOUS_REPLY] == many


def test_a_busy_interface_does_not_hold_up_another() -> None:
    responder = a_responder(ETH0, ETH1)
    many = [IPv4Address(int(VIP) + 1 + index) for index in range(2 * STEP_ADDRESSES)]
    responder.own(dict.fromkeys(many, frozenset({ETH0})), 0.0)
    assert len(responder.own(owning(VIP, ETH1), 0.0)) == 2


# IPv6

VIP6 = IPv6Address("2001:db8::10")
LINK_LOCAL = IPv6Address("fe80::ff:fe00:1").packed
ASKER6 = IPv6Address("fe80::aa").packed
GROUP_MAC = bytes.fromhex("3333ff000010")


def solicited(
    target: IPv6Address = VIP6, *, source: bytes = ASKER6, destination: bytes = GROUP_MAC, mac: bytes = OTHER_MAC
) -> Question:
    return ETH0, Solicitation(destination, mac, source, target.packed)


def a_dual_responder(*, link_local: bytes | None = LINK_LOCAL) -> Responder:
    responder = Responder()
    assert responder.set_interfaces([Link(2, ETH0, MAC, link_locals=(link_local,) if link_local else ())], 0.0) == []
    return responder


def test_an_ipv6_address_is_announced_by_one_advertisement_in_each_round() -> None:
    responder = a_dual_responder()
    first = responder.own(owning(VIP6), 0.0)
    assert [(one.address, one.kind) for one in first] == [(VIP6, FrameKind.UNSOLICITED_ADVERTISEMENT)]
    assert [(round(at, 3), one.kind) for at, one in run_out(responder)] == [
        (at, FrameKind.UNSOLICITED_ADVERTISEMENT) for at in (1.1, 2.2, 3.3, 4.4)
    ]


@pytest.mark.parametrize("destination", [GROUP_MAC, MAC], ids=["the group", "unicast"])
def test_solicitation_gets_unicast_reply(destination: bytes) -> None:
    responder = a_dual_responder()
    responder.own(owning(VIP6), 0.0)
    (answer,) = frames_for(responder, solicited(destination=destination))
    assert (answer.kind, answer.address) == (FrameKind.SOLICITED_ADVERTISEMENT, VIP6)
    assert (answer.frame[:6], answer.frame[38:54]) == (OTHER_MAC, ASKER6)


@pytest.mark.rfc("4861", "7.2.4")
@pytest.mark.rfc("4862", "5.4.3")
def test_dad_probe_gets_multicast_reply() -> None:
    responder = a_dual_responder()
    responder.own(owning(VIP6), 0.0)
    (answer,) = frames_for(responder, solicited(source=ndp.UNSPECIFIED))
    assert answer.kind is FrameKind.PROBE_ANSWER
    assert (answer.frame[:6], answer.frame[38:54]) == (ndp.ALL_NODES_MAC, ndp.ALL_NODES)


@pytest.mark.parametrize(
    "question",
    [
        solicited(IPv6Address("2001:db8::11")),
        solicited(destination=OTHER_MAC),
        solicited(mac=MAC),
        (ETH1, solicited()[1]),
    ],
    ids=["not owned", "for another host", "own frame", "unknown interface"],
)
def test_other_solicitations_are_not_answered(question: Question) -> None:
    responder = a_dual_responder()
    responder.own(owning(VIP6), 0.0)
    assert responder.receive(*question) == []


def test_ipv6_waits_for_link_local_address() -> None:
    responder = a_dual_responder(link_local=None)
    here = frozenset({ETH0})
    assert {one.address for one in responder.own({VIP: here, VIP6: here}, 0.0)} == {VIP}
    assert responder.receive(*solicited()) == []
    responder.check_invariants()
    run_out(responder)
    frames = responder.set_interfaces([Link(2, ETH0, MAC, link_locals=(LINK_LOCAL,))], 9.0)
    assert {one.address for one in frames} == {VIP6}
    assert len(responder.receive(*solicited())) == 1
    responder.check_invariants()


def test_lost_link_local_address_stops_ipv6() -> None:
    responder = a_dual_responder()
    here = frozenset({ETH0})
    responder.own({VIP: here, VIP6: here}, 0.0)
    responder.set_interfaces([Link(2, ETH0, MAC)], 0.1)
    responder.check_invariants()
    assert responder.receive(*solicited()) == []
    assert {one.address for _, one in run_out(responder)} == {VIP}


def test_changed_link_local_address_only_changes_source() -> None:
    responder = a_dual_responder()
    responder.own(owning(VIP6), 0.0)
    run_out(responder)
    other = IPv6Address("fe80::2").packed
    assert responder.set_interfaces([Link(2, ETH0, MAC, link_locals=(other,))], 9.0) == []
    (answer,) = frames_for(responder, solicited())
    assert answer.frame[22:38] == other


# Claims by other hosts


@pytest.mark.rfc("5227", "2.4")
@pytest.mark.parametrize(
    ("message", "address"),
    [
        (ArpReply(OTHER_MAC, VIP.packed), VIP),
        (ArpRequest(arp.BROADCAST, OTHER_MAC, VIP.packed, ASKER), VIP),
        (Advertisement(OTHER_MAC, OTHER_MAC, ASKER6, VIP6.packed), VIP6),
    ],
    ids=["reply", "request in its name", "advertisement"],
)
def test_foreign_claim_is_reported(message: Message, address: IPAddress) -> None:
    responder = a_dual_responder()
    here = frozenset({ETH0})
    responder.own({VIP: here, VIP6: here}, 0.0)
    assert responder.receive(ETH0, message) == [Claimed(ETH0, address, OTHER_MAC)]


def test_foreign_gratuitous_request_gets_claim_and_reply() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    claim, answer = responder.receive(*asked(sender_ip=VIP.packed))
    assert claim == Claimed(ETH0, VIP, OTHER_MAC)
    assert isinstance(answer, SendFrame)
    assert answer.kind is FrameKind.REPLY


@pytest.mark.parametrize(
    ("message", "to_all"),
    [
        (ArpReply(OTHER_MAC, VIP.packed, MAC), False),
        (ArpReply(OTHER_MAC, VIP.packed), True),
        (Advertisement(OTHER_MAC, OTHER_MAC, ASKER6, VIP6.packed, MAC), False),
        (Advertisement(OTHER_MAC, OTHER_MAC, ASKER6, VIP6.packed), True),
    ],
)
def test_claim_distinguishes_unicast_from_broadcast(message: Message, *, to_all: bool) -> None:
    responder = a_dual_responder()
    here = frozenset({ETH0})
    responder.own({VIP: here, VIP6: here}, 0.0)
    (claim,) = responder.receive(ETH0, message)
    assert isinstance(claim, Claimed)
    assert claim.to_all is to_all


def test_own_announcement_is_no_claim() -> None:
    responder = Responder()
    responder.set_interfaces([Link(2, ETH0, MAC, link_locals=(LINK_LOCAL,)), Link(3, ETH1, OTHER_MAC)], 0.0)
    here = frozenset({ETH0})
    responder.own({VIP: here, VIP6: here}, 0.0)
    for message in (ArpReply(OTHER_MAC, VIP.packed), Advertisement(OTHER_MAC, OTHER_MAC, ASKER6, VIP6.packed)):
        assert responder.receive(ETH0, message) == []


@pytest.mark.parity("Wire > an ARP reply is ignored")
def test_claim_of_unowned_ip_is_ignored() -> None:
    responder = a_responder()
    assert responder.receive(ETH0, ArpReply(OTHER_MAC, VIP.packed)) == []


# Planned moves


def test_planned_move_replies_without_announcing() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    assert responder.stop_announcing(frozenset({VIP}), 0.5) == []
    responder.check_invariants()
    assert run_out(responder) == []
    assert responder.announce(frozenset({VIP}), 0.6) == []
    assert responder.set_interfaces([Link(2, ETH0, OTHER_MAC)], 0.7) == [], "not even when the MAC address changes"
    assert len(responder.receive(*asked(sender_mac=bytes.fromhex("0200000000bb")))) == 1


def test_owning_again_cancels_planned_move() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    responder.stop_announcing(frozenset({VIP}), 0.5)
    responder.own(owning(), 0.6)
    assert [one.kind for one in responder.announce(frozenset({VIP}), 0.7)] == [
        FrameKind.GRATUITOUS_REQUEST,
        FrameKind.GRATUITOUS_REPLY,
    ]


def test_events_for_unowned_ip_are_ignored() -> None:
    responder = a_responder()
    other = frozenset({IPv4Address("192.0.2.99")})
    assert responder.stop_announcing(other, 0.0) == []
    assert responder.announce(other, 0.0) == []
    responder.check_invariants()


def test_single_announcement() -> None:
    responder = a_responder()
    responder.own(owning(), 0.0)
    assert responder.announce(frozenset({VIP}), 0.5, once=True) == [], "it is being announced anyway"
    run_out(responder)
    assert len(responder.announce(frozenset({VIP}), 60.0, once=True)) == 2
    assert run_out(responder) == []


@pytest.mark.parametrize(
    ("subnet", "sender_ip", "expected"),
    [
        ("198.51.100.0/24", ASKER, {VIP}),
        ("198.51.100.0/24", bytes(4), set()),
        ("198.51.100.0/24", VIP.packed, set()),
        (f"{VIP}/32", ASKER, set()),
    ],
    ids=["a router", "a probe for conflicts", "an announcement", "inside the subnet"],
)
def test_a_request_for_an_ip_outside_the_subnets_is_remembered_while_it_is_owned(subnet, sender_ip, expected) -> None:
    responder = Responder()
    responder.set_interfaces([Link(2, ETH0, MAC, subnets=frozenset({ip_network(subnet)}))], 0.0)
    responder.own(owning(), 0.0)
    responder.receive(*asked(sender_ip=sender_ip))
    assert responder.resolved_off_subnet() == expected
    responder.own({VIP: NOWHERE}, 1.0)
    assert responder.resolved_off_subnet() == set()
