"""Converting Kubernetes objects to the World, and the changes that are reported."""

from __future__ import annotations

from collections.abc import Callable
from ipaddress import ip_address
from typing import Any

import msgspec
import pytest

from config.model import EXCLUDE_LABEL, NodeName, PoolName, ServiceKey
from config.rules import INGRESS_CONTROLLER
from metallb_py.kube import objects
from metallb_py.kube.error_isolation import Failures
from metallb_py.kube.objects import ObjectKey, View
from metallb_py.kube.resources import L2_ADVERTISEMENTS, resource_of
from metallb_py.kube.store import Store
from speaker.bgp.advertising.eligibility import peers_of_node
from speaker.decide import interfaces, plan
from speaker.decide.backlog import Changes
from speaker.decide.world import Node, Speakers, TrafficPolicy
from speaker.inputs.cache_transform import endpoint_slice
from speaker.inputs.observe import Observer, node_of, service_of
from speaker.inputs.stores import (
    Stores,
    config_fingerprint,
    node_fingerprint,
    other_speakers,
    pod_fingerprint,
    service_fingerprint,
    slice_fingerprint,
)
from tests.support.builders_speaker import a_link, nodes
from tests.support.speaker.objects import Unreadable, advertisement, endpoints, node, pool, service, view
from tests.support.wires import Lines

WEB = ServiceKey("default/web")


class ObserverHarness:
    """Stores and an observer of node a."""

    def __init__(self, **settings: Any) -> None:
        self.stores = Stores()
        self.members: frozenset[NodeName] | None = nodes("a b")
        self.join_wait = ""
        self.links: tuple[Any, ...] = (a_link(),)
        self.failures = Failures(Lines())
        wanted: dict[str, Any] = {
            "lb_class": "",
            "honour_exclude_label": True,
            "excluded": None,
            "failures": self.failures,
        }
        self.observer = Observer(self.stores, NodeName("a"), **(wanted | settings))
        slots = (getattr(self.stores, name) for name in self.stores.__slots__ if name != "bgp")
        for store in (*slots, *self.stores.bgp.values()):
            store.replace([], lambda one: one)
        self.put(self.stores.nodes, node("a"), node("b"), by=node_fingerprint)

    @staticmethod
    def put(store: Store[Any], *views: View, by: Callable[[Any], object]) -> None:
        for one in views:
            store.put(one, by)

    def services(self, *views: objects.Service) -> None:
        self.put(self.stores.services, *views, by=service_fingerprint)

    def slices(self, *views: objects.EndpointSlice) -> None:
        self.put(self.stores.slices, *views, by=slice_fingerprint)

    def observe(self) -> Changes:
        return self.observer.observe(Speakers(self.members, join_wait=self.join_wait), links=self.links)


def test_unsynced_kinds_are_reported() -> None:
    stores = Stores()
    assert stores.waiting_for() == ("services", "slices", "nodes", "namespaces", "pools", "advertisements")
    stores.nodes.replace([], lambda one: one)
    assert "nodes" not in stores.waiting_for()


def test_unchanged_input_gives_no_changes() -> None:
    harness = ObserverHarness()
    assert harness.observe()
    before = harness.observer.world
    assert not harness.observe()
    assert harness.observer.world is before


@pytest.mark.parametrize(
    "edit", [{"metadata": {"annotations": {INGRESS_CONTROLLER: "false"}}}, {"spec": {"selector": {"app": "traefik"}}}]
)
def test_listeners_hear_when_a_service_becomes_or_stops_being_an_ingress_controller(edit) -> None:
    harness = ObserverHarness()
    harness.services(service("web", "192.0.2.10"))
    harness.observe()
    heard = []
    harness.observer.listeners.append(heard.extend)
    harness.services(service("web", "192.0.2.10", **edit))
    harness.observe()
    assert heard == [WEB]


def test_a_service_that_drains_here_is_decided_again_when_its_replacement_is_lost() -> None:
    harness = ObserverHarness()
    harness.services(service("web", "192.0.2.10"), service("other", "192.0.2.11"))
    harness.slices(
        endpoints("a", conditions={"ready": False, "serving": True, "terminating": True}), endpoints("b", name="web-2")
    )
    harness.observe()
    harness.members = nodes("a")
    assert harness.observe().services == {WEB}


def test_service_with_endpoints_is_parsed() -> None:
    harness = ObserverHarness()
    harness.services(
        service(
            "web",
            "192.0.2.10",
            "2001:db8::1",
            metadata={
                "labels": {"tier": "front"},
                "annotations": {"metallb.io/allow-shared-ip": "", "metallb.universe.tf/ip-allocated-from-pool": "gold"},
            },
            spec={"externalTrafficPolicy": "Local"},
        )
    )
    harness.slices(endpoints("b", None))
    harness.observe()
    seen = harness.observer.world.services[WEB]
    assert seen.addresses == (ip_address("192.0.2.10"), ip_address("2001:db8::1"))
    assert (seen.policy, seen.labels, seen.may_share) == (TrafficPolicy.LOCAL, {"tier": "front"}, True)
    assert (seen.ready, frozenset(seen.ready_nodes), seen.allocated_from) == (True, nodes("b"), PoolName("gold"))
    assert harness.observer.world.sharers == dict.fromkeys(seen.addresses, (WEB,))


@pytest.mark.parametrize(
    ("conditions", "usable"),
    [
        ({}, True),
        ({"ready": True}, True),
        ({"ready": True, "serving": False}, True),
        ({"ready": False}, False),
        ({"ready": False, "serving": False}, False),
        ({"ready": False, "serving": True, "terminating": True}, True),
    ],
)
@pytest.mark.parity("Speaker > endpoints > readiness")
def test_an_endpoint_is_usable_if_it_is_ready_or_serves(conditions: dict[str, bool], *, usable: bool) -> None:
    seen = service_of(service(), [endpoints("b", conditions=conditions)], "")
    assert seen is not None
    assert seen.ready is usable


def test_node_with_only_terminating_endpoints() -> None:
    going = {"ready": False, "serving": True, "terminating": True}
    seen = service_of(service(), [endpoints("b", conditions=going)], "")
    assert seen is not None
    assert (frozenset(seen.ready_nodes), seen.terminating_nodes) == (nodes("b"), nodes("b"))
    parts = [endpoints("b", conditions=going), endpoints("b", "c", conditions={"ready": True}, name="second")]
    seen = service_of(service(), parts, "")
    assert seen is not None
    assert (frozenset(seen.ready_nodes), seen.terminating_nodes) == (nodes("b c"), nodes(""))


def test_endpoints_are_counted_only_on_demand() -> None:
    harness = ObserverHarness()
    web, dns = service("web", spec={"externalTrafficPolicy": "Local"}), service("dns")
    harness.services(web, dns)
    harness.slices(endpoints("a", "a", "b"), endpoints("a", "a", name="dns-1", of="dns"))

    def counts() -> dict[str, Any]:
        harness.observe()
        return {str(key): dict(one.ready_nodes) for key, one in harness.observer.world.services.items()}

    alike = {"default/web": {"a": 1, "b": 1}, "default/dns": {"a": 1}}
    assert counts() == alike
    harness.slices(endpoints("a", "b"))
    assert not harness.observe(), "one endpoint less on a node that has others"
    harness.slices(endpoints("a", "a", "b"))
    document = {
        "metadata": {"name": "ad", "namespace": "metallb-system", "annotations": {"lb.metallb-py.io/weight": "endpoints"}}
    }
    ad = resource_of("BGPAdvertisement").from_mapping({"kind": "BGPAdvertisement", **document, "spec": {}})
    harness.put(harness.stores.bgp["BGPAdvertisement"], ad, by=config_fingerprint)
    assert counts() == alike | {"default/web": {"a": 2, "b": 1}}
    harness.stores.bgp["BGPAdvertisement"].delete(ObjectKey("metallb-system/ad"))
    assert counts() == alike


def test_communities_are_comma_separated() -> None:
    seen = service_of(service(metadata={"annotations": {"lb.metallb-py.io/bgp-communities": " 65000:1, no-export,"}}), [], "")
    assert seen is not None
    assert seen.communities == ("65000:1", "no-export")


@pytest.mark.parametrize(
    ("kind", "own_class", "flag", "served"),
    [
        ("LoadBalancer", "", "", True),
        ("LoadBalancer", "x", "", False),
        ("LoadBalancer", "", "x", False),
        ("LoadBalancer", "x", "x", True),
        ("LoadBalancer", "y", "x", False),
        ("LoadBalancer", "", "x,", True),
        ("LoadBalancer", "x", "x,", True),
        ("ClusterIP", "", "", False),
    ],
)
def test_only_services_of_our_class_are_served(kind: str, own_class: str, flag: str, *, served: bool) -> None:
    seen = service_of(service(spec={"type": kind, "loadBalancerClass": own_class}), [], flag)
    assert (seen is not None) is served


def test_invalid_ingress_is_kept_as_text() -> None:
    for ingress, text in (
        ([{"hostname": "example.org"}], "example.org"),
        ([{"ip": "192.0.2.300"}], "192.0.2.300"),
        ([{}], "an empty entry"),
    ):
        seen = service_of(service(status={"loadBalancer": {"ingress": ingress}}), [], "")
        assert seen is not None
        assert (seen.addresses, seen.invalid_ingress) == ((), text)


def test_a_mapped_address_is_the_ipv4_address() -> None:
    seen = service_of(service("web", "::ffff:192.0.2.1"), [], "")
    assert seen is not None
    assert seen.addresses == (ip_address("192.0.2.1"),)


@pytest.mark.parametrize("repeated", ["192.0.2.1", "::ffff:192.0.2.1"])
def test_a_duplicate_ip_in_the_status_counts_once(repeated: str) -> None:
    seen = service_of(service("web", "192.0.2.1", repeated), [], "")
    assert seen is not None
    assert seen.addresses == (ip_address("192.0.2.1"),)


def test_only_changed_endpoints_trigger_replan() -> None:
    harness = ObserverHarness()
    harness.services(service("web", "192.0.2.10"), service("dns", "192.0.2.11"))
    harness.observe()
    harness.slices(endpoints("b"), endpoints("b", name="stray", of=None))
    assert harness.observe() == Changes(frozenset({WEB}))
    harness.slices(endpoints("b", None))
    assert not harness.observe(), "another endpoint without a node changes nothing for the decision"
    harness.stores.slices.delete(ObjectKey("default/web-1"))
    assert harness.observe() == Changes(frozenset({WEB}))
    assert not harness.observer.world.services[WEB].ready


def test_pod_replacement_on_same_node_is_no_change() -> None:
    before, other = endpoints("b"), msgspec.structs.replace(endpoints("b").endpoints[0], addresses=("10.0.0.2",))
    store: Store[objects.EndpointSlice] = Store()
    assert store.put(endpoint_slice(before), slice_fingerprint)
    assert not store.put(endpoint_slice(msgspec.structs.replace(before, endpoints=(other,))), slice_fingerprint)
    assert store.put(endpoint_slice(endpoints("c")), slice_fingerprint)


def test_moved_slice_affects_both_services() -> None:
    harness = ObserverHarness()
    harness.services(service("web", "192.0.2.10"), service("dns", "192.0.2.11"))
    harness.slices(endpoints("b"))
    harness.observe()
    harness.slices(endpoints("b", of="dns"))
    assert harness.observe().services == {WEB, "default/dns"}
    harness.slices(endpoints("b", of=None))
    assert harness.observe().services == {"default/dns"}


def test_service_change_affects_sharers() -> None:
    harness = ObserverHarness()
    harness.services(service("web", "192.0.2.10"), service("dns", "192.0.2.10"))
    harness.observe()
    assert harness.observer.world.sharers[ip_address("192.0.2.10")] == ("default/dns", WEB)
    harness.services(service("dns", "192.0.2.11"))
    assert harness.observe().services == {WEB, "default/dns"}
    harness.stores.services.delete(ObjectKey("default/web"))
    assert harness.observe().services == {WEB}
    assert harness.observer.world.sharers == {ip_address("192.0.2.11"): ("default/dns",)}
    assert WEB not in harness.observer.world.services


def test_lost_member_is_the_only_change() -> None:
    harness = ObserverHarness()
    harness.observe()
    harness.members = nodes("a")
    assert harness.observe() == Changes(lost=nodes("b"))


def test_lost_node_is_reported() -> None:
    harness = ObserverHarness()
    harness.observe()
    harness.stores.nodes.delete(ObjectKey("b"))
    assert harness.observe() == Changes(lost=nodes("b"))


def test_a_new_member_is_named_and_a_label_counts_only_once_a_selector_names_it() -> None:
    harness = ObserverHarness()
    harness.members = nodes("a")
    harness.observe()
    harness.members = nodes("a b")
    assert harness.observe() == Changes(touched=nodes("b"))
    world = harness.observer.world
    harness.put(harness.stores.nodes, node("b", {"rack": "1"}), by=node_fingerprint)
    assert not harness.observe()
    assert harness.observer.world is world
    selecting = advertisement("rack", nodeSelectors=[{"matchLabels": {"rack": "1"}}])
    harness.put(harness.stores.advertisements, selecting, by=config_fingerprint)
    assert harness.observe() == Changes(all_services=True)
    assert harness.observer.world.cluster.nodes["b"].labels == {"rack": "1"}
    harness.put(harness.stores.nodes, node("b", {"rack": "2"}), by=node_fingerprint)
    assert harness.observe() == Changes(touched=nodes("b"))


def test_new_service_replans_all_in_balanced_mode() -> None:
    harness = ObserverHarness()
    made = advertisement("even", "gold")
    metadata = made.document["metadata"] | {"annotations": {"lb.metallb-py.io/election": "balanced"}}
    even = L2_ADVERTISEMENTS.from_mapping({**made.document, "metadata": metadata})
    harness.put(harness.stores.advertisements, made, by=config_fingerprint)
    harness.observe()
    harness.services(service("web", "192.0.2.10"))
    assert not harness.observe().all_services
    harness.put(harness.stores.advertisements, even, by=config_fingerprint)
    assert harness.observe().all_services
    harness.services(service("dns", "192.0.2.11"))
    assert harness.observe().all_services


def test_with_gossip_disabled_members_are_not_known() -> None:
    harness = ObserverHarness()
    harness.members = None
    harness.observe()
    assert harness.observer.world.cluster.members is None
    assert not harness.observe()


def test_heartbeats_of_a_node_do_not_count() -> None:
    harness = ObserverHarness()
    harness.observe()
    harness.put(harness.stores.nodes, node("b", Ready="False"), by=node_fingerprint)
    assert not harness.observe()


def test_node_conditions_and_labels_are_understood() -> None:
    assert node_of(node("b", {EXCLUDE_LABEL: ""})) == Node(NodeName("b"), {EXCLUDE_LABEL: ""}, excluded=True)
    assert node_of(node("b", NetworkUnavailable="True")).network_unavailable
    assert not node_of(node("b", NetworkUnavailable="False")).network_unavailable


def test_links_and_join_wait_affect_own_services() -> None:
    harness = ObserverHarness(excluded=interfaces.exclude_pattern(["^veth"]))
    harness.observe()
    harness.links = (a_link(), a_link("veth1", 9))
    assert not harness.observe(), "an excluded interface does not exist"
    harness.links = (a_link(up=False),)
    assert harness.observe() == Changes(own_services=True)
    harness.join_wait = "wait"
    assert harness.observe() == Changes(own_services=True)
    assert harness.observer.world.join_wait == "wait"


def test_an_excluded_interface_is_not_reported_as_missing() -> None:
    harness = ObserverHarness(excluded=interfaces.exclude_pattern(["^lo$"]))
    harness.members, harness.links = nodes("a"), (a_link(), a_link("lo", 1))
    harness.put(harness.stores.pools, pool("default", "192.0.2.0/24"), by=config_fingerprint)
    harness.put(harness.stores.advertisements, advertisement("all", interfaces=["lo", "eth9"]), by=config_fingerprint)
    harness.services(service("web", "192.0.2.10"))
    harness.slices(endpoints("a"))
    harness.observe()
    world = harness.observer.world
    assert (
        plan.decide(world.services[WEB], world).detail == "eth9 does not exist, lo is excluded by announcedInterfacesToExclude"
    )


def test_a_cni_interface_is_used_once_an_advertisement_names_it() -> None:
    harness = ObserverHarness(excluded=interfaces.exclude_pattern(["^veth"]))
    harness.links = (a_link(), a_link("vxlan.calico", 9))
    harness.put(harness.stores.pools, pool("default", "192.0.2.0/24"), by=config_fingerprint)
    harness.observe()
    assert [one.name for one in harness.observer.links] == ["eth0"]
    harness.put(harness.stores.advertisements, advertisement("all", interfaces=["vxlan.calico"]), by=config_fingerprint)
    harness.observe()
    assert harness.observer.links == harness.observer.world.links == harness.links


def test_the_configuration_is_compiled_when_its_objects_change() -> None:
    harness = ObserverHarness()
    harness.put(harness.stores.pools, pool("default", "192.0.2.0/24"), by=config_fingerprint)
    harness.put(harness.stores.advertisements, advertisement("all", "default"), by=config_fingerprint)
    harness.observe()
    config = harness.observer.world.cluster.config
    assert [one.name for one in config.l2_advertisements] == ["all"]
    assert ip_address("192.0.2.9") in config.pools[PoolName("default")]


def test_invalid_pool_keeps_last_valid_version() -> None:
    harness = ObserverHarness()
    harness.put(harness.stores.pools, pool("default", "192.0.2.0/24"), by=config_fingerprint)
    harness.observe()
    harness.put(harness.stores.pools, pool("default", "nonsense", 2), by=config_fingerprint)
    assert not harness.observe()
    assert PoolName("default") in harness.observer.world.cluster.config.pools
    assert harness.observer.compiled.stale
    harness.stores.pools.delete(ObjectKey("metallb-system/default"))
    assert harness.observe() == Changes(all_services=True)


def test_running_speakers_on_other_nodes_are_the_seeds() -> None:
    def pod(name: str, on: str, ip: str, phase: str = "Running") -> objects.Pod:
        made: objects.Pod = view(
            objects.Pod,
            metadata={"name": name, "namespace": "metallb-system"},
            spec={"nodeName": on},
            status={"phase": phase, "podIP": ip},
        )
        return made

    pods: Store[objects.Pod] = Store()
    assert other_speakers(pods, NodeName("a"), {}, Store()) is None
    pods.replace(
        [
            *(pod("own", "a", "192.0.2.1"), pod("other", "b", "192.0.2.2"), pod("pending", "c", "192.0.2.3", "Pending")),
            *(pod("homeless", "", "192.0.2.4"), pod("starting", "d", "")),
        ],
        pod_fingerprint,
    )
    assert other_speakers(pods, NodeName("a"), {}, Store()) == {ip_address("192.0.2.2"): "b"}
    for listed, found in ((1, 2), [2]), ((102,), [2, 102]):  # The second Node has a new address, and its Pod the old one.
        node = Node(NodeName("b"), addresses=tuple(ip_address(f"192.0.2.{last}") for last in listed))
        assert other_speakers(pods, NodeName("a"), {node.name: node}, Store()) == {
            ip_address(f"192.0.2.{last}"): "b" for last in found
        }


def with_unreadable_metadata(made: Any, member: str) -> Any:
    """The object, with metadata that raises when it is read."""
    metadata = msgspec.structs.replace(made.metadata, **{member: Unreadable(a="b")})
    return msgspec.structs.replace(made, metadata=metadata)


def test_service_error_is_isolated() -> None:
    harness = ObserverHarness()
    harness.services(service("web", "192.0.2.10"), service("dns", "192.0.2.11"))
    harness.observe()
    before = harness.observer.world.services[WEB]
    harness.put(harness.stores.services, with_unreadable_metadata(service("web", "192.0.2.12"), "annotations"), by=id)
    harness.services(service("dns", "192.0.2.13"))
    changes = harness.observe()
    assert changes.services == {"default/dns"}
    assert harness.observer.world.services[WEB] is before
    assert harness.observer.world.services[ServiceKey("default/dns")].addresses == (ip_address("192.0.2.13"),)
    assert harness.failures.total == 1


def test_node_error_is_isolated() -> None:
    harness = ObserverHarness()
    harness.observe()
    before = harness.observer.world.cluster.nodes[NodeName("b")]
    harness.put(harness.stores.nodes, with_unreadable_metadata(node("b"), "labels"), node("c"), by=id)
    harness.observe()
    seen = harness.observer.world.cluster.nodes
    assert set(seen) == nodes("a b c")
    assert seen[NodeName("b")] is before
    assert harness.failures.total == 1


def test_endpoint_slice_error_is_isolated() -> None:
    harness = ObserverHarness()
    harness.services(service("web", "192.0.2.10"), service("dns", "192.0.2.11"))
    harness.slices(endpoints("b"))
    harness.observe()
    harness.put(harness.stores.slices, with_unreadable_metadata(endpoints("b"), "labels"), by=id)
    harness.slices(endpoints("b", name="dns-1", of="dns"))
    harness.observe()
    assert all(harness.observer.world.services[ServiceKey(f"default/{name}")].ready for name in ("web", "dns"))
    assert harness.failures.total == 1


def test_resync_recovers_lost_changes() -> None:
    harness = ObserverHarness()
    harness.observe()
    harness.services(service("web", "192.0.2.10"))
    harness.slices(endpoints("b"))
    for store in (harness.stores.services, harness.stores.slices):
        store.take_changed()
    assert not harness.observe()
    harness.observer.resync()
    assert harness.observe().all_services
    assert harness.observer.world.services[WEB].ready
    assert not harness.observe()


@pytest.mark.parametrize(("conditions", "waits"), [({}, False), ({"Ready": "Unknown"}, False), ({"Ready": "True"}, True)])
def test_a_renamed_node_does_not_wait_for_its_own_old_pod(conditions, waits) -> None:
    """Two live nodes can have one address too, as behind VirtualBox's NAT. They must not both think that they are alone."""
    pods, views, own = Store(), Store(), ip_address("192.0.2.1")
    status = {"phase": "Running", "podIP": str(own)}
    pods.replace([view(objects.Pod, metadata={"name": "s"}, spec={"nodeName": "old"}, status=status)], id)
    views.replace([node("old", **conditions)], id)
    assert other_speakers(pods, "a", {"a": Node("a", addresses=(own,))}, views) == ({own: "old"} if waits else {})


def test_a_service_remembers_its_health_check_port_after_a_change_to_cluster() -> None:
    harness = ObserverHarness()
    harness.services(service("web", "192.0.2.10", spec={"externalTrafficPolicy": "Local", "healthCheckNodePort": 31000}))
    harness.observe()
    harness.services(service("web", "192.0.2.10", spec={"externalTrafficPolicy": "Cluster"}))
    harness.observe()
    harness.slices(endpoints("b"))
    harness.observe()
    web = harness.observer.world.services[WEB]
    assert (web.health_port, web.former_health_port) == (0, 31000)


def test_a_speaker_knows_the_bgp_peer_of_another_node() -> None:
    harness = ObserverHarness()
    harness.put(harness.stores.nodes, node("a", {"rack": "a"}), node("b", {"rack": "b"}), by=node_fingerprint)
    for rack in "ab":
        spec = {
            "myASN": 65000,
            "peerASN": 65001,
            "peerAddress": "192.0.2.1",
            "nodeSelectors": [{"matchLabels": {"rack": rack}}],
        }
        metadata = {"name": f"rack-{rack}", "namespace": "metallb-system", "generation": 1}
        peer = resource_of("BGPPeer").from_mapping(
            {"apiVersion": "metallb.io/v1beta2", "kind": "BGPPeer", "metadata": metadata, "spec": spec}
        )
        harness.put(harness.stores.bgp["BGPPeer"], peer, by=config_fingerprint)
    harness.observe()
    cluster = harness.observer.world.cluster
    assert [peer.name for peer in peers_of_node(cluster, "a")] == ["rack-a"]
    assert [peer.name for peer in peers_of_node(cluster, "b")] == ["rack-b"]
