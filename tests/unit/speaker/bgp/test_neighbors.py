"""From BGPPeers and node facts to sessions: MetalLB's behaviour for peers, as tables."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import replace
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_interface
from pathlib import Path
from random import Random
from typing import Any, Literal

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from config.model import BfdProfile, Config, InterfaceName, NodeName, Peer, PeerName
from config.problem import Problem, Severity
from speaker.bgp.exabgp.config_file import render
from speaker.bgp.model import Family, Neighbor
from speaker.bgp.peers import node_facts_status
from speaker.bgp.peers.model import Bfd, NodeFacts, Peering, PeeringSet
from speaker.bgp.peers.neighbors import resolve_peerings
from tests.support.builders_speaker import labelled

FOUR, SIX = ip_address("192.0.2.1"), ip_address("2001:db8:1::1")
FAR, FAR_SIX = ip_address("198.51.100.7"), ip_address("2001:db8:77::7")
HERE, HERE_SIX, LINK_LOCAL = ip_address("192.0.2.10"), ip_address("2001:db8:1::10"), ip_address("fe80::10")
ETH0, ETH1, LO, RED, ETH2 = (InterfaceName(name) for name in ("eth0", "eth1", "lo", "red", "eth2"))
SITE = NodeFacts(
    node=NodeName("a"),
    namespace="metallb-system",
    labels={"rack": "1"},
    links={
        LO: tuple(map(ip_interface, ("127.0.0.1/8", "192.0.2.200/32", "::1/128", "2001:db8:200::1/128"))),
        ETH0: tuple(map(ip_interface, ("192.0.2.10/24", "fe80::10/64", "2001:db8:1::10/64"))),
        ETH1: (ip_interface("fe80::11/64"),),
        ETH2: (ip_interface("198.18.2.1/24"), ip_interface("fe80::12/64")),
        RED: (),
    },
    node_addresses=(ip_address("203.0.113.5"), ip_address("2001:db8:5::5")),
    secrets={"good": b"s3cret", "newline": b"s3cret\n", "binary": b"\xff\xfe", "empty": b"", "long": b"s3cret" * 14},
    routers={ETH1: IPv6Address("fe80::1")},
    asns={PeerName("seen"): 4200000001, PeerName("same"): 65000},
)


def a_peer(name: str = "r", address: object = FOUR, peer_asn: int | None = 65001, **more: Any) -> Peer:
    return Peer(PeerName(name), 65000, peer_asn, address=address, **more)  # type: ignore[arg-type]  # Rows name any address.


def unnumbered(name: str = "r", interface: InterfaceName = ETH1, **more: Any) -> Peer:
    return a_peer(name, None, interface=interface, **more)


def dynamic(name: str, kind: Literal["internal", "external"]) -> Peer:
    return a_peer(name, peer_asn=None, dynamic_asn=kind)


def decided(*peers: Peer, site: NodeFacts = SITE, **more: Any) -> PeeringSet:
    return resolve_peerings(Config(peers=peers, **more), site)


def the_peering(peer: Peer, site: NodeFacts = SITE, **more: Any) -> Peering:
    (found,) = decided(peer, site=site, **more).peerings
    return found


def only_problem(found: PeeringSet) -> Problem:
    (problem,) = found.problems
    return problem


NEIGHBORS: dict[str, tuple[Peer, dict[str, object]]] = {
    "6.1 no timers: 90 s": (a_peer(), {"hold_time_s": 90, "peer": FOUR, "local": None, "port": 179}),
    "2.4 hold time in whole seconds": (a_peer(hold_time_s=10.7, keepalive_time_s=10.7 / 3), {"hold_time_s": 10}),
    "2.4 0 and 0 turn the timers off": (a_peer(hold_time_s=0.0, keepalive_time_s=0.0), {"hold_time_s": 0}),
    "1.4 peerPort": (a_peer(port=1179), {"port": 1179}),
    "1.4 sourceAddress on the link": (a_peer(source_address=HERE), {"local": HERE, "router_id": HERE}),
    "1.4 sourceAddress on lo": (a_peer(source_address=ip_address("192.0.2.200")), {"local": ip_address("192.0.2.200")}),
    "1.4 localASN replaces myASN": (a_peer(local_asn=64999), {"local_as": 64999, "peer_as": 65001}),
    "1.4 internal": (a_peer(peer_asn=65000), {"peer_as": 65000, "outgoing_ttl": None}),
    "2.4 dynamicASN internal": (dynamic("r", "internal"), {"peer_as": 65000, "outgoing_ttl": None}),
    "2.4 dynamicASN external, not seen yet": (dynamic("new", "external"), {"peer_as": None, "outgoing_ttl": 1}),
    "2.4 dynamicASN external, seen with our AS: no session, until it has another": (
        dynamic("same", "external"),
        {"peer_as": 2**32 - 1},
    ),
    "2.4 dynamicASN external, seen: the session stays": (dynamic("seen", "external"), {"peer_as": None}),
    "6.2 routerID given": (a_peer(router_id=ip_address("10.0.0.1")), {"router_id": ip_address("10.0.0.1")}),
    "6.2 router ID is the local IPv4 address": (a_peer(), {"router_id": HERE}),
    "6.2 router ID of an IPv6 session is an IPv4 address of the link": (a_peer(address=SIX), {"router_id": HERE}),
    "6.2 router ID towards a far router is the Node's": (a_peer(address=FAR), {"router_id": ip_address("203.0.113.5")}),
    "6.2 unnumbered link without IPv4: the Node's": (unnumbered(), {"router_id": ip_address("203.0.113.5")}),
    "1.4 external, one hop: TTL 1": (a_peer(), {"outgoing_ttl": 1, "incoming_ttl": None}),
    "1.4 ebgpMultiHop: the kernel's TTL": (a_peer(address=FAR, ebgp_multi_hop=True), {"outgoing_ttl": None}),
    "6.2 a far router without ebgpMultiHop is tried": (a_peer(address=FAR), {"outgoing_ttl": None}),
    "GTSM": (a_peer(gtsm=True), {"outgoing_ttl": 255, "incoming_ttl": 255}),
    "GTSM inside an AS": (a_peer(peer_asn=65000, gtsm=True), {"outgoing_ttl": 255, "incoming_ttl": 255}),
    "1.4 password": (a_peer(password="plain"), {"password": "plain"}),
    "1.4 passwordSecret": (a_peer(password_secret="good"), {"password": "s3cret"}),
    "1.4 password without its newline": (a_peer(password_secret="newline"), {"password": "s3cret"}),
    "1.4 vrf": (a_peer(vrf="red"), {"interface": "red"}),
    "1.4 enableGracefulRestart": (a_peer(graceful_restart=True), {"graceful_restart_s": 120}),
    "6.3 the family of the address": (a_peer(), {"families": (Family.IPV4,), "graceful_restart_s": None}),
    "6.3 the family of the address, IPv6": (a_peer(address=SIX), {"families": (Family.IPV6,), "extended_next_hop": False}),
    "6.3 dualStackAddressFamily": (a_peer(dual_stack=True), {"families": tuple(Family), "extended_next_hop": False}),
    "6.3 dualStackAddressFamily over IPv6": (a_peer(address=SIX, dual_stack=True), {"extended_next_hop": True}),
    "6.3 unnumbered carries both families": (
        unnumbered(),
        {
            "families": tuple(Family),
            "extended_next_hop": True,
            "peer": ip_address("fe80::1"),
            "local": ip_address("fe80::11"),
            "interface": "eth1",
            "outgoing_ttl": 1,
        },
    ),
}


@pytest.mark.parametrize(("peer", "facts"), NEIGHBORS.values(), ids=NEIGHBORS.keys())
def test_peer_settings_map_to_the_neighbor(peer: Peer, facts: dict[str, object]) -> None:
    neighbor = the_peering(peer).neighbor
    assert {name: getattr(neighbor, name) for name in facts} == facts
    assert neighbor.name == peer.name


NO_V4_LINK = replace(SITE, links={ETH0: (ip_interface("2001:db8:1::10/64"),)})
NO_V6 = replace(SITE, links={ETH0: (ip_interface("192.0.2.10/24"), ip_interface("fe80::10/64"))}, node_addresses=(HERE,))
SIX_ONLY = replace(SITE, node_addresses=(ip_address("2001:db8:5::5"),))
NEXT_HOPS: dict[str, tuple[Peer, NodeFacts, dict[Family, object]]] = {
    "own family: this end": (a_peer(), SITE, {Family.IPV4: None}),
    "IPv6 over IPv4: the link's": (a_peer(dual_stack=True), SITE, {Family.IPV4: None, Family.IPV6: HERE_SIX}),
    "IPv4 over IPv6: the link's": (a_peer(address=SIX, dual_stack=True), SITE, {Family.IPV4: HERE, Family.IPV6: None}),
    "IPv6 over IPv4: beside the source address": (
        a_peer(source_address=ip_address("192.0.2.200"), dual_stack=True),
        SITE,
        {Family.IPV4: None, Family.IPV6: ip_address("2001:db8:200::1")},
    ),
    "IPv6 over IPv4, far away: the Node's": (
        a_peer(address=FAR, ebgp_multi_hop=True, dual_stack=True),
        SITE,
        {Family.IPV4: None, Family.IPV6: ip_address("2001:db8:5::5")},
    ),
    "IPv4 over IPv6, far away: the Node's": (
        a_peer(address=FAR_SIX, ebgp_multi_hop=True, dual_stack=True),
        SITE,
        {Family.IPV4: ip_address("203.0.113.5"), Family.IPV6: None},
    ),
    "IPv4 over IPv6 without IPv4 on the link: RFC 8950": (
        a_peer(address=SIX, dual_stack=True),
        NO_V4_LINK,
        {Family.IPV4: HERE_SIX, Family.IPV6: None},
    ),
    "IPv4 over IPv6 without IPv4, with a source address: RFC 8950": (
        a_peer(address=SIX, dual_stack=True, source_address=HERE_SIX),
        NO_V4_LINK,
        {Family.IPV4: HERE_SIX, Family.IPV6: None},
    ),
    "IPv4 over IPv6, far away, without IPv4: RFC 8950": (
        a_peer(address=FAR_SIX, ebgp_multi_hop=True, dual_stack=True),
        SIX_ONLY,
        {Family.IPV4: ip_address("2001:db8:5::5"), Family.IPV6: None},
    ),
    "unnumbered: IPv4 by link-local (RFC 8950)": (unnumbered(), SITE, {Family.IPV4: ip_address("fe80::11"), Family.IPV6: None}),
    "IPv6 over IPv4 without any: none": (a_peer(dual_stack=True), NO_V6, {Family.IPV4: None}),
}


@pytest.mark.parametrize(("peer", "site", "hops"), NEXT_HOPS.values(), ids=NEXT_HOPS.keys())
def test_next_hops_are_ones_that_the_router_can_reach(peer: Peer, site: NodeFacts, hops: dict[Family, object]) -> None:
    peering = the_peering(peer, site)
    assert dict(peering.next_hops) == hops


@pytest.mark.parametrize("address", [SIX, FAR_SIX])
def test_router_id_falls_back_to_a_hash_of_the_node_name(address: IPv6Address) -> None:
    bare = replace(SITE, links={ETH0: (ip_interface("2001:db8:1::10/64"),)}, node_addresses=())
    assert the_peering(a_peer(address=address), bare).neighbor.router_id == IPv4Address("67.190.183.232")


WARNED: dict[str, tuple[Peer, str, str]] = {
    "keepaliveTime": (a_peer(hold_time_s=90.0, keepalive_time_s=10.0), "spec.keepaliveTime", "keepalives are sent every 30s"),
    "sourceAddress": (a_peer(source_address=ip_address("192.0.2.99")), "spec.sourceAddress", "that the kernel chooses"),
    "AS of an external router": (dynamic("same", "external"), "spec.dynamicASN", "uses the local ASN 65000"),
    "ebgpMultiHop": (a_peer(address=FAR), "spec.ebgpMultiHop", "the session is tried as multihop"),
    "GTSM": (a_peer(address=FAR, gtsm=True), 'metadata.annotations["lb.metallb-py.io/gtsm"]', "drops multihop packets"),
    "echoMode": (a_peer(bfd_profile="echo"), "spec.bfdProfile", "only control packets"),
    "BFD interval": (a_peer(bfd_profile="hasty"), "spec.bfdProfile", "using 50 ms"),
}
PROFILES = {
    "plain": BfdProfile("plain"),
    "full": BfdProfile("full", 100, 200, 5, passive_mode=True, minimum_ttl=250),
    "echo": BfdProfile("echo", echo_mode=True),
    "hasty": BfdProfile("hasty", 10, 60),
}


@pytest.mark.parametrize(("peer", "path", "text"), WARNED.values(), ids=WARNED.keys())
def test_adjusted_setting_warns_and_keeps_the_session(peer: Peer, path: str, text: str) -> None:
    found = decided(peer, bfd_profiles=PROFILES)
    problem = only_problem(found)
    assert (problem.severity, problem.path, problem.object.name) == (Severity.WARNING, path, peer.name)
    assert text in problem.message
    assert problem.remedy
    assert len(found.peerings) == 1


def test_without_a_next_hop_the_warning_names_the_family() -> None:
    assert "no IPv6 routes are advertised" in only_problem(decided(a_peer(dual_stack=True), site=NO_V6)).message


REFUSED: dict[str, tuple[Peer, str, str]] = {
    "no Secret": (a_peer(password_secret="none"), "spec.passwordSecret", "there is no Secret none"),
    "empty Secret": (a_peer(password_secret="empty"), "spec.passwordSecret", "Secret empty has no password"),
    "binary Secret": (a_peer(password_secret="binary"), "spec.passwordSecret", "is not valid UTF-8"),
    "long password": (a_peer(password_secret="long"), "spec.password", "has 84 bytes"),
    "hold time": (a_peer(hold_time_s=2.9, keepalive_time_s=1.0), "spec.holdTime", "must be 0 or between 3s"),
    "family of sourceAddress": (a_peer(source_address=HERE_SIX), "spec.sourceAddress", "not in the same IP family"),
    "routerID": (a_peer(router_id=SIX), "spec.routerID", "not a valid router ID"),
    "no VRF": (a_peer(vrf="blue"), "spec.vrf", "no VRF device blue"),
    "no interface": (unnumbered(interface=InterfaceName("eth9")), "spec.interface", "no interface eth9"),
    "no link-local address": (unnumbered(interface=RED), "spec.interface", "no IPv6 link-local address"),
    "no router yet": (unnumbered(interface=ETH2), "spec.interface", "no Router Advertisement received on eth2"),
    "link-local without interface": (a_peer(address=ip_address("fe80::1")), "spec.peerAddress", "is link-local"),
}


@pytest.mark.parametrize(("peer", "path", "text"), REFUSED.values(), ids=REFUSED.keys())
def test_invalid_peer_does_not_affect_others(peer: Peer, path: str, text: str) -> None:
    other = a_peer("zz-other", SIX)
    found = decided(other, peer)
    problem = only_problem(found)
    assert (problem.severity, problem.path, problem.object.name) == (Severity.ERROR, path, peer.name)
    assert text in problem.message
    assert problem.remedy
    assert [one.peer for one in found.peerings] == ["zz-other"]


@pytest.mark.parametrize(("peer", "path"), [(unnumbered(), "spec.interface"), (a_peer(vrf="red"), "spec.vrf")])
def test_device_binding_is_rejected_on_old_kernels(peer: Peer, path: str) -> None:
    found = decided(peer, a_peer("zz-other", SIX), site=replace(SITE, can_bind_to_device=False))
    problem = only_problem(found)
    assert (problem.severity, problem.path, problem.object.name) == (Severity.ERROR, path, peer.name)
    assert "Linux 5.7" in problem.remedy
    assert [one.peer for one in found.peerings] == ["zz-other"]


def test_internal_error_affects_only_its_peer() -> None:
    found = decided(a_peer("odd", hold_time_s=float("nan")), a_peer("zz-other", SIX))
    problem = only_problem(found)
    assert (problem.severity, problem.object.name) == (Severity.ERROR, "odd")
    assert "ValueError: cannot convert float NaN to integer" in problem.message
    assert [one.peer for one in found.peerings] == ["zz-other"]


def test_first_duplicate_peer_by_name_wins() -> None:
    found = decided(a_peer("b", password_secret="newline"), a_peer("a"))
    assert [one.peer for one in found.peerings] == ["a"]
    assert only_problem(found).path == "spec.peerAddress"


BEHIND_TWO = replace(
    SITE,
    links={name: (ip_interface("fe80::5/64"),) for name in (ETH1, ETH2)},
    routers=dict.fromkeys((ETH1, ETH2), IPv6Address("fe80::1")),
)


@pytest.mark.parametrize(
    ("one", "other", "site"),
    [
        (a_peer("a"), a_peer("b", port=1179), SITE),
        (a_peer("a"), a_peer("b", vrf="red"), SITE),
        (unnumbered("a", ETH1), unnumbered("b", ETH2), BEHIND_TWO),
    ],
    ids=["two ports", "two VRFs", "two interfaces with equal link-local addresses"],
)
def test_sessions_differing_in_port_or_device_get_distinct_router_ids(one: Peer, other: Peer, site: NodeFacts) -> None:
    found = decided(one, other, site=site)
    assert not found.problems
    assert len({peering.neighbor.key for peering in found.peerings}) == 2
    assert found.peerings[0] == the_peering(one, site=site)
    fixed = decided(*(replace(peer, router_id=ip_address("10.0.0.1")) for peer in (one, other)), site=site)
    assert only_problem(fixed).code == "duplicate"


@pytest.mark.parametrize("links_up_at_start", [(ETH1, ETH2), (ETH2,)])
def test_session_survives_a_flap_of_the_other_uplink(links_up_at_start: tuple[InterfaceName, ...]) -> None:
    config = Config(peers=(unnumbered("a", ETH1), unnumbered("b", ETH2)))
    latest = PeeringSet()
    versions_of_b = set()
    for links_up in (links_up_at_start, (ETH1, ETH2), (ETH2,), (ETH1, ETH2)):
        site = replace(BEHIND_TWO, links={name: BEHIND_TWO.links[name] for name in links_up})
        latest = resolve_peerings(config, site, latest.valid, latest.peerings)
        assert len(latest.peerings) == len(links_up)
        versions_of_b.add(latest.peerings[-1].neighbor)
    assert len(versions_of_b) == 1


@pytest.mark.parametrize(("in_red", "vrf"), [(ETH1, "red"), (ETH0, "")])
def test_next_hop_comes_from_the_vrf_of_the_peer(in_red: InterfaceName, vrf: str) -> None:
    same_subnet_as_eth0 = ip_interface("192.0.2.10/24"), ip_interface("2001:db8:2::10/64")
    site = replace(SITE, links={**SITE.links, ETH1: same_subnet_as_eth0}, vrfs={in_red: RED})
    peering = the_peering(a_peer(vrf=vrf, dual_stack=True), site)
    assert peering.next_hops[Family.IPV6] == ip_address("2001:db8:2::10")


def test_unnumbered_peers_enable_router_discovery() -> None:
    elsewhere = unnumbered("c", ETH0, node_selectors=(labelled(rack="2"),))
    found = decided(unnumbered("a", ETH1), unnumbered("b", ETH2), elsewhere, unnumbered("d", RED), a_peer("e"))
    assert found.unnumbered == {ETH1: ip_address("fe80::11"), ETH2: ip_address("fe80::12")}


@pytest.mark.parity("Speaker > peer node selectors")
@pytest.mark.parametrize(
    ("selectors", "here"),
    [
        ((), True),
        ((labelled(rack="1"),), True),
        ((labelled(rack="2"),), False),
        ((labelled(rack="2"), labelled(rack="1")), True),
    ],
    ids=["none: all nodes", "matching", "not matching", "one of several"],
)
def test_node_selectors_start_and_stop_a_session(selectors: tuple[Any, ...], here: bool) -> None:  # noqa: FBT001  (a row)
    found = decided(a_peer(node_selectors=selectors))
    assert (len(found.peerings), found.elsewhere) == ((1, frozenset()) if here else (0, frozenset({"r"})))
    assert not found.problems


BFD: dict[str, tuple[Peer, Bfd | None]] = {
    "none": (a_peer(), None),
    "6.8 defaults": (a_peer(bfd_profile="plain"), Bfd(FOUR, None, "", False, 254, 300, 300, 3, False)),
    "6.8 every field": (
        a_peer(bfd_profile="full", source_address=HERE),
        Bfd(FOUR, HERE, "", False, 250, 200, 100, 5, True),
    ),
    "several hops by ebgpMultiHop": (
        a_peer(bfd_profile="plain", ebgp_multi_hop=True),
        Bfd(FOUR, None, "", True, 254, 300, 300, 3, False),
    ),
    "several hops inside the AS": (
        a_peer(bfd_profile="plain", address=FAR, peer_asn=65000),
        Bfd(FAR, None, "", True, 254, 300, 300, 3, False),
    ),
    "unnumbered": (
        unnumbered(bfd_profile="plain"),
        Bfd(IPv6Address("fe80::1"), IPv6Address("fe80::11"), "eth1", False, 254, 300, 300, 3, False),
    ),
    "too hasty": (a_peer(bfd_profile="hasty"), Bfd(FOUR, None, "", False, 254, 60, 50, 3, False)),
    "2.4 a profile that is gone": (a_peer(bfd_profile="gone"), None),
}


@pytest.mark.parametrize(("peer", "bfd"), BFD.values(), ids=BFD.keys())
def test_a_bfd_profile_is_a_bfd_session(peer: Peer, bfd: Bfd | None) -> None:
    assert the_peering(peer, bfd_profiles=PROFILES).bfd == bfd


def test_connect_time_is_passed_on() -> None:
    assert the_peering(a_peer(connect_time_s=7.0)).neighbor.connect_time_s == 7.0
    assert the_peering(a_peer()).neighbor.connect_time_s == 3.0


ALL = [
    *(replace(peer, name=PeerName(f"n{i}-{peer.name}")) for i, (peer, _) in enumerate(NEIGHBORS.values())),
    *(replace(peer, name=PeerName(f"r{i}-{peer.name}")) for i, (peer, *_) in enumerate(REFUSED.values())),
    *(replace(peer, name=PeerName(f"w{i}-{peer.name}")) for i, (peer, *_) in enumerate(WARNED.values())),
]


@given(st.lists(st.sampled_from(ALL), unique_by=lambda one: one.name), st.randoms(use_true_random=False))
def test_the_order_of_peers_and_links_does_not_matter(peers: list[Peer], random: Random) -> None:
    expected = decided(*peers, bfd_profiles=PROFILES)
    shuffled = random.sample(peers, len(peers))
    names = random.sample(list(SITE.links), len(SITE.links))
    other = replace(SITE, links={name: SITE.links[name] for name in names})
    found = decided(*shuffled, site=other, bfd_profiles=PROFILES)
    assert found == expected
    accounted = {one.peer for one in found.peerings} | {one.object.name for one in found.problems}
    assert accounted == {peer.name for peer in peers}, "every peer has a session or an error"
    errors = {one.object.name for one in found.problems if one.severity is Severity.ERROR}
    assert errors.isdisjoint({one.peer for one in found.peerings})


@pytest.mark.parity("Speaker > session passwords")
@pytest.mark.parametrize(
    ("peer", "password"),
    [(a_peer(password="plain"), "plain"), (a_peer(password_secret="good"), "s3cret"), (a_peer(), "")],
    ids=["plain", "from a Secret", "none"],
)
def test_password_comes_from_the_spec_or_a_secret(peer: Peer, password: str) -> None:
    assert the_peering(peer).neighbor.password == password


@pytest.mark.parametrize(
    ("stored", "keys"),
    [
        (b"word\n", ["word"]),
        (b"word\r\n", ["word"]),
        (b" \tword \n\n", ["word"]),
        (b"two words\n", ["two words"]),
        (b"x" * 80 + b"\n", ["x" * 80]),
        (b"\n", []),  # Not a session without a password.
    ],
)
def test_whitespace_around_a_secrets_password_is_dropped(stored: bytes, keys: list[str]) -> None:
    site = replace(SITE, secrets={"router": stored})
    found = resolve_peerings(Config(peers=(a_peer(password_secret="router"),)), site)
    assert [peering.neighbor.password for peering in found.peerings] == keys
    assert bool(found.problems) == (not keys)
    assert node_facts_status.write(site).secrets == {"router": bool(keys)}, "lbctl predicts the same"


def test_messages_contain_no_password() -> None:
    peers = [peer for peer in ALL if peer.password or peer.password_secret]
    found = decided(*peers, bfd_profiles=PROFILES)
    assert len(peers) > 5
    told = repr(found) + repr(SITE) + repr(peers) + "".join(map(str, found.problems))
    assert not [word for word in ("s3cret", "plain'", "=plain") if word in told]


def test_exabgp_accepts_every_session(tmp_path: Path) -> None:
    """Each kind of valid peer in one file; the addresses differ so that they can coexist."""
    neighbors: list[Neighbor] = []
    for number, (peer, _) in enumerate(NEIGHBORS.values()):
        found = the_peering(replace(peer, router_id=IPv4Address(f"10.9.0.{number + 1}")))
        neighbors.append(msgspec.structs.replace(found.neighbor, name=f"p{number}"))
    file = tmp_path / "exabgp.conf"
    file.write_text(render(neighbors, run=f"{Path(sys.executable).resolve()} -SE /dev/null", generation=1))
    done = subprocess.run(
        [sys.executable, "-m", "exabgp", "validate", "-n", "-r", str(file)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("deprecated", "preferred", "next_hop"),
    [
        ("2001:db8:9::9/64", ["2001:db8:1::10/64"], HERE_SIX),
        ("2001:db8:1::10/64", [], HERE_SIX),
        ("2001:db8:1::9/128", [], None),
    ],
)
def test_next_hop_avoids_deprecated_and_floating_addresses(deprecated, preferred, next_hop) -> None:
    addresses = tuple(map(ip_interface, (deprecated, *preferred, "192.0.2.10/24")))
    site = replace(SITE, links={ETH0: addresses}, deprecated=frozenset(addresses[:1]))
    assert the_peering(a_peer(dual_stack=True), site).next_hops.get(Family.IPV6) == next_hop


@pytest.mark.parametrize("router", [SIX, FAR])
def test_a_floating_address_is_no_router_id_even_if_the_node_reports_it(router) -> None:
    floating = ip_interface("192.0.2.9/32")
    links = {ETH0: (floating, ip_interface("2001:db8:1::10/64"))}
    site = replace(SITE, links=links, deprecated=frozenset({floating}), node_addresses=(floating.ip, HERE))
    assert the_peering(a_peer(address=router), site).neighbor.router_id == HERE


@pytest.mark.parametrize(
    ("edit", "secrets"),
    [
        ({}, {}),
        ({}, {"good": b""}),
        ({}, {"good": b"\n"}),
        ({}, {"good": b"x" * 81}),
        ({"vrf": "misspelt"}, SITE.secrets),
        ({"source_address": HERE_SIX}, SITE.secrets),
        ({"address": None, "interface": ETH2}, SITE.secrets),
    ],
)
def test_mistake_keeps_the_last_valid_session(edit: dict[str, Any], secrets: dict[str, bytes]) -> None:
    working = latest = decided(a_peer(password_secret="good"))
    config = Config(peers=(a_peer(password_secret="good", **edit),))
    site = replace(SITE, secrets=secrets)
    for _ in range(2):
        latest = resolve_peerings(config, site, latest.valid)
        assert latest.peerings == working.peerings
        assert "last valid" in only_problem(latest).message
    assert "s3cret" not in repr(latest)
    deleted = resolve_peerings(Config(), site, latest.valid)
    assert not resolve_peerings(config, site, deleted.valid).peerings


def test_new_password_replaces_the_last_valid_one() -> None:
    peer = a_peer(password_secret="good")
    rotated = resolve_peerings(Config(peers=(peer,)), replace(SITE, secrets={"good": b"new"}), decided(peer).valid)
    assert rotated.peerings[0].neighbor.password == "new"


def test_ipv4_link_local_peer_gets_a_global_ipv6_next_hop() -> None:
    site = replace(SITE, links={ETH0: (ip_interface("169.254.0.2/30"), *SITE.links[ETH0])})
    peering = the_peering(a_peer(address=ip_address("169.254.0.1"), dual_stack=True), site)
    assert peering.next_hops == {Family.IPV4: None, Family.IPV6: HERE_SIX}
