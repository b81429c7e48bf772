"""Which routes a node withdraws when it is unhealthy, or the endpoints of a Local Service are terminating."""

from __future__ import annotations

import dataclasses
from ipaddress import ip_address
from pathlib import Path

import pytest
from msgspec.structs import replace

from config.model import BgpAdvertisement, InterfaceName, Peer, PeerName, Requirement, Selector
from speaker.bgp.advertising.draining import withdrawals
from speaker.bgp.advertising.replacements import replacements
from speaker.bgp.advertising.routes import decide
from speaker.decide.health import Check, Fault, NodeHealth, peer_id
from speaker.decide.reason import Reason
from speaker.decide.world import Cluster, Node, Service, TrafficPolicy
from tests.support.builders_speaker import labelled, nodes
from tests.unit.speaker.bgp import builders
from tests.unit.speaker.bgp.builders import ME, ONE, TWO, a_table, an_ad, peering_set, router, web
from tests.unit.speaker.bgp.stage import WEB, Stage

(B,) = nodes("b")
LEAVING = web(policy=TrafficPolicy.LOCAL, ready_on="a b", ending_on="a", labels={"app": "web"})


def a_cluster(*ads: BgpAdvertisement, peers: tuple[Peer, ...] = (ONE,)) -> Cluster:
    cluster = builders.a_cluster(*ads)
    return replace(cluster, config=replace(cluster.config, peers=peers))


def without_b(*ads: BgpAdvertisement) -> Cluster:
    cluster = a_cluster(*ads)
    return replace(cluster, nodes=cluster.nodes | {B: Node(B, excluded=True)})


def test_route_is_withdrawn_when_the_last_endpoint_terminates() -> None:
    decision = decide(LEAVING, a_cluster(an_ad()), ME)
    assert (decision.offers, decision.reason) == ((), Reason.NO_LOCAL_ENDPOINT)
    assert decision.detail == "all endpoints of default/web on a are terminating, and b has a ready endpoint"
    assert decide(LEAVING, a_cluster(an_ad()), B).offers


@pytest.mark.parametrize(
    ("service", "cluster"),
    [
        (replace(LEAVING, policy=TrafficPolicy.CLUSTER), a_cluster(an_ad())),
        (replace(LEAVING, terminating_nodes=nodes("a b")), a_cluster(an_ad())),
        (replace(LEAVING, ready_nodes=dict.fromkeys(nodes("a"), 1)), a_cluster(an_ad())),
        (LEAVING, without_b(an_ad())),
        (LEAVING, replace(a_cluster(an_ad()), members=nodes("a"))),
        (LEAVING, a_cluster(an_ad(node_selectors=(labelled(rack="1"),)))),
        (LEAVING, a_cluster(an_ad(node_selectors=(labelled(rack="1"),)), an_ad("db", service_selectors=(labelled(app="db"),)))),
    ],
    ids=["Cluster", "all end", "nobody else", "excluded", "no speaker", "not selected", "selected for another Service"],
)
def test_route_stays_without_a_replacement_node(service: Service, cluster: Cluster) -> None:
    assert decide(service, cluster, ME).offers


def test_a_node_is_not_its_own_replacement() -> None:
    assert replacements(web(), a_cluster(an_ad()), ME, lambda _: True) == {"one": B}
    assert replacements(web(), without_b(an_ad()), ME, lambda _: True) == {"one": None}


ON_A, ON_B = (labelled(rack="1"),), (Selector((Requirement("rack", "DoesNotExist", frozenset()),)),)
ONE_ON_A = router("one", 1, node_selectors=ON_A)


@pytest.mark.parametrize("reason", [Reason.NO_LOCAL_ENDPOINT, Reason.NODE_UNHEALTHY])
@pytest.mark.parametrize(
    ("ads", "peers", "down_on_b", "kept"),
    [
        ([an_ad()], (ONE, TWO), "", ""),
        ([an_ad()], (ONE_ON_A, TWO), "", "one"),
        ([an_ad(peers="one")], (ONE_ON_A, TWO), "", "one"),
        ([an_ad(peers="two"), an_ad("edge", peers="one", node_selectors=ON_A)], (ONE, TWO), "", "one"),
        ([an_ad()], (ONE, TWO), "one", "one"),
        ([an_ad()], (ONE, TWO), "one two", "one two"),
        ([an_ad(), an_ad("conflict", local_pref=5, node_selectors=ON_B)], (ONE, TWO), "", "one two"),
        ([an_ad()], (ONE_ON_A, router("one-from-b", 1, node_selectors=ON_B), TWO), "", ""),
    ],
    ids=["both", "not a peer", "only peer", "not listed", "session down", "all down", "conflict", "own BGPPeer"],
)
def test_a_router_keeps_the_route_unless_it_has_one_from_another_node(
    reason: Reason, ads: list[BgpAdvertisement], peers: tuple[Peer, ...], down_on_b: str, kept: str
) -> None:
    unhealthy = reason is Reason.NODE_UNHEALTHY
    health = {
        ME: NodeHealth((Fault(Check.KUBE_PROXY_FAILING),) if unhealthy else (), bgp=True),
        B: NodeHealth(bgp=True, peers_down=tuple(map(peer_id, down_on_b.split()))),
    }
    cluster = replace(a_cluster(*ads, peers=peers), health=health)
    table = a_table([web() if unhealthy else LEAVING], cluster, peering_set(ONE, TWO))
    assert table.peers_of(WEB) == tuple(kept.split())
    for verdict in table.verdicts(WEB):
        listed = any(one.peers is None or verdict.peer in one.peers for one in ads)
        assert verdict.reason is (
            Reason.BGP_ANNOUNCED if verdict.peer in kept else reason if listed else Reason.PEER_NOT_LISTED
        )


def unnumbered(name: str, selectors: tuple[Selector, ...] = (), asn: int = 65001) -> Peer:
    return Peer(PeerName(name), 65000, asn, interface=InterfaceName("eth1"), node_selectors=selectors)


HOSTNAME = "kubernetes.io/hostname"
ONLY_A, ONLY_B = ((labelled(**{HOSTNAME: name}),) for name in "ab")


@pytest.mark.parametrize(
    ("peers", "withdrawn"),
    [
        ((unnumbered("tor"),), True),
        ((unnumbered("tor", ONLY_A), unnumbered("from-b", ONLY_B)), True),
        ((unnumbered("tor", ONLY_A), unnumbered("from-b", ONLY_B, asn=65002)), False),
        ((unnumbered("tor", ON_A), unnumbered("other", ON_B)), False),
    ],
    ids=["one BGPPeer", "one for each node", "another ASN", "another rack"],
)
def test_the_name_of_an_interface_does_not_identify_an_unnumbered_router(peers: tuple[Peer, ...], *, withdrawn: bool) -> None:
    cluster = a_cluster(an_ad(), peers=peers)
    named = {name: replace(one, labels={**one.labels, HOSTNAME: name}) for name, one in cluster.nodes.items()}
    assert ("tor" in withdrawals(LEAVING, replace(cluster, nodes=named), ME)) == withdrawn


@pytest.mark.parametrize(
    ("peer", "difference", "is_same_router"),
    [
        (ONE, {"source_address": ip_address("192.0.2.99")}, True),
        (ONE, {"address": ip_address("192.0.2.9")}, False),
        (ONE, {"port": 1179}, False),
        (ONE, {"vrf": "red"}, False),
        (unnumbered("one"), {}, True),
        (unnumbered("one"), {"interface": "eth2"}, False),
        (unnumbered("one"), {"port": 1179}, False),
        (unnumbered("one"), {"vrf": "red"}, False),
    ],
)
def test_only_a_session_with_the_same_router_replaces_a_route(peer: Peer, difference: dict, *, is_same_router: bool) -> None:
    of_a = dataclasses.replace(peer, node_selectors=ONLY_A)
    of_b = dataclasses.replace(peer, name="from-b", node_selectors=ONLY_B, **difference)
    cluster = a_cluster(an_ad(), peers=(of_a, of_b))
    named = {name: replace(node, labels={HOSTNAME: name}) for name, node in cluster.nodes.items()}
    assert ("one" in withdrawals(LEAVING, replace(cluster, nodes=named), ME)) == is_same_router


@pytest.mark.parametrize(
    ("after", "noticed"),
    [(LEAVING, True), (replace(LEAVING, ready_nodes=dict.fromkeys(nodes("b"), 1), terminating_nodes=nodes("")), False)],
)
async def test_terminating_endpoint_triggers_graceful_shutdown(tmp_path: Path, after: Service, *, noticed: bool) -> None:
    stage = Stage(tmp_path)
    stage.cluster = a_cluster(an_ad())
    stage.look(ONE)
    stage.decide(WEB, replace(LEAVING, terminating_nodes=nodes("")))
    stage.announcer.flush(all_decided=True)
    (state,) = stage.supervisor.sessions.states.values()
    assert state.desired
    stage.decide(WEB, after)
    stage.announcer.flush(all_decided=True)
    assert (state.desired, bool(state.draining_until)) == ({}, noticed)
