"""Maintenance, a rolling update, a rollout and a joining node break no TCP connection and move no UDP flow, in any mode.

Layer 2 has a site of its own, because with a BGPPeer its UDP flows are searched for on all nodes.
"""

import time
from contextlib import ExitStack

import pytest

from config.rules import ROUTE_FAILOVER
from lab.clients.kubectl import custom_resource
from lab.cluster.with_containers import assign_pod_cidrs
from lab.harness import events, workloads
from lab.harness.testbed import bgp_peer
from lab.routers import fabric
from lab.routers.model import Kind
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.steering.forwarding.lap.ips import SETTLE_S
from tests.cluster.filtered_site import (
    OFF_LINK,
    ON_LINK,
    POWER_CUT_MAX_S,
    VICTIM,
    FilteredSite,
    PlainBgpSite,
    echo_container,
    maintain,
    roll_out,
)
from tests.cluster.gateways import change_default_routes
from tests.support.marks import long

pytestmark = [long, pytest.mark.timeout(1800)]

ROLLING = "rolling"
"""A Deployment with one Pod, which after SIGTERM serves for as long as it gets requests."""
UPDATED = (ROLLING, "rolling-shares")


class Layer2Site(FilteredSite):
    """The Services whose names end in `shares` have direct server return."""

    shared = ("local", "cluster", "local-shares")

    def advertise(self):
        super().advertise()
        direct = {DIRECT_RETURN: "true"}
        self.expose("local-shares", "echo", "Local", ON_LINK, annotations=direct)
        self.expose(ROLLING, ROLLING, "Local", ON_LINK)
        self.expose("rolling-shares", ROLLING, "Local", ON_LINK, annotations=direct)

    def settle(self):
        """An IP cannot move without its new owner's knowledge, so there is nothing to wait for."""


class BgpSite(PlainBgpSite):
    """The Services whose names end in `shares` have route failover, and the others plain BGP."""

    shared = ("local", "cluster", "local-shares")

    def __init__(self, cluster, switch, router):
        super().__init__(cluster, switch)
        self.router = router

    def peer(self):
        self.cluster.set_routers(fabric.configurations(self.topology, kinds=[self.router]))
        self.cluster.route_through_first_router()
        without_label = {"matchExpressions": [{"key": "failover", "operator": "DoesNotExist"}]}
        plain = custom_resource("BGPAdvertisement", "plain", serviceSelectors=[without_label])
        failover = custom_resource("BGPAdvertisement", "failover", serviceSelectors=[{"matchLabels": {"failover": "true"}}])
        failover["metadata"]["annotations"] = {ROUTE_FAILOVER: "true"}
        self.configure([bgp_peer(self.cluster, dualStackAddressFamily=True), plain, failover])

    def advertise(self):
        super().advertise()
        failover = {"failover": "true"}
        self.expose("local-shares", "echo", "Local", OFF_LINK, labels=failover)
        self.expose(ROLLING, ROLLING, "Local", OFF_LINK)
        self.expose("rolling-shares", ROLLING, "Local", OFF_LINK, labels=failover)

    def wait_until_calm(self):
        wait_for(self.all_send_one_med, "route failover on all nodes")
        super().wait_until_calm()

    def settle(self):
        """Wait until new UDP flows stay where they arrive, unless the speakers see a change."""
        time.sleep(SETTLE_S)


def update(site):
    """The Pod is replaced by one on another node, and ends only after the measurement."""
    updated_ips = [ip for name in UPDATED for ip in site.ips[name]]
    wait_for(lambda: all(map(site.enters_at_victim, updated_ips)), f"the traffic to enter at {VICTIM}")
    with site.measure("rolling update", names=UPDATED):
        events.update(site, ROLLING, "n2")
        wait_for(lambda: not any(map(site.enters_at_victim, updated_ips)), "the IPs to move")
    site.wait_for_pods()


def join(site):
    """The victim leaves the cluster, and then registers as a new Node."""
    cluster = site.cluster
    with ExitStack() as absence:
        absence.enter_context(events.reboot(site, VICTIM))
        cluster.kubectl("delete", "node", VICTIM)
        cluster.kubectl("delete", "pods", "--all-namespaces", f"--field-selector=spec.nodeName={VICTIM}", "--force")
        site.settle()
        with site.measure("join", lost_s=POWER_CUT_MAX_S):
            absence.close()
            change_default_routes(site, VICTIM, "replace")
            assign_pod_cidrs(cluster)
            cluster.wait_nodes()
            cluster.wait_installed()
            site.wait_for_pods()
            site.wait_until_calm()


def play_planned_work(site):
    container = echo_container(ROLLING, pre_stop_s=None)
    site.cluster.apply(workloads.workload("Deployment", container, preferred_node=VICTIM, grace_period_s=300))
    site.install()
    site.settle()
    update(site)  # It unsettles only its own IPs.
    maintain(site)
    roll_out(site, names=site.shared)
    join(site)
    site.remove()


def test_planned_work_breaks_nothing_in_layer_2_mode(empty_cluster, switch):
    site = Layer2Site(empty_cluster, switch)
    play_planned_work(site)
    assert site.faults == []


@pytest.mark.needs("bird", "vtysh")
@pytest.mark.parametrize("router", [Kind.BIRD, Kind.FRR])
def test_planned_work_breaks_nothing_with_bgp(empty_cluster, switch, router):
    site = BgpSite(empty_cluster, switch, router)
    play_planned_work(site)
    assert site.faults == []
