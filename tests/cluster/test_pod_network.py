"""A node that loses flannel's tunnel is named, and no node is named for less, on a site with default-deny policies."""

import asyncio
import time

import pytest

from lab.clients.kubectl import CommandError
from lab.harness import events
from lab.harness.testbed import Testbed
from lab.network.topology import Cni
from lab.waiting import wait_for
from tests.cluster.speakers import logs
from tests.cluster.steering import owner
from tests.support.downloads import CNI
from tests.support.marks import long, recommended

HEALTHY_S = 15 * 60


@pytest.fixture
def site(cluster):
    """Only `Local` Services, whose forwarding checks pass on a node that reaches no other node's Pods."""
    cluster.kubectl("delete", "service/web")
    cluster.kubectl("delete", "events", "--all-namespaces", "--field-selector=reason=NodeImpaired")
    bed = Testbed(cluster, ["l2-local"])
    bed.deny_by_default()
    yield bed
    cluster.kubectl("delete", "networkpolicies", "--all")


def named_by_events(cluster):
    impairments = cluster.items("/api/v1/events?fieldSelector=reason=NodeImpaired")
    return {event["involvedObject"]["name"] for event in impairments if "Pod network" in event["message"]}


def wait_until_all_reach_pods(site):
    """Until its first answer, a new node is excused."""

    def states():
        statuses = asyncio.run(site.speaker_statuses())
        return {node: status["probes"]["pod_network"].get("IPv4") for node, status in statuses.items()}

    wait_for(lambda: states() == dict.fromkeys(site.nodes, "reachable"), "Pods of other nodes to answer every node")


@pytest.mark.skipif(CNI is not Cni.FLANNEL, reason="only flannel has a tunnel device")
def test_a_node_without_its_vxlan_device_is_named_and_keeps_its_ip(site):
    cluster = site.cluster
    ip = site.ips["l2-local"]
    victim = owner(cluster, ip)
    flannel = cluster.service(victim, "flannel")

    wait_until_all_reach_pods(site)
    flannel.stop()
    cluster.run(victim, "ip", "link", "delete", "flannel.1")
    assert wait_for(lambda: named_by_events(cluster), "the Event", retry=CommandError) == {victim}

    for command in (["doctor"], ["explain", "svc/l2-local"]):
        output = cluster.lbctl(*command).stdout
        assert "LB094" in output
        assert "CNI" in output
    assert owner(cluster, ip) == victim

    flannel.start()
    wait_for(lambda: "LB094" not in cluster.lbctl("doctor").stdout, "the finding to end")


@long
@recommended
@pytest.mark.skipif(CNI is Cni.BRIDGE, reason="the bridge network has no daemon")
def test_no_node_is_named_in_a_rolling_update_a_restart_of_the_cni_a_boot_or_fifteen_minutes(site):
    cluster = site.cluster
    ends_at = time.monotonic() + HEALTHY_S

    events.update(site, "web")
    site.wait_ready()
    for node in cluster.nodes:
        cluster.service(node, CNI).restart()
    with cluster.hosts["n2"].own_uptime(), events.power_off(site, "n2"):
        wait_for(lambda: not site.nodes_usable(), "the Node to be not Ready", retry=CommandError)
    site.wait_ready()
    time.sleep(max(0, ends_at - time.monotonic()))

    wait_until_all_reach_pods(site)
    assert not named_by_events(cluster)
    assert "PodNetworkUnreachable" not in logs(cluster)
