from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest

from config.ip_conflicts import TAKEN_ADDRESSES
from config.networks import GATEWAYS, NETWORKS
from controller.decide.world import Nodes
from controller.node_networks import NodeStores, node_fingerprint, node_view, state_fingerprint, state_view
from metallb_py.kube import objects
from metallb_py.kube.configuration_state import STATES
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.resources import NODES

NET = ("eth0", ip_network("192.168.20.0/24"))


def a_node(name: str, address: str, **heartbeat: str) -> objects.Node:
    status = {"addresses": [{"type": "InternalIP", "address": address}], "conditions": [{"type": "Ready", **heartbeat}]}
    return NODES.from_mapping({"metadata": {"name": name, "uid": name}, "status": status})


def a_state(node: str, networks: str | None = '{"eth0":["192.168.20.0/24"]}') -> objects.RawObject:
    labels, annotations = {"metallb.io/node-name": node} if node else {}, {} if networks is None else {NETWORKS: networks}
    metadata = {"name": f"speaker-{node}", "namespace": "m", "uid": node, "labels": labels, "annotations": annotations}
    return STATES.from_mapping({"metadata": metadata})


def told(node_stores: NodeStores) -> Nodes | None:
    return node_stores.take_facts(announcements_known=True, resync=False)


def test_heartbeats_and_unrelated_statuses_are_ignored() -> None:
    node_stores = NodeStores()
    node_stores.nodes.put(node_view(a_node("a", "192.0.2.1")), node_fingerprint)
    node_stores.states.put(state_view(a_state("a")), state_fingerprint)
    assert told(node_stores) == Nodes(frozenset({ip_address("192.0.2.1")}), frozenset({NET}), networks_complete=True)  # type: ignore[arg-type]
    assert not node_stores.nodes.put(node_view(a_node("a", "192.0.2.1", lastHeartbeatTime="now")), node_fingerprint)
    assert not node_stores.states.put(state_view(a_state("a")), state_fingerprint)
    assert told(node_stores) is None


def test_reported_subnets_last_until_the_node_is_deleted() -> None:
    node_stores = NodeStores()
    for name in "ab":
        node_stores.nodes.put(node_view(a_node(name, f"192.0.2.{ord(name)}")), node_fingerprint)
    node_stores.states.put(state_view(a_state("a")), state_fingerprint)
    before = told(node_stores)
    node_stores.states.delete(ObjectKey("m/speaker-a"))
    assert told(node_stores) == before
    node_stores.nodes.delete(ObjectKey("a"))
    assert told(node_stores) == Nodes(frozenset({ip_address("192.0.2.98")}))


def test_old_speakers_and_the_controller_report_no_subnets() -> None:
    node_stores = NodeStores()
    node_stores.states.put(state_view(a_state("", None)), state_fingerprint)
    assert told(node_stores) == Nodes()
    node_stores.states.put(state_view(a_state("a")), state_fingerprint)
    node_stores.states.put(state_view(a_state("b", None)), state_fingerprint)
    found = told(node_stores)
    assert found is not None
    assert (found.networks, found.networks_complete) == (frozenset({NET}), False)


def test_ip_conflict_lasts_while_any_speaker_reports_it() -> None:
    node_stores, text = NodeStores(), "192.0.2.7=02:00:00:00:00:99"
    for node in "ab":
        state = a_state(node)
        assert state.metadata.annotations is not None
        state.metadata.annotations[TAKEN_ADDRESSES] = text
        node_stores.states.put(state_view(state), state_fingerprint)
    for node, left in (("a", {ip_address("192.0.2.7")}), ("b", set())):
        node_stores.states.put(state_view(a_state(node)), state_fingerprint)
        found = told(node_stores)
        assert found is not None
        assert found.conflicts == left


ROUTED = ("192.168.20.0/24", "192.168.20.1")


@pytest.mark.parametrize(
    ("reports", "confirmed"),
    [
        pytest.param([ROUTED], True, id="the only node"),
        pytest.param([ROUTED, ROUTED, None], True, id="a node without a speaker"),
        pytest.param([ROUTED, ROUTED, ("10.0.0.0/24", "10.0.0.1")], True, id="another rack"),
        pytest.param([ROUTED, None], False, id="the first report"),
        pytest.param([ROUTED, ROUTED, ("192.168.20.0/24", "192.168.20.2")], False, id="a neighbor disagrees"),
        pytest.param([ROUTED, ROUTED, ("192.168.20.0/24", "")], False, id="a neighbor has none"),
    ],
)
def test_a_gateway_is_confirmed_if_the_nodes_of_its_subnet_agree(reports, confirmed) -> None:
    node_stores = NodeStores()
    for number, report in enumerate(reports):
        node = f"n{number}"
        node_stores.nodes.put(node_view(a_node(node, f"192.0.2.{number}")), node_fingerprint)
        if report is not None:
            subnet, gateway = report
            state = a_state(node, f'{{"eth0":["{subnet}"]}}')
            state.metadata.annotations[GATEWAYS] = gateway
            node_stores.states.put(state_view(state), state_fingerprint)
    facts = told(node_stores)
    assert facts.confirmed_gateways == ({ip_address("192.168.20.1")} if confirmed else set())
    node_stores.states.delete(ObjectKey("m/speaker-n2"))
    assert node_stores.take_facts(announcements_known=True, resync=True) == facts, "a speaker's restart changes nothing"
