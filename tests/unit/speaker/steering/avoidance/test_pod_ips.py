"""Which connections to a Pod's own IP are redirected. This node is 1, and a Pod named X-N runs on node N."""

from __future__ import annotations

import copy
import random
from pathlib import Path

import pytest
import yaml
from msgspec.structs import replace

from config.rules import INGRESS_CONTROLLER
from metallb_py.kernel.netfilter.flows import Client, Frontend
from speaker.decide.failover_scope import ANNOTATION, Scope
from speaker.decide.health import UNRELIABLE_LINK, Check, Fault, NodeHealth
from speaker.decide.time_limits import FORWARD_TO_LOST_S
from speaker.decide.world import Node
from speaker.inputs import cache_transform
from speaker.steering.avoidance.avoider import Avoider
from speaker.steering.avoidance.ingress import pod_clients, replacement_pods
from speaker.steering.avoidance.redirects import PodRedirects
from tests.support.builders_speaker import a_service, a_world
from tests.unit.speaker.ingress_site import ON_HOST, REPLICA, STATEFUL, WITH_CLAIM, Site, ip
from tests.unit.speaker.peers import a_table


@pytest.fixture
def site():
    return Site()


def test_only_the_local_ingress_pod_is_redirected_and_only_for_the_backend(site):
    site.put("other", "other-1 other-2")
    assert site.replacements() == {ip("web-1"), ip("web-2")}
    redirects = site.redirects()
    assert redirects.pairs == {(ip("ingress-1"), ip("web-3"))}
    assert redirects.flows == {(Client(ip("ingress-1"), "tcp", 80), ip("web-3")): "3"}
    assert (redirects.services, redirects.client_services) == ({"3": {"default/web"}}, {"default/ingress"})


def test_nothing_is_redirected_or_read_from_the_cache_while_all_nodes_are_well(site):
    site.read_pods()
    site.put("web", "web-1 web-2")
    site.slices_read = 0
    assert site.table.update(site.world, set(), set()) == PodRedirects()
    assert site.slices_read == 0


def test_each_family_has_its_own_clients_and_replacements(site):
    site.put("ingress", "ingress-1", type="LoadBalancer", versions=(4, 6))
    site.put("web", "web-2 web-3", versions=(4, 6))
    redirects = site.redirects()
    assert redirects.backends == {Frontend(ip("web-3", v), "tcp", 80): ((ip("web-2", v), 80),) for v in (4, 6)}
    assert redirects.pairs == {(ip("ingress-1", v), ip("web-3", v)) for v in (4, 6)}


def test_udp_is_not_redirected(site):
    site.put("web", "web-2 web-3", protocol="UDP")
    assert not site.redirects().backends


@pytest.mark.parametrize("port", [-1, 70_000])
def test_a_port_that_nft_would_reject_is_left_out(site, port):
    site.put("handmade", "web-2 web-3", port=port)
    assert [frontend.port for frontend in site.redirects().backends] == [80]


def test_the_redirect_outlasts_the_mark(site):
    before = site.redirects()
    site.put("web", "web-1 web-2 web-3!")
    assert site.redirects() is before
    assert before.backends


def test_a_replacement_serves_all_services_of_that_port(site):
    site.put("blue", "web-2 web-3")
    site.put("metrics", "web-1 web-3", port=9090)
    assert site.replacements() == {ip("web-2")}
    assert site.replacements(port=9090) == {ip("web-1")}
    site.put("green", "web-1 web-3")
    assert site.replacements() == set()


@pytest.mark.parametrize("spec", [{}, {"publishNotReadyAddresses": True}])
def test_a_replacement_that_stops_being_ready_is_dropped(site, spec):
    assert len(site.replacements()) == 2
    site.put("web", "web-1! web-2 web-3", **spec)
    assert site.replacements() == {ip("web-2")}


@pytest.mark.parametrize(
    ("pods", "settings", "reason"),
    [
        ("web-2 web-3", {"clusterIP": "None"}, "headless"),
        ("web-2 web-3", {"sessionAffinity": "ClientIP", "port": 7000}, "sessionAffinity"),
        ("web-2 web-3", {"setting": "false", "port": 7000}, "opts out"),
        ("web-3", {"port": 7000}, "no ready endpoint"),
    ],
)
def test_any_service_of_a_pod_can_rule_it_out(site, pods, settings, reason):
    site.put("second", pods, **settings)
    assert not site.replacements()
    assert reason in site.redirects().skipped["default/web-3"]


@pytest.mark.parametrize(
    ("pod", "setting", "is_replaced"),
    [
        (STATEFUL, None, False),
        (STATEFUL, "true", False),
        (WITH_CLAIM, None, False),
        (WITH_CLAIM, "true", True),
        (ON_HOST, "true", False),
        (None, "true", False),
        (REPLICA, None, True),
    ],
)
def test_a_pod_with_state_or_on_the_host_network_is_not_replaced(site, pod, setting, is_replaced):
    site.pods["web"] = pod
    site.put("web", "web-1 web-2 web-3", setting=setting)
    assert bool(site.replacements()) == is_replaced


def test_a_headless_service_rules_out_only_its_own_ports(site):
    site.put("gossip", "web-1 web-2 web-3", port=9094, clusterIP="None")
    assert [frontend.port for frontend in site.redirects().backends] == [80]


def test_pods_without_an_owner_are_no_replicas_although_their_names_are_alike(site):
    site.pods["web"] = {}
    assert not site.replacements()
    assert "no workload" in site.redirects().skipped["default/web-3"]


def test_a_pod_of_another_workload_is_no_replacement(site):
    site.put("web", "web-1 web-3 other-2")
    assert site.replacements() == {ip("web-1")}
    site.put("web", "web-1! web-3 other-2")
    assert not site.replacements()
    assert "same workload" in site.redirects().skipped["default/web-3"]


@pytest.mark.parametrize(
    "spec",
    [
        {"clusterIP": "10.96.0.80"},
        {"clusterIP": "fd00::80", "clusterIPs": ["fd00::80", "10.96.0.80"]},
        {"externalIPs": ["10.96.0.80"]},
    ],
)
def test_a_slice_that_names_the_ip_of_a_service_gets_no_redirect(site, spec):
    site.put("web", "web-2 web-3", addresses={"web-3": "10.96.0.80"})
    assert site.redirects().backends
    site.put("other", "other-2", **spec)
    assert not site.redirects().backends


def test_a_slice_that_names_an_external_ip_gets_no_redirect(site):
    site.put("web", "web-2 web-3", addresses={"web-3": site.world.services["default/ingress"].addresses[0]})
    assert not site.redirects().backends


def test_another_spelling_of_a_services_ip_gets_no_redirect(site):
    site.put("ingress", "ingress-1", type="LoadBalancer", versions=(6,), clusterIP="fd00::80")
    site.put("web", "web-2 web-3", versions=(6,), addresses={"web-3": "fd00:0::80"})
    assert not site.redirects().backends


def test_a_pod_that_has_not_been_read_is_not_replaced_until_it_is(site):
    assert not site.table.update(site.world, {"3"}, set()).backends
    assert site.replacements()


def test_the_scope_of_fast_failover_applies():
    site = Site(Scope.LOAD_BALANCER)
    assert not site.redirects().backends
    assert site.reads == ["ingress-1"]


def test_the_redirect_ends_when_another_pod_has_the_ip_or_the_pod_is_gone(site):
    assert site.replacements()
    site.put("other", "other-2", addresses={"other-2": ip("web-3")})
    assert not site.replacements()
    site.put("other", "")
    assert site.replacements()
    site.put("web", "web-1 web-2")
    assert not site.replacements()


def test_an_ingress_controller_on_the_host_network_is_left_out(site):
    own_node = Node("1", addresses=(ip("ingress-1"),))
    site.world = a_world("1 2 3", a_service("ingress", ready_on="1"), me="1", node={"1": own_node})
    assert site.redirects() == PodRedirects()


def test_a_pod_on_an_unreliable_node_is_a_replacement_only_for_a_dead_one_and_as_a_last_resort(site):
    assert site.replacements(unreliable="2") == {ip("web-1")}
    assert site.replacements("web-2", unreliable="2") == {ip("web-1")}
    site.put("web", "web-2 web-3")
    assert site.replacements(unreliable="2") == {ip("web-2")}
    assert not site.replacements("web-2", unreliable="2")
    assert not site.replacements(failed="", unreliable="2 3")


def test_the_rules_are_bounded(site, monkeypatch):
    monkeypatch.setattr(replacement_pods, "PORTS_MAX", 1)
    site.put("web", " ".join(f"web-{node}" for node in range(1, 100)))
    redirects = site.redirects(failed="2 3")
    assert [len(backends) for backends in redirects.backends.values()] == [replacement_pods.REPLACEMENTS_MAX]


def add_load_balancer(site, name, pods):
    site.world = a_world("1 2 3", *site.world.services.values(), a_service(name, ready_on="1"), me="1")
    site.put(name, pods, type="LoadBalancer", ports=[{"port": 80}, {"port": 443}])


@pytest.mark.parametrize(
    ("name", "metadata", "is_client"),
    [
        ("prometheus", {}, False),
        ("prometheus-ingress", {"labels": {"app.kubernetes.io/instance": "traefik"}}, False),
        ("prometheus", {"annotations": {ANNOTATION: "true"}}, False),
        ("traefik", {}, True),
        ("edge", {"labels": {"app.kubernetes.io/name": "ingress-nginx"}}, True),
        ("rke2-ingress-nginx-controller", {"labels": {"app.kubernetes.io/name": "rke2-ingress-nginx"}}, True),
        ("edge", {"labels": {"app": "istio-ingressgateway"}}, True),
        ("edge", {"labels": {"gateway.networking.k8s.io/gateway-name": "edge"}}, True),
        ("edge", {"annotations": {INGRESS_CONTROLLER: "true"}}, True),
        ("traefik", {"annotations": {INGRESS_CONTROLLER: "false"}}, False),
    ],
)
def test_only_a_known_ingress_controller_is_a_client(site, name, metadata, is_client):
    add_load_balancer(site, name, "other-1")
    site.describe(name, **metadata)
    assert ((ip("other-1"), ip("web-3")) in site.redirects().pairs) == is_client


@pytest.mark.parametrize(("app", "is_client"), [("rke2-traefik", True), ("prometheus", False)])
def test_a_hand_written_service_is_known_by_its_selector(site, app, is_client):
    add_load_balancer(site, "edge", "other-1")
    site.put("edge", "other-1", type="LoadBalancer", selector={"app.kubernetes.io/name": app})
    assert ((ip("other-1"), ip("web-3")) in site.redirects().pairs) == is_client


@pytest.mark.parametrize("path", ["docs/examples/traefik.yaml", "manifests/ingress-nginx/20-controller.yaml"])
def test_the_ingress_controllers_of_the_manual_need_no_annotation(path):
    documents = yaml.safe_load_all((Path(__file__).parents[5] / path).read_text(encoding="utf-8"))
    (service,) = (document for document in documents if document["kind"] == "Service")
    assert pod_clients.is_ingress_controller(cache_transform.SERVICES.from_mapping(service))


def test_one_service_of_a_pod_shows_that_it_is_an_ingress_controller_and_any_can_decline(site):
    add_load_balancer(site, "internal", "ingress-1")
    assert site.redirects().client_services == {"default/ingress", "default/internal"}
    site.describe("internal", annotations={INGRESS_CONTROLLER: "false"})
    assert not site.redirects().pairs


def test_the_clients_are_bounded_and_other_pods_take_no_room(site, monkeypatch):
    monkeypatch.setattr(pod_clients, "CLIENTS_MAX", 1)
    add_load_balancer(site, "app", "other-1")
    assert site.redirects().pairs == {(ip("ingress-1"), ip("web-3"))}
    site.describe("app", annotations={INGRESS_CONTROLLER: "true"})
    assert {client for client, _ in site.redirects().pairs} == {ip("other-1")}


def test_a_client_can_opt_out(site):
    assert site.replacements()
    site.put("ingress", "ingress-1 ingress-2", type="LoadBalancer", setting="false")
    assert not site.replacements()
    site.put("ingress", "ingress-1 ingress-2", type="LoadBalancer")
    assert site.replacements()


def test_a_mark_reads_only_its_own_slices(site):
    site.redirects()
    site.put("web", "web-1 web-2 web-3!")
    site.read_pods()
    site.slices_read = 0
    site.table.update(site.world, {"3"}, set())
    assert site.slices_read == 1


@pytest.mark.parametrize("address", ["198.18.2.02", "web.example"])
def test_an_address_that_is_no_ip_is_left_out(site, address):
    site.put("web", "web-1 web-2 web-3", addresses={"web-2": address})
    assert site.replacements() == {ip("web-1")}
    site.put("web", "web-1 web-2 web-3", addresses={"web-3": address})
    assert not site.redirects().backends
    site.put("web", "web-1 web-2 web-3")
    site.put("ingress", "ingress-1", type="LoadBalancer", addresses={"ingress-1": address})
    assert not site.redirects().backends
    assert site.failures.total == 0


def test_an_internal_error_leaves_the_external_ips_redirected(site):
    site.put("ingress", "ingress-1 ingress-3", type="LoadBalancer", ports=[{"port": 80}])
    site.read_pods()
    site.services["default/web"] = "no Service"
    avoider = Avoider(site, site.table)
    avoider.step(site.world, a_table(members={"2"}, silent={"3"}), 0)
    assert avoider.redirects.backends
    assert not avoider.redirects.pods.backends


def test_an_unrelated_change_reads_only_its_own_slices(site):
    site.redirects()
    site.put("other", "other-1 other-2")
    site.slices_read = 0
    site.table.update(site.world, {"3"}, set())
    assert site.slices_read == 1


def test_a_change_to_a_service_of_the_failed_node_reads_no_unrelated_slices(site):
    for number in range(50):
        site.put(f"unrelated-{number}", "other-2")
    site.redirects()
    site.put("web", "web-1 web-2 web-3 web-4")
    site.read_pods()
    site.slices_read = 0
    assert ip("web-4") in site.replacements()
    assert site.slices_read < 20


@pytest.mark.parametrize("seed", range(3))
def test_the_redirects_after_many_changes_are_those_of_a_search_of_all_services(site, seed):
    chance = random.Random(seed)  # noqa: S311 - repeatable
    pods = [f"{workload}-{node}" for workload in ("web", "other") for node in "234"]
    results = set()
    nodes = {"failed": "3", "unreliable": ""}
    for step in range(60):
        if chance.random() < 0.1:
            nodes = {"failed": chance.choice("34"), "unreliable": chance.choice(["", "2"])}
        claims_lost_ip = {"other-2": ip("web-3")} if chance.random() < 0.2 else None
        endpoints = chance.sample(pods, chance.randrange(4))
        site.put(chance.choice(["web", "second", "third"]), " ".join(endpoints), addresses=claims_lost_ip)
        redirects = site.redirects(**nodes)
        fresh = copy.copy(site.table)
        fresh.reset()
        assert redirects == fresh.update(site.world, {nodes["failed"]}, set(nodes["unreliable"])), step
        results.add(frozenset(redirects.backends))
    assert len(results) > 2


def test_one_pod_of_each_workload_is_read_and_again_once_it_is_gone(site):
    site.put("web", "web-1 web-2 web-3 other-2")
    site.put("single", "other-1")
    site.put("peers", "other-1 other-2", clusterIP="None")
    site.read_pods()
    assert site.reads == ["ingress-1", "web-1", "other-2"]
    site.put("web", "web-2 web-3 other-2")
    site.read_pods()
    assert site.reads[3:] == ["web-2"]


def test_pods_without_an_owner_are_read_one_by_one(site):
    site.pods["web"] = {}
    site.read_pods()
    assert site.reads == ["ingress-1", "web-1", "web-2", "web-3"]


def test_the_pods_of_a_dns_service_are_read_first(site):
    site.put("resolver", "other-1 other-2", ports=[{"protocol": "UDP", "port": 53}])
    site.read_pods()
    assert site.reads == ["other-1", "ingress-1", "web-1"]


def with_fault(world, fault):
    return replace(world, cluster=replace(world.cluster, health={"3": NodeHealth(faults=(fault,))}))


def test_open_connections_outlast_a_pause_and_the_redirect_ends_when_the_pod_answers(site):
    site.read_pods()
    avoider = Avoider(site, site.table)
    silent = a_table(members={"2"}, silent={"3"})
    to_pod = (Client(ip("ingress-1"), "tcp", 80), ip("web-3"))
    assert to_pod not in avoider.step(site.world, silent, 0)
    assert avoider.redirects.pods.backends
    assert to_pod in avoider.step(site.world, silent, FORWARD_TO_LOST_S)
    avoider.step(site.world, a_table(members={"2"}, answering={"3"}), 3, old_ips_in_use={ip("web-3")})
    assert not avoider.redirects.pods.backends


@pytest.mark.parametrize(("fault", "is_replaced"), [(UNRELIABLE_LINK, True), (Fault(Check.NOT_FORWARDING), False)])
def test_a_live_node_keeps_its_open_connections(site, fault, is_replaced):
    site.read_pods()
    avoider = Avoider(site, site.table)
    world = with_fault(site.world, fault)
    for now in (0, 100):
        assert not avoider.step(world, a_table(members={"2", "3"}), now)
    assert bool(avoider.redirects.pods.backends) == is_replaced
