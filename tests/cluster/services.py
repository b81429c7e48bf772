"""Creates Services on the real cluster, finds the node that announces them, and keeps connections to them open."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from kubernetes import client

from lab.clients.kubectl import CommandError
from lab.cluster.handle import Cluster
from lab.harness import events
from lab.harness.connections import Connections
from lab.harness.site import usual_owner
from lab.harness.traffic import Target
from lab.waiting import wait_for

DUAL_STACK_POOL = """
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: dual-stack, namespace: metallb-system}
spec: {addresses: [192.168.20.200/32, "2001:db8:20::1000/128"], autoAssign: false}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: dual-stack, namespace: metallb-system}
spec: {ipAddressPools: [dual-stack]}
"""


def create_service(cluster: Cluster, name: str, pool: str, **spec: object) -> list[str]:
    """Create a Service for the web Pods; return its external IPs."""
    body = {
        "metadata": {"name": name, "annotations": {"metallb.io/address-pool": pool}},
        "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80}], **spec},
    }
    with cluster.api() as api:
        core = client.CoreV1Api(api)
        core.create_namespaced_service("default", body)
        ingress = wait_for(
            lambda: core.read_namespaced_service(name, "default").status.load_balancer.ingress, "an IP", retry=CommandError
        )
    return [each.ip for each in ingress]


def health(cluster: Cluster) -> dict[str, str]:
    return {one["node"]: one["health"] for one in json.loads(cluster.lbctl("members", "-o", "json").stdout)}


def wait_healthy(cluster: Cluster) -> None:
    wait_for(lambda: health(cluster) == dict.fromkeys(cluster.nodes, "OK"), "all nodes to be healthy")


def resolve(cluster: Cluster, ip: str) -> str | None:
    """Return the node through which a client with an empty neighbor cache connects."""
    cluster.run("client", "ip", "neighbour", "flush", "to", ip)
    return cluster.curl(ip) and cluster.announcer(ip)


def owner_of(cluster: Cluster, ip: str) -> str:
    wait_healthy(cluster)
    return wait_for(lambda: resolve(cluster, ip), "the announcing node", retry=CommandError)


def assert_maintenance_breaks_nothing(cluster: Cluster, ip: str) -> None:
    """Move a layer 2 IP away by maintenance, and let it return."""
    usual = usual_owner(ip, cluster.nodes)
    wait_for(lambda: owner_of(cluster, ip) == usual, f"{ip} to be on {usual}")
    with ExitStack() as maintenance, unbroken_connections(cluster, ip):
        maintenance.enter_context(events.maintain(cluster, usual))
        wait_for(lambda: resolve(cluster, ip) not in {None, usual}, "the IP to move")
        with unbroken_connections(cluster, ip):  # Meanwhile, the first ones are in use too.
            maintenance.close()
            wait_for(lambda: resolve(cluster, ip) == usual, "the IP to return")


@contextmanager
def unbroken_connections(cluster: Cluster, ip: str) -> Iterator[None]:
    """Keep 20 connections busy while the body runs; each must still work afterwards."""
    with Connections(cluster.topology, [Target("web", (ip,))], count=20, every_s=0.5, give_up_s=60, reopen=False) as held:
        held.confirm()
        assert len(held.open()) == 20
        yield
        held.confirm()
    assert len(held.open()) == 20, f"a connection to {ip} broke"
