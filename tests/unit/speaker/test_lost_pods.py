"""Which Pods of the dead node n1 fast failover may mark."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from config.model import BgpAdvertisement, Config
from metallb_py.kube import resources
from metallb_py.kube.objects import SERVICE_NAME_LABEL, EndpointSlice, Service
from speaker import lost_pods
from speaker.decide.failover_scope import Scope
from speaker.decide.health import BgpRestart, Check, Fault, NodeHealth, Restart, peer_id
from speaker.decide.peer_table import departed_health
from speaker.decide.world import Cluster, Node, TrafficPolicy, World
from speaker.fast_failover.routed import HTTP_ROUTES, backends
from speaker.lost_pods import ANNOTATION, Candidate, PodSelection
from tests.support.builders_speaker import a_config, a_service, a_world, an_advertisement, labelled
from tests.unit.speaker.bgp.builders import router

NO_IPS = World("n2")


def service(name: str, nodes: str = "n1 n2", setting: str | None = None, **spec: str) -> tuple[Service, EndpointSlice]:
    """Return a Service with a Pod on each node; one with "!" is not ready."""
    meta = {"name": name, "namespace": "shop", "labels": {SERVICE_NAME_LABEL: name}}
    endpoints = [
        {
            "nodeName": node.strip("!"),
            "conditions": {"ready": "!" not in node},
            "targetRef": {"kind": "Pod", "name": f"pod-{number}", "namespace": "elsewhere", "uid": str(number)},
        }
        for number, node in enumerate(nodes.split())
    ]
    annotated = meta | {"annotations": {} if setting is None else {ANNOTATION: setting}}
    return (
        resources.SERVICES.from_mapping({"metadata": annotated, "spec": {"type": "LoadBalancer", **spec}}),
        resources.ENDPOINT_SLICES.from_mapping({"metadata": meta, "endpoints": endpoints}),
    )


def candidates(
    *pairs: tuple[Service, EndpointSlice], scope: Scope = Scope.LOAD_BALANCER, world: World = NO_IPS
) -> list[Candidate]:
    services, slices = {one.key: one for one, _ in pairs}, [one for _, one in pairs]
    chooser = PodSelection("n1", {"n1", "n9"}, services, world, "")
    found = list(chooser.candidates(slices, scope))
    assert bool(chooser.affected(slices, scope)) == bool(found)
    return found


def test_a_pod_behind_two_services_is_chosen_once_and_in_their_namespace() -> None:
    assert candidates(service("a"), service("b")) == [
        Candidate("shop", "pod-0", "0", services={"shop/a", "shop/b"}, opted_in=False, objection="")
    ]


@pytest.mark.parametrize(("survivor", "is_last"), [("pod-1", False), ("canary-1", True)])
def test_a_pod_is_the_last_of_its_workload_if_only_other_workloads_survive(survivor: str, *, is_last: bool) -> None:
    view, endpoint_slice = service("a")
    lost, other = endpoint_slice.endpoints
    renamed = replace(other, target_ref=replace(other.target_ref, name=survivor))
    (candidate,) = candidates((view, replace(endpoint_slice, endpoints=(lost, renamed))))
    assert candidate.last_of_workload is is_last


def test_only_ready_pods_on_the_node_behind_our_load_balancers_are_considered() -> None:
    foreign = service("a", type="ClusterIP"), service("b", loadBalancerClass="other")
    assert not candidates(*foreign, service("c", "n1! n2"), service("d", "n2 n3"))


@pytest.mark.parametrize("spec", [{"type": "ClusterIP"}, {"type": "NodePort"}, {"loadBalancerClass": "other"}])
def test_the_wide_scope_takes_any_service_with_the_same_safeguards(spec: dict[str, str]) -> None:
    def only(nodes: str = "n1 n2", setting: str | None = None) -> Candidate:
        (found,) = candidates(service("a", nodes, setting, **spec), scope=Scope.ALL)
        return found

    assert only() == Candidate("shop", "pod-0", "0", services={"shop/a"}, opted_in=False, objection="")
    assert only(setting="true").opted_in
    assert "opts out" in only(setting="false").objection
    assert "no ready endpoint" in only("n1").objection


def test_a_node_local_service_is_no_reason_to_mark_a_pod() -> None:
    assert not candidates(service("dns", type="ClusterIP", internalTrafficPolicy="Local"), scope=Scope.ALL)


@pytest.mark.parametrize("kind", ["LoadBalancer", "ClusterIP"])
@pytest.mark.parametrize(
    ("nodes", "setting", "objection"),
    [
        ("n1 n2", "false", "opts out"),
        ("n1 n2", "no", f'has the annotation {ANNOTATION}: no (use "true" or "false")'),
        *((nodes, "true", "has no ready endpoint on a live node") for nodes in ("n1", "n1 n1", "n1 n2!", "n1 n9")),
    ],
)
def test_any_service_of_a_pod_can_protect_it(kind: str, nodes: str, setting: str, objection: str) -> None:
    found = candidates(service("a", setting="true"), service("b", nodes, setting, type=kind))
    assert {one.objection for one in found} == {f"Service shop/b {objection}"}


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ({"defaultBackend": {"service": {"name": "a"}}, "rules": [{"host": "example.org"}]}, ["shop/a"]),
        (
            {"rules": [{"http": {"paths": [{"backend": {"service": {"name": "a"}}}, {"backend": {"resource": {}}}]}}]},
            ["shop/a"],
        ),
        ({"rules": [{"backendRefs": [{"name": "a"}, {"name": "b", "namespace": "other"}]}, {}]}, ["shop/a", "other/b"]),
        ({"rules": [{"backendRefs": [{"name": "a", "kind": "Bucket"}]}]}, []),
    ],
)
def test_the_backends_of_ingresses_and_http_routes_are_found(spec: dict[str, Any], expected: list[str]) -> None:
    assert list(backends(HTTP_ROUTES.from_mapping({"metadata": {"name": "r", "namespace": "shop"}, "spec": spec}))) == expected


def on(*names: str) -> tuple[Any, ...]:
    return tuple(labelled(name=name) for name in names)


def layer2(*names: str) -> Config:
    return a_config(an_advertisement(on=on(*names)))


def bgp(*uplink_on: str) -> Config:
    peers = router("internal", 1), router("uplink", 2, node_selectors=on(*uplink_on))
    return replace(a_config(), l2_advertisements=(), bgp_advertisements=(BgpAdvertisement("all", {"default"}),), peers=peers)


@pytest.mark.parametrize(
    ("config", "policy", "health", "where"),
    [
        (layer2("n1"), "Local", {}, "in layer 2"),
        (layer2("n1", "n3"), "Local", {}, "in layer 2"),  # It has no endpoint.
        (layer2("n1", "n9"), "Local", {}, "in layer 2"),  # It is unreachable too.
        (layer2("n1", "n2"), "Local", {"n2": NodeHealth((Fault(Check.NO_CARRIER),))}, "in layer 2"),
        (layer2("n1", "n2"), "Local", {"n2": NodeHealth((Fault(Check.NO_INTERFACE, "0.0.0.0/0", "default"),))}, "in layer 2"),
        (layer2("n1", "n2"), "Local", {}, ""),
        (layer2("n3"), "Local", {}, ""),  # n1 never announced it.
        (layer2("n1"), "Cluster", {}, ""),
        (bgp("n1"), "Local", {}, "to BGPPeer uplink"),
        (bgp("n1", "n2"), "Local", {}, ""),
        (bgp("n1"), "Cluster", {}, ""),
    ],
)
def test_a_pod_stays_ready_if_no_live_node_could_announce_its_ip_instead(
    config: Config, policy: str, health: dict[str, NodeHealth], where: str
) -> None:
    announced = replace(a_service(policy=TrafficPolicy(policy), ready_on="n1 n2 n9"), key="shop/a")
    known = {name: Node(name, {"name": name}) for name in ("n1", "n2", "n3", "n9")}
    world = a_world("", announced, members="n2 n3 n9", config=config, node=known)
    (found,) = candidates(service("a", "n1 n2 n9"), world=replace(world, cluster=replace(world.cluster, health=health)))
    assert found.objection == (where and f"Service shop/a has no ready endpoint on a live node that may announce it {where}")


UPLINK = (peer_id("uplink"),)
UPLINK_DOWN = NodeHealth(bgp=True, peers_down=UPLINK)
NO_INTERFACE = NodeHealth((Fault(Check.NO_INTERFACE, "0.0.0.0/0", "default"),))
while_suspected_and_dead = pytest.mark.parametrize("is_member", [True, False])


def is_spared(config, last_report, others, *sharers, is_member):
    """`others` is the health of n2, which has the other Pod, and of n3."""
    announced = replace(a_service(policy=TrafficPolicy.LOCAL, ready_on="n1 n2"), key="shop/a")
    known = {name: Node(name, {"name": name}) for name in ("n1", "n2", "n3")}
    world = a_world("", announced, *sharers, members="n1 n2 n3" if is_member else "n2 n3", config=config, node=known)
    if is_member:
        cluster = replace(world.cluster, health={"n1": last_report, "n2": others, "n3": others})
    else:
        cluster = replace(world.cluster, health={"n2": others, "n3": others}, departed={"n1": last_report})
    (found,) = candidates(service("a"), world=replace(world, cluster=cluster))
    return bool(found.objection)


@while_suspected_and_dead
@pytest.mark.parametrize(
    ("config", "last_report", "spared"),
    [
        (layer2("n1", "n2"), NO_INTERFACE, False),
        (layer2("n1"), NO_INTERFACE, True),  # Its interface may return, and no other node can announce.
        (layer2("n1", "n2"), NodeHealth((Fault(Check.NO_INTERFACE, "::/0", "default"),)), True),
        (layer2("n1", "n2"), NodeHealth((Fault(Check.NO_INTERFACE, "0.0.0.0/0", "other"),)), True),
        (layer2("n1", "n2"), NodeHealth((Fault(Check.NO_CARRIER, "0.0.0.0/0", "default"),)), True),
    ],
)
def test_a_pod_is_not_spared_for_a_shared_ip_that_its_node_had_no_interface_for(config, last_report, spared, is_member):
    mail = a_service("mail", policy=TrafficPolicy.LOCAL, ready_on="n1")
    assert is_spared(config, last_report, NodeHealth(), mail, is_member=is_member) == spared


@while_suspected_and_dead
@pytest.mark.parametrize(
    ("config", "last_report", "others", "spared"),
    [
        (bgp("n1", "n2"), UPLINK_DOWN, UPLINK_DOWN, False),
        (bgp("n1", "n2"), NodeHealth(restart=Restart(bgp=BgpRestart.OPENING, peers_down_before=UPLINK)), UPLINK_DOWN, False),
        (bgp("n1", "n2"), NodeHealth(peers_down=UPLINK, restart=Restart(bgp=BgpRestart.INTERRUPTED)), UPLINK_DOWN, True),
        (bgp("n1", "n2"), NodeHealth(bgp=True), UPLINK_DOWN, True),
        (bgp("n1"), UPLINK_DOWN, NodeHealth(bgp=True), True),  # A pause may have ended its session for a moment.
        (bgp("n1", "n3"), UPLINK_DOWN, UPLINK_DOWN, True),  # n3 has no Pod.
    ],
)
def test_a_pod_is_not_spared_for_a_router_that_is_down(config, last_report, others, spared, is_member):
    assert is_spared(config, last_report, others, is_member=is_member) == spared


@while_suspected_and_dead
def test_a_pod_on_a_shared_ip_stays_ready_if_only_its_node_had_lost_the_session(is_member):
    mail = a_service("mail", policy=TrafficPolicy.LOCAL, ready_on="n1")
    assert is_spared(bgp("n1", "n2"), UPLINK_DOWN, NodeHealth(bgp=True), mail, is_member=is_member)


def test_a_last_report_is_kept_until_the_node_returns_or_is_deleted():
    report = NodeHealth(peers_down=UPLINK)
    nodes = {"n1", "n2"}
    departed = departed_health(Cluster(health={"n1": report, "n2": NodeHealth()}), {"n2"}, nodes)
    assert departed == {"n1": report}
    later = Cluster(departed=departed)
    assert departed_health(later, {"n2"}, nodes) == departed
    assert departed_health(later, {"n1", "n2"}, nodes) == {}
    assert departed_health(later, {"n2"}, {"n2"}) == {}


@pytest.mark.parametrize(
    ("document", "stateful"),
    [
        ({"metadata": {"ownerReferences": [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "1"}]}}, True),
        ({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]}}, True),
        ({"spec": {"volumes": [{"ephemeral": {}}]}}, True),
        ({"spec": {"volumes": [{"emptyDir": {}}]}}, False),
    ],
)
def test_stateful_pods_need_an_opt_in(document: dict[str, Any], *, stateful: bool) -> None:
    pod = resources.PODS.from_mapping(document)
    assert bool(lost_pods.pod_objection(*candidates(service("a")), pod)) is stateful
    assert not lost_pods.pod_objection(*candidates(service("a", setting="true")), pod)


@pytest.mark.parametrize("config", [layer2(), bgp()], ids=["layer 2", "BGP"])
@pytest.mark.parametrize(
    ("mail_on", "spared"), [("n1", True), ("n1 n3", True), ("n1 n9", True), ("n1 n2", False), ("n3", False)]
)
def test_a_pod_stays_ready_if_no_live_node_serves_its_sharers(config: Config, mail_on: str, *, spared: bool) -> None:
    web = replace(a_service(policy=TrafficPolicy.LOCAL, ready_on="n1 n2 n9"), key="shop/a")
    mail = a_service("mail", policy=TrafficPolicy.LOCAL, ready_on=mail_on)
    world = a_world("n1 n2 n3 n9", web, mail, members="n2 n3 n9", config=config)
    (found,) = candidates(service("a", "n1 n2 n9"), world=world)
    assert bool(found.objection) == spared
    assert ("share its IP" in found.objection) == spared


@pytest.mark.parametrize(("ports", "waits"), [([53], False), ([53, 51820], True)])
def test_dns_pods_do_not_wait_for_a_pause_to_end(ports: list[int], *, waits: bool) -> None:
    (found,) = candidates(service("a", ports=[{"protocol": "UDP", "port": port} for port in ports]))
    assert found.udp == waits


@pytest.mark.parametrize(
    ("config", "policy", "waits"),
    [
        (bgp("n1", "n2"), "Local", True),
        (bgp("n1", "n2"), "Cluster", False),
        (replace(bgp(), peers=(router("uplink", 2, bfd_profile="quick"),)), "Local", True),
        (layer2("n1", "n2"), "Local", True),
    ],
)
def test_pod_behind_a_local_service_waits_out_a_pause(config, policy, waits):
    announced = replace(a_service(policy=TrafficPolicy(policy), ready_on="n1 n2"), key="shop/a")
    world = a_world("n1 n2 n3", announced, members="n2 n3", config=config)
    (candidate,) = candidates(service("a"), world=world)
    assert candidate.local == waits
