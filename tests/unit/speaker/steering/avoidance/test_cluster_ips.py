"""Which connections to cluster IPs avoid a node. This node is 1, and a Pod named X-N runs on node N."""

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from metallb_py.kernel.netfilter.flows import Frontend
from speaker.decide.failover_scope import Scope
from speaker.decide.health import UNRELIABLE_LINK, Check, Fault, NodeHealth
from speaker.decide.world import Node, TrafficPolicy
from speaker.steering.avoidance.avoider import Avoider
from speaker.steering.avoidance.redirects import Redirects
from speaker.steering.avoidance.service_ips import cluster_ips
from tests.support.builders_speaker import a_service, a_world
from tests.unit.speaker.ingress_site import ON_HOST, REPLICA, STATEFUL, WITH_CLAIM, Site, ip
from tests.unit.speaker.peers import a_table

CLUSTER_IP = ip_address("10.96.0.80")
LIVE = {ip("web-1"), ip("web-2")}
CLAIM_ON_HOST = REPLICA | {"spec": WITH_CLAIM["spec"] | ON_HOST["spec"]}


class TwoTiers(Site):
    """Node 3 is dead, unless a test changes `peers`."""

    def __init__(self, scope=Scope.ALL):
        super().__init__(scope)
        self.avoider = Avoider(self, self.table)
        self.peers = a_table(members="2", silent="3")
        self.serve()

    def serve(self, name="web", pods="web-1 web-2 web-3", *, port=80, protocol="TCP", **settings):
        settings.setdefault("clusterIP", str(CLUSTER_IP))
        self.put(name, pods, port=port, protocol=protocol, ports=[{"protocol": protocol, "port": port}], **settings)
        self.avoider.changed([f"default/{name}"])

    def settle(self, now=0):
        """Return the flows to delete."""
        self.read_pods()
        for _ in range(100):
            doomed = self.avoider.step(self.world, self.peers, now)
            if not self.avoider.is_busy:
                return doomed
        raise AssertionError("the avoider stays busy")

    def chosen(self, address=CLUSTER_IP):
        self.settle()
        assert self.failures.total == 0
        return {pod for pod, _ in self.avoider.redirects.all_backends.get(Frontend(address, "tcp", 80), ())}


@pytest.fixture
def site():
    return TwoTiers()


def test_both_cluster_ips_lead_to_live_pods_until_the_node_returns(site):
    site.serve(pods="web-1 web-2 web-3!", versions=(4, 6), clusterIPs=[str(CLUSTER_IP), "fd00::80"])
    assert site.chosen() == LIVE
    assert site.chosen(ip_address("fd00::80")) == {ip("web-1", 6), ip("web-2", 6)}
    assert len(site.avoider.redirects.all_own_only) == 2
    site.peers = a_table(members="2", answering="3")
    assert not site.chosen()
    site.peers = a_table(members="23")
    site.serve(pods="web-1 web-2 web-3", versions=(4, 6), clusterIPs=[str(CLUSTER_IP), "fd00::80"])
    site.settle()
    assert site.avoider.redirects == Redirects()


@pytest.mark.parametrize(
    "settings",
    [
        {"setting": "false"},
        {"clusterIP": "None"},
        {"internalTrafficPolicy": "Local", "type": "LoadBalancer"},
        {"sessionAffinity": "ClientIP"},
        {"publishNotReadyAddresses": True},
        {"hints": {"forZones": [{"name": "a"}]}},
        {"pods": "web-2! web-3"},
    ],
)
def test_a_service_is_left_to_kube_proxy(site, settings):
    assert site.chosen()
    site.serve(**settings)
    assert not site.chosen()


def test_source_ranges_do_not_concern_a_cluster_ip(site):
    site.serve(loadBalancerSourceRanges=["192.0.2.0/24"])
    assert site.chosen() == LIVE


def test_another_service_of_the_pod_can_opt_it_out(site):
    assert site.chosen()
    site.serve("metrics", port=9090, setting="false")
    assert not site.chosen()
    site.serve("metrics", "", port=9090, setting="false")
    assert site.chosen()


@pytest.mark.parametrize(
    ("pod", "setting", "is_avoided"),
    [
        (STATEFUL, None, False),
        (STATEFUL, "true", True),
        (WITH_CLAIM, None, False),
        (ON_HOST, None, True),
        (CLAIM_ON_HOST, None, False),
        (None, None, False),
    ],
)
def test_only_a_pod_that_fast_failover_would_mark_is_avoided(site, pod, setting, is_avoided):
    site.pods["web"] = pod
    site.serve(setting=setting)
    assert bool(site.chosen()) == is_avoided


def test_a_stateful_pod_stays_in_use_beside_an_avoided_one(site):
    site.pods["other"] = STATEFUL
    site.serve(pods="web-2 web-3 other-3")
    assert site.chosen() == {ip("web-2"), ip("other-3")}


def test_the_scope_of_fast_failover_applies():
    assert not TwoTiers(Scope.LOAD_BALANCER).chosen()


@pytest.mark.parametrize("fault", [UNRELIABLE_LINK, Fault(Check.NOT_FORWARDING), Fault(Check.KUBE_PROXY_STARTING)])
def test_a_live_node_stays_in_use(site, fault):
    site.peers = a_table(members="23")
    site.world = replace(site.world, cluster=replace(site.world.cluster, health={"3": NodeHealth((fault,))}))
    assert not site.chosen()


def test_a_node_that_shuts_down_is_avoided(site):
    site.peers = a_table(members="23")
    site.world = a_world("1 2 3", me="1", node={"3": Node("3", shutting_down=True)})
    assert site.chosen() == LIVE


def test_only_dns_flows_are_deleted(site):
    site.serve("dns", port=53, protocol="UDP")
    site.serve("zones", port=53)
    site.serve("game", port=7777, protocol="UDP")
    site.settle()
    assert len(site.avoider.redirects.cluster_ips.backends) == 4
    through_cluster_ip = {(origin, pod) for origin, pod in site.settle(now=30) if origin.address == CLUSTER_IP}
    assert through_cluster_ip == {(Frontend(CLUSTER_IP, "udp", 53), ip("web-3"))}


def test_external_ips_do_not_wait_for_cluster_ips(site):
    site.put("ingress", "ingress-1 ingress-3", type="LoadBalancer", ports=[{"port": 80}])
    site.read_pods()
    site.avoider.step(site.world, site.peers, 0)
    assert site.avoider.redirects.backends
    assert not site.avoider.redirects.cluster_ips.backends
    assert site.chosen() == LIVE


def test_without_room_for_all_dns_and_the_smallest_services_are_redirected(site, monkeypatch):
    monkeypatch.setattr(cluster_ips, "TARGETS_MAX", 6)
    site.serve("zones", "web-1 web-2 web-3 other-1", port=53, protocol="UDP")
    site.serve("xs", "web-2 web-3", port=81)
    site.settle()
    assert site.avoider.redirects.cluster_ips.services == {"default/zones", "default/xs"}
    assert site.avoider.redirects.cluster_ips.problem.endswith(": default/web")


def test_a_service_that_is_too_large_is_reported_until_it_shrinks(site, monkeypatch):
    monkeypatch.setattr(cluster_ips, "SERVICE_TARGETS_MAX", 2)
    assert not site.chosen()
    assert site.avoider.redirects.cluster_ips.problem.endswith(": default/web")
    site.serve(pods="web-2 web-3")
    assert site.chosen()
    assert not site.avoider.redirects.cluster_ips.problem


def test_nothing_is_redirected_if_pods_could_get_another_source_ip(site):
    site.avoider = Avoider(site, site.table, proxy_objection=lambda: "masqueradeAll")
    assert not site.chosen()
    assert site.avoider.redirects.cluster_ips.problem == "masqueradeAll"


@pytest.mark.parametrize("has_successor", [True, False])
def test_a_pod_stays_in_use_if_its_mark_would_leave_an_ip_unannounced(site, has_successor):
    service = replace(a_service("web", ready_on="2 3"), policy=TrafficPolicy.LOCAL)
    site.world = a_world("1 2 3", service, me="1", node={"2": Node("2", network_unavailable=not has_successor)})
    site.serve(pods="web-2 web-3", type="LoadBalancer", externalTrafficPolicy="Local")
    assert bool(site.chosen()) == has_successor


def test_an_internal_error_ends_only_the_redirects_of_cluster_ips(site):
    assert site.chosen()
    site.serve(clusterIP="no IP")
    site.settle()
    assert site.failures.total == 1
    assert site.avoider.redirects.pods.backends
    assert not site.avoider.redirects.cluster_ips.backends


def test_one_of_two_nodes_uses_its_own_pods(site):
    site.world = a_world("1 3", me="1")
    site.peers = a_table(members="", silent="3")
    site.serve(pods="web-1 web-3")
    assert site.chosen() == {ip("web-1")}


def test_a_node_that_finds_both_others_silent_leaves_cluster_ips_to_kube_proxy(site):
    site.peers = a_table(members="", silent="23")
    assert not site.chosen()
