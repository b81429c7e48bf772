"""The SpeakerInfo messages between speakers."""

from __future__ import annotations

import pytest

from config.model import InterfaceName, NodeName
from memberlist import wire
from memberlist.config import lan
from memberlist.keyring import metallb_keyring
from memberlist.messages import UserMessage
from memberlist.outbox import room_for_gossip
from memberlist.packet import PART_OVERHEAD, Envelope
from speaker.decide.peer_table import PeerEvent
from speaker.decide.world import Link, Speakers
from speaker.gossip.messages import SpeakerInfo
from speaker.gossip.speaker_info import LOST_MAX, MACS_MAX, SpeakerInfos, encode, macs_of
from speaker.gossip_decoder import decode
from tests.support.builders_speaker import MAC, OTHER_MAC
from tests.unit.speaker.peers import a_table, join

ME, A, B = NodeName("me"), NodeName("a"), NodeName("b")


def test_message_round_trip() -> None:
    info = SpeakerInfo(A, (MAC.hex(), OTHER_MAC.hex()), announcing=True)
    assert decode(encode(A, [MAC, OTHER_MAC], announcing=True)) == info
    many = decode(encode(A, [index.to_bytes(6, "big") for index in range(1000)], announcing=False))
    assert many is not None
    assert len(many.macs) == MACS_MAX


def test_a_message_with_a_malformed_mac_address_is_ignored() -> None:
    infos = SpeakerInfos(a_table("a"))
    assert not infos.learn(SpeakerInfo("a", ("zz",), announcing=True))
    assert not infos.macs


def test_only_members_messages_are_accepted() -> None:
    infos = SpeakerInfos(a_table("ab"))
    infos.learn(decode(encode(A, [MAC], announcing=False)))
    infos.learn(decode(encode(NodeName("c"), [OTHER_MAC], announcing=False)))
    assert Speakers(macs=infos.macs).node_of == {MAC: A}
    infos.learn(decode(encode(A, [OTHER_MAC], announcing=False)))
    assert Speakers(macs=infos.macs).node_of == {OTHER_MAC: A}


def test_duplicate_mac_goes_to_first_node_by_name() -> None:
    infos = SpeakerInfos(a_table("ab"))
    for node in (B, A):
        infos.learn(decode(encode(node, [MAC], announcing=False)))
    assert Speakers(macs=infos.macs).node_of == {MAC: A}


def test_new_announcing_member_signals_partition() -> None:
    table = a_table("ab")
    infos = SpeakerInfos(table)
    fresh, old = (encode(B, [MAC], announcing=announcing) for announcing in (False, True))
    assert not infos.learn(decode(fresh)), "it is new"
    assert not infos.learn(decode(old)), "it has been there"
    table.handle(B, PeerEvent.DECLARED_DEAD, 0)
    assert not infos.learn(decode(old)), "it is not back yet"
    join(table, B)
    assert infos.learn(decode(old))
    assert not infos.learn(decode(old)), "once"
    table.handle(B, PeerEvent.DECLARED_DEAD, 0)
    join(table, B)
    assert not infos.learn(decode(fresh)), "it was started anew"


def test_member_absent_at_startup_signals_partition() -> None:
    infos = SpeakerInfos(a_table("ab"))
    assert infos.learn(decode(encode(B, [MAC], announcing=True)))
    assert infos.healed_partitions == 1


def test_late_first_message_is_no_partition() -> None:
    table = a_table("ab")
    infos = SpeakerInfos(table)
    infos.present_at_start = table.names
    message = encode(B, [MAC], announcing=True, lost=[A])
    assert infos.learn(decode(message))
    assert infos.healed_partitions == 0
    table.handle(B, PeerEvent.DECLARED_DEAD, 0)
    join(table, B)
    assert infos.learn(decode(message))
    assert infos.healed_partitions == 1


def test_one_sided_loss_signals_partition() -> None:
    table = a_table("ab")
    infos = SpeakerInfos(table)
    infos.learn(decode(encode(B, [MAC], announcing=True)))
    missed = encode(B, [MAC], announcing=True, lost=[A, ME])
    assert infos.learn(decode(missed))
    assert not infos.learn(decode(missed)), "once"
    before = infos.healed_partitions
    assert not infos.learn(decode(encode(B, [MAC], announcing=True, lost=[A])))
    assert infos.healed_partitions == before + 1, "only now is it certain that this node can send"
    assert infos.learn(decode(missed)), "it happened again"


def test_message_lists_latest_missing_members() -> None:
    many = decode(encode(ME, [], announcing=True, lost=[NodeName(str(number)) for number in range(100)]))
    assert many is not None
    assert set(many.lost) == {NodeName(str(number)) for number in range(100 - LOST_MAX, 100)}


def test_outdated_message_is_ignored() -> None:
    table = a_table("ab")
    infos = SpeakerInfos(table)
    infos.learn(decode(encode(B, [MAC], announcing=True, number=7)))
    assert not infos.learn(decode(encode(B, [OTHER_MAC], announcing=True, lost=[ME], number=6)))
    assert Speakers(macs=infos.macs).node_of == {MAC: B}
    table.handle(B, PeerEvent.DECLARED_DEAD, 0)
    join(table, B)
    infos.learn(decode(encode(B, [OTHER_MAC], announcing=False, number=1)))
    assert Speakers(macs=infos.macs).node_of == {OTHER_MAC: B}, "another run, whose clock is behind"


def test_nic_mac_is_published_despite_many_pods() -> None:
    """On some networks the interfaces of Pods belong to a bridge, on others they could announce, too."""
    card = Link(2, InterfaceName("eth0"), bytes.fromhex("b49691000001"))
    for master in (True, False):
        pods = [Link(10 + n, InterfaceName(f"veth{n}"), bytes([2, 0, 0, 0, 0, n]), master=master) for n in range(110)]
        told = macs_of([*pods, card, Link(1, InterfaceName("lo"), broadcast=False)])
        assert told[0] == card.mac
        assert len(told) == (1 if master else 111)
        seen = decode(encode(ME, told, announcing=True))
        assert seen is not None
        assert card.mac.hex() in seen.macs


@pytest.mark.parametrize("length", [10, 253])
def test_message_fits_one_datagram(length: int) -> None:
    config, envelope = lan("me", "192.0.2.1"), Envelope(keyring=metallb_keyring(bytes(32)))
    macs = [number.to_bytes(6, "big") for number in range(110)]
    lost = [NodeName(f"{number}".rjust(length, "n")) for number in range(1000)]
    card = encode(NodeName("n" * length), macs, announcing=True, lost=lost, number=2**63)
    assert len(wire.encode(UserMessage(card))) <= room_for_gossip(config, envelope) - PART_OVERHEAD
    read = decode(card)
    assert read is not None
    assert lost[-1] in read.lost
    assert macs[0].hex() in read.macs


def test_restart_with_earlier_clock_is_accepted() -> None:
    infos = SpeakerInfos(a_table("ab"))
    infos.learn(decode(encode(B, (), announcing=True, number=1000)))
    infos.left(B)
    infos.learn(decode(encode(B, (MAC,), announcing=False, number=5)))
    assert infos.macs[B] == {MAC}
