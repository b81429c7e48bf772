"""Each Service's redirects end by themselves. This node is 1, node 3 is dead, and a Pod named X-N runs on node N."""

import math
from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from metallb_py.kernel.netfilter.flows import Frontend
from speaker.decide.health import UNRELIABLE_LINK, NodeHealth, PreemptDelay, PreemptState
from speaker.steering.avoidance.avoider import Avoider
from tests.support.builders_speaker import VIP
from tests.unit.speaker.ingress_site import Site, ip
from tests.unit.speaker.peers import a_table

EXTERNAL_IP = Frontend(VIP, "tcp", 80)
CLUSTER_IP = Frontend(ip_address("10.96.0.80"), "tcp", 80)
POD_IP = Frontend(ip("web-3"), "tcp", 80)
NEW_IP = ip("web-33")


class Outage(Site):
    """The Service `other` publishes its Pod on node 3 for ever."""

    def __init__(self):
        super().__init__()
        self.avoider = Avoider(self, self.table)
        self.peers = a_table(members="2", silent="3")
        self.api_was_down_at = -math.inf
        self.serve("other", "other-1 other-3!", publishNotReadyAddresses=True)
        self.set_ingress("ingress-1 ingress-3")
        self.set_web("web-1 web-2 web-3")

    def serve(self, name, pods, *, port=80, **spec):
        self.put(name, pods, port=port, ports=[{"port": port}], **spec)
        self.avoider.changed([f"default/{name}"])

    def set_ingress(self, pods):
        self.serve("ingress", pods, type="LoadBalancer")

    def set_web(self, pods, **more):
        self.serve("web", pods, clusterIP=str(CLUSTER_IP.address), **more)

    def rejoin(self, *, after_boot):
        self.peers = a_table(members="23")
        health = {"3": NodeHealth(preempt_delay=PreemptDelay(PreemptState.AFTER_BOOT))} if after_boot else {}
        self.world = replace(self.world, cluster=replace(self.world.cluster, health=health))

    def backends(self, frontend):
        return {address for address, _ in self.avoider.redirects.all_backends[frontend]}

    def redirected(self, now, **facts):
        self.read_pods()
        for _ in range(5):
            self.avoider.step(self.world, self.peers, now, api_was_down_at=self.api_was_down_at, **facts)
        assert not self.avoider.is_busy
        assert self.failures.total == 0
        return self.avoider.redirects.all_backends.keys() & {EXTERNAL_IP, CLUSTER_IP, POD_IP}


@pytest.fixture
def site():
    outage = Outage()
    assert outage.redirected(0) == {EXTERNAL_IP, CLUSTER_IP, POD_IP}
    return outage


@pytest.mark.parametrize("ingress", ["ingress-1 ingress-3!", "ingress-1"], ids=["not ready", "deleted"])
def test_each_service_lapses_a_minute_after_its_own_endpoints(site, ingress):
    site.set_ingress(ingress)
    site.redirected(10)
    site.set_web("web-1 web-2 web-3!")
    site.redirected(50)
    assert site.redirected(69) == {EXTERNAL_IP, CLUSTER_IP, POD_IP}
    assert site.avoider.wake_at == 70
    assert site.redirected(70) == {CLUSTER_IP, POD_IP}
    assert site.redirected(110) == set()
    assert site.avoider.in_use == {"3"}


def test_a_redirect_stays_while_kube_proxy_uses_the_endpoint(site):
    assert site.redirected(3600) == {EXTERNAL_IP, CLUSTER_IP, POD_IP}


def test_other_changes_neither_prolong_nor_revive_a_redirect(site):
    for now in range(0, 100, 10):
        site.set_web("web-1 web-2 web-3!" if now % 20 else "web-2 web-3!")
        assert (CLUSTER_IP in site.redirected(now)) is (now < 60)


def test_an_endpoint_that_is_ready_again_is_avoided_again(site):
    site.set_web("web-1 web-2 web-3!")
    site.redirected(0)
    assert site.redirected(60) == {EXTERNAL_IP}
    site.set_web("web-1 web-2 web-3")
    assert site.redirected(61) == {EXTERNAL_IP, CLUSTER_IP, POD_IP}


def test_a_second_outage_has_its_own_minute(site):
    site.set_web("web-1 web-2 web-3!")
    site.redirected(0)
    site.redirected(60)
    site.peers = a_table(members="23")
    site.redirected(61)
    site.peers = a_table(members="2", silent="3")
    assert CLUSTER_IP in site.redirected(62)
    assert CLUSTER_IP not in site.redirected(125)


def test_another_service_of_the_same_pod_prolongs_only_its_own_port(site):
    site.serve("mesh", "web-1 web-3!", port=9094, publishNotReadyAddresses=True)
    site.set_web("web-1 web-2 web-3!")
    site.redirected(0)
    assert site.redirected(60) == {EXTERNAL_IP}


def test_a_headless_service_keeps_no_host_watched(site):
    site.serve("other", "other-1 other-3!", clusterIP="None", publishNotReadyAddresses=True)
    site.set_ingress("ingress-1 ingress-3!")
    site.set_web("web-1 web-2 web-3!")
    site.redirected(1)
    assert site.avoider.in_use == set()


def test_a_redirect_around_an_unreliable_node_lapses_too():
    site = Outage()
    site.peers = a_table(members="23")
    health = {"3": NodeHealth((UNRELIABLE_LINK,))}
    site.world = replace(site.world, cluster=replace(site.world.cluster, health=health))
    site.set_ingress("ingress-1 ingress-3!")
    assert site.redirected(0) == {EXTERNAL_IP, POD_IP}
    assert site.redirected(60) == {POD_IP}


def test_nothing_expires_during_an_api_outage_or_the_backoff_after_it(site):
    site.set_web("web-1 web-2 web-3!")
    for now in (0, 60, 600):
        site.api_was_down_at = now
        assert site.redirected(now) == {EXTERNAL_IP, CLUSTER_IP, POD_IP}
    assert site.redirected(719) == {EXTERNAL_IP, CLUSTER_IP, POD_IP}
    assert site.redirected(720) == {EXTERNAL_IP}


def test_an_api_outage_revives_no_redirect(site):
    site.set_web("web-1 web-2 web-3!")
    site.redirected(0)
    site.redirected(60)
    site.api_was_down_at = 61
    site.set_ingress("ingress-1 ingress-3!")
    site.redirected(61)
    assert site.redirected(130) == {EXTERNAL_IP}


def test_a_deleted_pod_is_avoided_for_another_minute(site):
    site.set_web("web-1 web-2")
    assert site.redirected(10) == {EXTERNAL_IP, CLUSTER_IP, POD_IP}
    assert site.redirected(70) == {EXTERNAL_IP}


def test_a_node_that_returns_without_a_boot_gets_its_clients_back_at_once(site):
    site.rejoin(after_boot=False)
    assert site.redirected(30) == set()
    assert site.avoider.avoided == {}


def test_the_old_ip_of_a_booted_pod_leads_to_the_current_endpoints_until_it_expires(site):
    site.rejoin(after_boot=True)
    site.redirected(30)
    assert site.backends(POD_IP) == site.backends(CLUSTER_IP) == {ip("web-1"), ip("web-2")}

    site.set_web("web-1 web-2! web-3", addresses={"web-3": NEW_IP})
    site.redirected(35)
    site.rejoin(after_boot=False)
    assert site.redirected(94) >= {CLUSTER_IP, POD_IP}
    assert site.backends(POD_IP) == site.backends(CLUSTER_IP) == {ip("web-1"), NEW_IP}
    assert site.avoider.avoided == {"3": "has lost Pods"}

    assert site.redirected(95) == set()
    assert site.avoider.avoided == {}
    assert site.avoider.wake_at is None


def test_an_old_ip_that_another_service_lists_is_redirected_only_behind_the_cluster_ip(site):
    site.rejoin(after_boot=True)
    site.set_web("web-1 web-2 web-3", addresses={"web-3": NEW_IP})
    site.serve("other", "other-1 other-3!", addresses={"other-3": POD_IP.address})
    assert site.redirected(30) & {CLUSTER_IP, POD_IP} == {CLUSTER_IP}
    assert POD_IP.address not in site.backends(CLUSTER_IP)


def test_a_boot_revives_no_redirect_that_has_expired(site):
    site.set_web("web-1 web-2 web-3!")
    site.redirected(0)
    site.redirected(60)
    site.rejoin(after_boot=True)
    site.set_web("web-1 web-2 web-3", addresses={"web-3": NEW_IP})
    assert site.redirected(300).isdisjoint({CLUSTER_IP, POD_IP})


def test_a_boot_that_no_speaker_reports_shows_in_the_slices_after_an_api_outage(site):
    site.api_was_down_at = 29
    site.redirected(29)
    site.rejoin(after_boot=False)
    assert site.redirected(30) == set()
    site.set_web("web-1 web-2 web-3!")
    assert site.redirected(35) == {CLUSTER_IP, POD_IP}
    site.set_web("web-1 web-2 web-3", addresses={"web-3": NEW_IP})
    assert site.redirected(148) == {CLUSTER_IP, POD_IP}
    assert site.redirected(149) == set()
    assert site.avoider.caches.is_empty


def test_a_pod_with_another_pods_old_ip_is_redirected_to_its_own_workload(site):
    site.rejoin(after_boot=True)
    site.serve("other", "other-1 other-3", addresses={"other-3": POD_IP.address})
    site.set_web("web-1 web-2 web-3", addresses={"web-3": NEW_IP})
    assert POD_IP not in site.redirected(30)
    site.rejoin(after_boot=False)
    site.peers = a_table(members="2", silent="3")
    site.redirected(40)
    assert site.backends(POD_IP) == {ip("other-1")}


def test_a_booted_pod_that_becomes_ready_with_its_old_ip_is_used_again(site):
    site.rejoin(after_boot=True)
    site.set_web("web-1 web-2 web-3!")
    assert site.redirected(30) >= {CLUSTER_IP, POD_IP}
    site.set_web("web-1 web-2 web-3")
    assert site.redirected(35).isdisjoint({CLUSTER_IP, POD_IP})


def test_old_ips_are_left_alone_if_the_api_server_goes_only_after_their_nodes_return(site):
    site.rejoin(after_boot=True)
    site.set_web("web-1 web-2 web-3", addresses={"web-3": NEW_IP})
    assert site.redirected(30) >= {CLUSTER_IP, POD_IP}
    site.api_was_down_at = 40
    assert site.redirected(40).isdisjoint({CLUSTER_IP, POD_IP})


def test_old_ips_are_left_alone_while_the_watch_hangs_beside_a_dead_node_without_pods(site):
    site.rejoin(after_boot=True)
    site.peers = a_table(members="23", silent="4")
    assert site.redirected(30) >= {CLUSTER_IP, POD_IP}
    assert site.redirected(31, watch_is_stale=True).isdisjoint({CLUSTER_IP, POD_IP})
