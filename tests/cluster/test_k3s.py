"""metallb-py on the real k3s that METALLB_K3S names. The benchmark `outage` has the timings."""

import time

import pytest

from lab.cluster import k3s
from lab.cluster.with_containers import running
from lab.harness import k3s_events
from lab.harness.client import clean_for_s
from lab.harness.testbed import Testbed, install
from lab.network.topology import CLIENT
from lab.supervision import cleanup
from lab.waiting import wait_for
from tests.cluster.services import assert_maintenance_breaks_nothing

pytestmark = [pytest.mark.offered("k3s in METALLB_K3S"), pytest.mark.needs("root")]

SERVER = "n1"
AGENT = "n2"
TARGET = "l2-cluster"
TIMEOUT_S = 5
"""For a request, so that a busy machine fails none."""


@pytest.fixture(scope="module")
def bed(tmp_path_factory):
    with running(tmp_path_factory.mktemp("k3s"), k3s=True) as cluster:
        install(cluster)
        cluster.deploy_web()
        yield Testbed(cluster, [TARGET])
    assert cleanup.leftovers(cluster.paths) == []


def wait_until_served(bed, traffic):
    bed.wait_ready()
    since = time.monotonic()
    wait_for(lambda: clean_for_s(traffic, since, TIMEOUT_S) >= 1, "all requests to succeed")


def test_maintenance_breaks_no_connection(bed):
    assert_maintenance_breaks_nothing(bed.cluster, bed.ips[TARGET])


@pytest.mark.parametrize("node", [SERVER, AGENT])
def test_a_restart_of_k3s_keeps_the_containers_and_fails_no_request(bed, node):
    host = bed.cluster.hosts[node]
    with bed.traffic([TARGET], clean_s=1, timeout_s=TIMEOUT_S) as traffic:
        began_at = time.monotonic()
        old_process = host.services()[k3s.SERVICE]
        containers = host.pids()
        k3s_events.restart(bed.cluster, node)
        wait_until_served(bed, traffic)

    assert host.services()[k3s.SERVICE] != old_process
    assert containers
    assert host.pids() == containers
    assert not bed.client.failed(TARGET, began_at)


def test_killall_leaves_a_host_that_answers_and_the_service_recovers_without_it(bed):
    cluster = bed.cluster
    with bed.traffic([TARGET], clean_s=1, timeout_s=TIMEOUT_S) as traffic, k3s_events.kill_all(cluster, AGENT):
        killed_at = time.monotonic()
        assert not cluster.hosts[AGENT].pids()
        assert "flannel.1" not in cluster.run(AGENT, "ip", "link")
        kubelet = f"http://{cluster.topology.node(AGENT).ip}:10250"
        assert "refused" in cluster.execute(CLIENT, "curl", "--verbose", "--noproxy", "*", kubelet).stderr
        wait_for(lambda: clean_for_s(traffic, killed_at, TIMEOUT_S) >= 3, "all requests to succeed")


def test_after_a_reboot_of_the_server_its_ip_returns(bed):
    with bed.traffic([TARGET], clean_s=1, timeout_s=TIMEOUT_S) as traffic:
        with k3s_events.reboot(bed.cluster, SERVER, shutdown_s=5):
            wait_for(lambda: bed.entry_nodes()[TARGET] - {SERVER}, "the IP to move")
        wait_for(lambda: bed.entry_nodes()[TARGET] == {SERVER}, "the IP to return")
        wait_until_served(bed, traffic)
