"""What must hold for every world: same inputs, same winner; minimal movement; withdrawn means silent; parsers never raise."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from config.model import InterfaceName, IPAddress, NodeName
from metallb_py.kernel.packets import arp, bpf, ndp
from metallb_py.kernel.packets.arp import ArpReply, ArpRequest
from speaker.decide.election import elect
from speaker.decide.plan import decide
from speaker.decide.world import Link, Node, TrafficPolicy, World
from speaker.layer2.responder.state_machine import (
    ANNOUNCE_ROUNDS,
    Claimed,
    Effect,
    FrameKind,
    Message,
    Responder,
    SendFrame,
)
from tests.support.builders_speaker import (
    ETH0,
    ETH1,
    MAC,
    OTHER_MAC,
    a_config,
    a_service,
    a_world,
    an_advertisement,
    labelled,
)
from tests.support.marks import LONG
from tests.support.speaker.bpf_interpreter import run as run_filter

FEW_WORLDS = settings(max_examples=100 if LONG else 30)
names = st.text("abcdefghij-", min_size=1, max_size=8).map(NodeName)
candidates = st.lists(names, unique=True, max_size=8)
addresses = st.integers(0, 2**32 - 1).map(IPv4Address)
scores = st.dictionaries(names, st.integers(0, 100), max_size=8)


@given(addresses, candidates, scores, st.randoms())
def test_the_order_of_candidates_does_not_matter(
    address: IPv4Address, found: list[NodeName], points: dict[NodeName, int], chance: object
) -> None:
    shuffled = list(found)
    chance.shuffle(shuffled)  # type: ignore[attr-defined]  # A random.Random.
    assert elect(address, shuffled, points) == elect(address, found, points)


@given(addresses, candidates.filter(bool), scores, st.data())
def test_removing_a_candidate_never_reorders_the_others(
    address: IPv4Address, found: list[NodeName], points: dict[NodeName, int], data: st.DataObject
) -> None:
    gone = data.draw(st.sampled_from(found))
    rest = [name for name in found if name != gone]
    assert elect(address, rest, points) == tuple(name for name in elect(address, found, points) if name != gone)


@given(addresses, candidates, scores, names)
def test_a_new_candidate_moves_an_address_only_to_itself(
    address: IPv4Address, found: list[NodeName], points: dict[NodeName, int], new: NodeName
) -> None:
    before = elect(address, found, points)
    after = elect(address, sorted({*found, new}), points)
    assert after[0] in {new, *before[:1]}


def test_winner_is_independent_of_the_hash_seed() -> None:
    program = (
        "from ipaddress import ip_address\n"
        "from msgspec.structs import replace\n"
        "from speaker.decide.plan import decide\n"
        "from tests.support.builders_speaker import a_service, a_world\n"
        "web = a_service()\n"
        "world = a_world('a b c d e f', web)\n"
        "print([decide(web, replace(world, me=name)).ranking for name in 'abcdef'])\n"
    )
    said = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": "."},
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        for seed in ("0", "1", "4242")
    }
    assert len(said) == 1


@st.composite
def worlds(draw: st.DrawFn) -> World:
    """Clusters of up to six nodes in three racks, with members, exclusions, selectors and a few Services."""
    everyone = "abcdef"
    known = draw(st.sets(st.sampled_from(everyone)))
    members = draw(st.none() | st.sets(st.sampled_from(everyone)))
    cluster = {
        name: Node(
            NodeName(name),
            {"rack": draw(st.sampled_from("123"))},
            network_unavailable=draw(st.booleans()) and draw(st.booleans()),
            excluded=draw(st.booleans()) and draw(st.booleans()),
        )
        for name in known
    }
    advertisements = [
        an_advertisement(
            f"ad{index}",
            on=tuple(labelled(rack=rack) for rack in draw(st.sets(st.sampled_from("123")))),
            interfaces=" ".join(draw(st.sets(st.sampled_from(["eth0", "eth9"])))),
        )
        for index in range(draw(st.integers(1, 3)))
    ]
    services = [
        a_service(
            f"s{index}",
            draw(st.sampled_from(["", "192.0.2.1", "192.0.2.2", "198.51.100.1"])),
            policy=draw(st.sampled_from(list(TrafficPolicy))),
            ready_on=" ".join(draw(st.sets(st.sampled_from(everyone)))),
        )
        for index in range(draw(st.integers(1, 4)))
    ]
    return a_world(
        "",
        *services,
        node=cluster,
        members=None if members is None else " ".join(sorted(members)),
        config=a_config(*advertisements),
    )


@FEW_WORLDS
@given(worlds())
def test_every_node_sees_the_same_ranking_and_at_most_one_announces(world: World) -> None:
    for service in world.services.values():
        decisions = [decide(service, replace(world, me=NodeName(name))) for name in "abcdef"]
        assert len({one.ranking for one in decisions}) == 1
        assert sum(one.announce is not None for one in decisions) <= 1
        assert all(one.detail for one in decisions)


@FEW_WORLDS
@given(worlds())
def test_services_at_one_address_are_announced_by_one_node(world: World) -> None:
    owners: dict[object, set[NodeName]] = {}
    for name in map(NodeName, "abcdef"):
        for service in world.services.values():
            decision = decide(service, replace(world, me=name))
            if decision.announce is not None:
                owners.setdefault(decision.announce.addresses[0], set()).add(name)
    assert all(len(found) == 1 for found in owners.values())


@FEW_WORLDS
@given(worlds(), st.sampled_from("abcdef"))
def test_node_loss_moves_only_its_ips(world: World, gone: str) -> None:
    cluster = world.cluster
    members = cluster.members if cluster.members is not None else frozenset(cluster.nodes)
    full = replace(world, cluster=replace(cluster, members=members))
    less = replace(world, cluster=replace(cluster, members=members - {NodeName(gone)}))
    for service in world.services.values():
        before, after = decide(service, full), decide(service, less)
        if before.winner not in {gone, None} and len(world.sharers[service.addresses[0]]) == 1:
            assert after.winner == before.winner


FOUR, SIX = IPv4Address("192.0.2.0"), IPv6Address("2001:db8::")
addresses_of_both = st.one_of(st.integers(0, 5).map(lambda n: FOUR + n), st.integers(0, 5).map(lambda n: SIX + n))
owned = st.sets(st.one_of(st.integers(0, 12).map(lambda n: FOUR + n), st.integers(0, 12).map(lambda n: SIX + n)))
LINK_LOCAL = IPv6Address("fe80::1").packed
interface_sets = st.frozensets(st.sampled_from([ETH0, ETH1]))
ASKERS = frozenset({MAC, OTHER_MAC, bytes.fromhex("020000000002")})
macs = st.sampled_from(sorted(ASKERS))


def heard_about(address: IPAddress) -> st.SearchStrategy[Message]:
    """Any frame that may be received about an IP."""
    packed = st.just(address.packed)
    if isinstance(address, IPv4Address):
        destinations = st.sampled_from([arp.BROADCAST, MAC, OTHER_MAC])
        senders = st.sampled_from([bytes(4), FOUR.packed, IPv4Address("198.51.100.1").packed])
        return st.one_of(st.builds(ArpRequest, destinations, macs, senders, packed), st.builds(ArpReply, macs, packed))
    sources = st.sampled_from([ndp.UNSPECIFIED, IPv6Address("fe80::aa").packed])
    groups = st.sampled_from([bytes.fromhex("3333ff000001"), MAC, OTHER_MAC])
    return st.one_of(
        st.builds(ndp.Solicitation, groups, macs, sources, packed),
        st.builds(ndp.Advertisement, macs, macs, sources, packed),
    )


Event = tuple[Callable[..., Sequence[Effect]], Any]
"""A method of the Responder, and what it is given."""

interface_lists = st.lists(
    st.builds(
        Link,
        index=st.just(2),
        name=st.sampled_from([ETH0, ETH1]),
        mac=st.sampled_from([MAC, bytes.fromhex("020000000002")]),
        carrier=st.booleans(),
        link_locals=st.sampled_from([(), (LINK_LOCAL,), (IPv6Address("fe80::2").packed,)]),
    ),
    unique_by=lambda link: link.name,
)
events: st.SearchStrategy[Event] = st.one_of(
    st.tuples(st.just(Responder.own), st.dictionaries(addresses_of_both, interface_sets, max_size=4)),
    st.tuples(st.just(Responder.set_interfaces), interface_lists),
    st.tuples(st.just(Responder.stop_announcing), st.frozensets(addresses_of_both, max_size=3)),
    st.tuples(st.just(Responder.announce), st.frozensets(addresses_of_both, max_size=3)),
    st.tuples(st.just(Responder.receive), st.tuples(st.sampled_from([ETH0, ETH1]), addresses_of_both.flatmap(heard_about))),
)


A_SOLICITATION = ndp.Solicitation(bytes.fromhex("3333ff000001"), OTHER_MAC, IPv6Address("fe80::aa").packed, SIX.packed)
AN_ANSWER: list[tuple[Event, float]] = [
    ((Responder.own, {SIX: frozenset({ETH0})}), 0.0),
    ((Responder.set_interfaces, [Link(2, ETH0, MAC, link_locals=(LINK_LOCAL,))]), 0.0),
    ((Responder.receive, (ETH0, A_SOLICITATION)), 0.0),
]
"""A unicast reply to the requester, which random generation seldom produces."""


@example(AN_ANSWER)
@given(st.lists(st.tuples(events, st.floats(0, 3)), max_size=20))
def test_frames_are_sent_only_for_ips_owned_on_the_interface(script: list[tuple[Event, float]]) -> None:
    responder, now = Responder(), 0.0
    faces: Mapping[InterfaceName, Link] = {}
    belongs: dict[IPAddress, frozenset[InterfaceName]] = {}

    def check(effects: Sequence[Effect]) -> None:
        for one in effects:
            assert one.interface in belongs.get(one.address, frozenset()), "a word about what is not owned there"
            assert one.interface in faces
            if isinstance(one, Claimed):
                assert one.mac not in {face.mac for face in faces.values()}
            elif isinstance(one.address, IPv4Address):
                assert one.frame[28:32] == one.address.packed
            else:
                said, mac = ndp.read(one.frame), faces[one.interface].mac
                assert isinstance(said, ndp.Advertisement)
                source = faces[one.interface].link_local or b"none"
                assert said == ndp.Advertisement(mac, mac, source, one.address.packed, said.destination_mac)
                assert said.destination_mac in (
                    ASKERS if one.kind is FrameKind.SOLICITED_ADVERTISEMENT else {ndp.ALL_NODES_MAC}
                )

    for (method, given_to_it), wait in script:
        while (at := responder.wake_at()) is not None and at <= now + wait:
            check(responder.tick(at))
        now += wait
        if method is Responder.own:
            belongs |= given_to_it
        elif method is Responder.set_interfaces:
            faces = {link.name: link for link in given_to_it}
        arguments = given_to_it if method is Responder.receive else (given_to_it, now)
        check(method(responder, *arguments))
        responder.check_invariants()


@given(owned.filter(bool))
def test_every_address_that_is_taken_is_announced_in_every_round(taken: set[IPAddress]) -> None:
    responder = Responder()
    responder.set_interfaces([Link(2, ETH0, MAC, link_locals=(LINK_LOCAL,))], 0.0)
    effects = responder.own(dict.fromkeys(taken, frozenset({ETH0})), 0.0)
    while (at := responder.wake_at()) is not None:
        effects += responder.tick(at)
    frames = [one for one in effects if isinstance(one, SendFrame)]
    for form, family in (
        (FrameKind.GRATUITOUS_REQUEST, 4),
        (FrameKind.GRATUITOUS_REPLY, 4),
        (FrameKind.UNSOLICITED_ADVERTISEMENT, 6),
    ):
        for round_ in range(ANNOUNCE_ROUNDS):
            said = {one.address for one in frames if (one.kind, one.round) == (form, round_)}
            assert said == {address for address in taken if address.version == family}


@given(st.binary(max_size=120))
def test_any_frame_is_read_or_dropped_and_never_raises(frame: bytes) -> None:
    assert isinstance(arp.read(frame), ArpRequest | ArpReply | arp.Drop)
    assert isinstance(ndp.read(frame), ndp.Solicitation | ndp.Advertisement | ndp.Drop)


@given(st.binary(min_size=42, max_size=60), st.sampled_from(list(range(42))), st.integers(0, 255))
def test_mutated_request_gets_no_reply_to_a_multicast_mac(tail: bytes, position: int, value: int) -> None:
    a_request = bytearray(
        b"\xff" * 6 + OTHER_MAC + bytes.fromhex("08060001080006040001") + OTHER_MAC + bytes(4) + bytes(6) + b"\xc0\x00\x02\x0a"
    )
    a_request[position] = value
    read = arp.read(bytes(a_request) + tail)
    if isinstance(read, ArpRequest):
        assert not read.sender_mac[0] & 1
        assert any(read.sender_mac)


@given(st.sets(st.integers(0, 2**32 - 1), max_size=40), st.integers(0, 2**32 - 1), st.integers(0, 2**32 - 1))
def test_filter_accepts_exactly_the_frames_about_owned_ips(found: set[int], other: int, sender: int) -> None:
    program = bpf.arp_filter(number.to_bytes(4, "big") for number in found)
    header = b"\xff" * 6 + OTHER_MAC + bytes.fromhex("08060001080006040001") + OTHER_MAC
    for number in (*found, other, *(n + 1 for n in found if n + 1 < 2**32)):
        frame = header + sender.to_bytes(4, "big") + bytes(6) + number.to_bytes(4, "big")
        assert bool(run_filter(program, frame)) == (number in found or sender in found)


@given(st.sets(st.integers(0, 2**32 - 1), min_size=1, max_size=300), st.integers(0, 20))
def test_bitmap_is_complete_and_filter_size_is_bounded(found: set[int], grain: int) -> None:
    bitmap = bpf.Bitmap.of(found, grain)
    assert {number >> grain for number in found} == {
        place << 5 | bit for place, word in bitmap.words for bit in range(32) if word >> bit & 1
    }
    assert len(bpf.arp_filter(number.to_bytes(4, "big") for number in found)) <= 2 * bpf.Bitmap.of(found, 0).cost + 50


@given(st.sets(st.integers(0, 2**128 - 1), max_size=20), st.integers(0, 2**128 - 1))
def test_the_ipv6_filter_lets_in_exactly_the_owned_addresses(found: set[int], other: int) -> None:
    program = bpf.ndp_filter(number.to_bytes(16, "big") for number in found)
    header = bytes(12) + bytes.fromhex("86dd6000000000183aff") + bytes(32) + bytes([135]) + bytes(7)
    for number in (*found, other, *(n + 1 for n in found if n + 1 < 2**128)):
        assert bool(run_filter(program, header + number.to_bytes(16, "big"))) == (number in found)
