"""A speaker tells its host's shutdown from a restart of the programs beside it, with a real kubelet and kube-proxy."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.cluster import images
from lab.cluster.handle import Cluster
from lab.harness import events, workloads
from lab.waiting import wait_for
from tests.cluster.services import unbroken_connections, wait_healthy
from tests.cluster.speakers import logs
from tests.cluster.steering import owner, wait_until_all_succeed
from tests.support.marks import long, recommended

pytestmark = [long, recommended]
RESTART_S = 10
HALT_S = 15
SLOW_EXIT = "trap 'sleep 1; echo > /disk/exited; exit' TERM; echo > /disk/started; while :; do sleep 0.1; done"


def redirects(cluster: Cluster) -> int:
    """Return how often a speaker has begun to redirect cluster IPs, as it does only for a silent host or a shutdown."""
    return logs(cluster).count('"cluster_ips_redirected"')


def ended_redirects(cluster: Cluster) -> int:
    """Return redirects() once all have ended. They outlast a node's return, and a further one would not be logged."""
    wait_for(lambda: logs(cluster).count('"cluster_ips_no_longer_redirected"') == redirects(cluster), "the redirects to end")
    return redirects(cluster)


def test_the_labs_poweroff_lets_a_container_finish_after_its_sigterm(cluster: Cluster) -> None:
    disk = cluster.hosts["n3"].disk
    mount = {"name": "disk", "mountPath": "/disk"}
    container = {"name": "slow-exit", "image": images.WEB, "command": ["sh", "-c", SLOW_EXIT], "volumeMounts": [mount]}
    deployment = workloads.workload("Deployment", container)
    deployment["spec"]["template"]["spec"] |= {
        "nodeName": "n3",
        "volumes": [{"name": "disk", "hostPath": {"path": "/run/disk"}}],
    }
    cluster.apply(deployment)
    wait_for((disk / "started").exists, "the container")
    cluster.wait_installed("default")
    with events.power_off(cluster, "n3", halt_s=HALT_S):
        assert (disk / "exited").exists()
    cluster.wait_nodes()
    cluster.wait_installed()


def test_a_restart_of_k3s_breaks_no_connection(cluster: Cluster) -> None:
    ip = cluster.external_ip("web")
    wait_healthy(cluster)
    before = ended_redirects(cluster)
    node = owner(cluster, ip)
    with unbroken_connections(cluster, ip):
        with events.restart_k3s(cluster, node):
            time.sleep(RESTART_S)
            wait_until_all_succeed(cluster, ip)
            assert cluster.announcer(ip) == node
        wait_until_all_succeed(cluster, ip)
    assert redirects(cluster) == before
    cluster.wait_installed()


@pytest.mark.parametrize("how", [{"embedded_s": events.K3S_EXITS_S}, {"killed": True}], ids=["shutdown", "killed"])
def test_a_stopped_node_is_known_before_its_host_falls_silent(cluster: Cluster, how: dict) -> None:
    def first_redirect_at() -> float:
        wait_for(lambda: redirects(cluster) > before, "a redirect of cluster IPs")
        return time.monotonic()

    wait_healthy(cluster)
    before = ended_redirects(cluster)
    with ThreadPoolExecutor(1) as thread:
        redirected = thread.submit(first_redirect_at)
        with events.power_off(cluster, "n3", halt_s=HALT_S, **how) as silent_since:
            assert redirected.result() < silent_since
    cluster.wait_nodes()
    cluster.wait_installed()
