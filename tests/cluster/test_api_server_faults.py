"""The daemons recover by themselves from a restore of etcd and from a hung API server. With `-s`, the tests print the times."""

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

from kubernetes import client

from lab.clients.kubectl import CommandError
from lab.cluster.handle import SYSTEM, Cluster
from lab.network.topology import API_PORT, CONTROL_PLANE
from lab.waiting import wait_for
from tests.support.marks import long

pytestmark = long
SECOND_PORT = API_PORT + 1


def expose_and_reach(cluster: Cluster, fault: str, since: float) -> None:
    """Create a Service, and wait until it answers the client."""
    cluster.kubectl("expose", "deployment", "web", "--name=fresh", "--port=80", "--type=LoadBalancer")
    created = time.monotonic()
    ip = cluster.external_ip("fresh")
    assigned = time.monotonic()
    wait_for(
        lambda: cluster.kubectl("get", "servicel2statuses", "-n", SYSTEM, "-l", "metallb.io/service-name=fresh"),
        "a speaker",
        retry=CommandError,
    )
    announced = time.monotonic()
    wait_for(lambda: cluster.curl(ip), f"an answer from {ip}")
    times = {"created": created, "assigned": assigned, "announced": announced, "answers": time.monotonic()}
    print(f"\nafter {fault}:", *(f"{what} {at - since:.1f} s;" for what, at in times.items()), f"load {os.getloadavg()[0]:.1f}")  # noqa: T201


def restarts(cluster: Cluster) -> dict[str, int]:
    pods = cluster.get("pods", "-n", SYSTEM)["items"]
    return {pod["metadata"]["uid"]: sum(one["restartCount"] for one in pod["status"]["containerStatuses"]) for pod in pods}


def test_a_new_service_answers_after_etcd_was_restored(cluster: Cluster) -> None:
    data, snapshot = (cluster.hosts[CONTROL_PLANE].disk / name for name in ("etcd", "snapshot"))
    etcd, api_server = (cluster.component(CONTROL_PLANE, name) for name in ("etcd", "kube-apiserver"))
    web, before = cluster.external_ip("web"), restarts(cluster)
    etcd.pause()
    shutil.copytree(data, snapshot)
    etcd.resume()
    with cluster.api() as api:
        for number in range(1000):  # More than the cluster writes by itself while this test waits.
            client.CoreV1Api(api).patch_namespace("kube-public", {"metadata": {"annotations": {"count": str(number)}}})
    cluster.kubectl("expose", "deployment", "web", "--name=lost", "--port=80", "--type=LoadBalancer")
    lost = cluster.external_ip("lost")
    wait_for(lambda: cluster.curl(lost), f"an answer from {lost}")

    api_server.stop()
    etcd.stop()
    shutil.rmtree(data)
    snapshot.rename(data)
    etcd.start()
    api_server.start()
    wait_for(lambda: cluster.kubectl("get", "--raw=/readyz"), "the API server", retry=CommandError)
    ready = time.monotonic()
    # The Kubernetes manual asks for a restart of its own components.
    components = [cluster.component(CONTROL_PLANE, name) for name in ("kube-controller-manager", "kube-scheduler")]
    components += [cluster.component(node, name) for node in cluster.nodes for name in ("kubelet", "kube-proxy")]
    for one in components:
        one.stop()
    for one in components:
        one.start()

    expose_and_reach(cluster, "the restored API server was ready", ready)
    assert cluster.external_ip("fresh") == lost, "the IP of a Service that is not in the snapshot is free"
    assert cluster.external_ip("web") == web
    assert restarts(cluster) == before
    log = ("logs", "deployment/controller", "-n", SYSTEM)
    wait_for(lambda: "resource_version_went_back" in cluster.kubectl(*log), "the controller's log line", retry=CommandError)


@contextmanager
def second_api_server(cluster: Cluster) -> Iterator[None]:
    """Run another API server, which gets all new connections, as behind a load balancer."""
    host = cluster.hosts[CONTROL_PLANE]
    command = (host.disk / "services" / "kube-apiserver").read_text().rstrip()
    flags = f"--secure-port={SECOND_PORT} --endpoint-reconciler-type=none"
    script = (
        f"cd /run/disk; PATH=/run/bin:$PATH; echo $$ > /run/second.pid; {command} {flags} > /run/logs/second-apiserver.log 2>&1"
    )
    address = cluster.topology.control_plane.ip
    rule = f"tcp dport {API_PORT} tcp flags syn dnat to {address}:{SECOND_PORT}"
    chains = (f"chain {hook} {{ type nat hook {hook} priority -100; {rule}; }};" for hook in ("prerouting", "output"))
    ready = ("curl", "-sSf", "--noproxy", "*", "--cacert", "/run/disk/ca.crt", f"https://{address}:{SECOND_PORT}/readyz")
    with subprocess.Popen(host.enter(["sh", "-c", script])):
        try:
            wait_for(lambda: cluster.run(CONTROL_PLANE, *ready), "the second API server", retry=CommandError)
            cluster.run(CONTROL_PLANE, "nft", f"table ip second {{ {' '.join(chains)} }}")
            yield
        finally:
            cluster.run(CONTROL_PLANE, "nft", "delete table ip second", check=False)
            host.shell("kill -KILL $(cat /run/second.pid)")


def test_a_new_service_answers_while_the_api_server_of_all_watches_is_frozen(cluster: Cluster) -> None:
    before = restarts(cluster)
    with second_api_server(cluster):
        cluster.component(CONTROL_PLANE, "kube-apiserver").pause()
        expose_and_reach(cluster, "the API server froze", time.monotonic())
        assert restarts(cluster) == before
