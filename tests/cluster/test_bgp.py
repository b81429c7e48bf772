"""The manual's recommended BGPPeer with the manual's router configurations, under real kubelets."""

import os
import signal
import time
from pathlib import Path

import pytest

from lab.clients.kubectl import custom_resource
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness import events
from lab.routers import fabric
from lab.routers.model import Kind, Neighbor, Router
from lab.waiting import until, wait_for
from tests.cluster.recommended_peer import assert_no_route_changes, follow_the_manual
from tests.cluster.service_vlan import ROUTER_IP, annotate, service_vlan
from tests.cluster.services import create_service
from tests.support.marks import long, recommended

pytestmark = pytest.mark.needs("vtysh", "bird")


def with_descendants(pid: int) -> list[int]:
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [pid, *(descendant for child in children for descendant in with_descendants(int(child)))]


# BFD comes last. After that case's abrupt end, a BIRD with `bfd on` drops the stopped node's next session once.
@long
@pytest.mark.parametrize(("kind", "bfd"), [(Kind.FRR, False), (Kind.BIRD, False), (Kind.FRR, True)])
async def test_rollout_keeps_routes_and_shutdown_withdraws_them(cluster: Cluster, kind: Kind, *, bfd: bool) -> None:
    router = follow_the_manual(cluster, kind)
    if bfd:
        cluster.apply(custom_resource("BFDProfile", "patient", detectMultiplier=20))
        cluster.kubectl("patch", "bgppeer/router", "-n", SYSTEM, "--type=merge", '--patch={"spec": {"bfdProfile": "patient"}}')
        router.query("configure\nrouter bgp 64513\nneighbor nodes bfd")
        await until(lambda: router.query("show bfd peers").count("Status: up") == len(cluster.nodes), "the BFD sessions")
    await assert_no_route_changes(cluster, router, lambda: events.roll_out_speakers(cluster))

    # As systemd does, unless the kubelet's graceful node shutdown is configured: Kubernetes gets no notice.
    processes = [cluster.speakers()["n2"], *with_descendants(cluster.speakers("bgp")["n2"])]
    address = str(cluster.topology.node("n2").ip)
    cluster.component("n2", "kubelet").stop()
    began = time.monotonic()
    for pid in processes:
        os.kill(pid, signal.SIGTERM)
    await until(lambda: all(address not in hops for hops in router.kernel().values()), "the withdrawal")
    took_s = time.monotonic() - began
    print(f"{kind} dropped the routes after {took_s:.2f} s")  # noqa: T201
    assert took_s < 2


@long
def test_doctor_names_a_closed_target_port(cluster: Cluster) -> None:
    cluster.start_bird(bfd_ms=1000)
    cluster.kubectl("apply", "-f", "docs/tutorial/bgp.yaml")
    cluster.kubectl("delete", "bgppeer/r2", "-n", SYSTEM)
    create_service(cluster, "open", "routed")
    create_service(cluster, "closed", "routed", ports=[{"port": 80, "targetPort": 8099}])

    def closed_ports() -> list[str]:
        return [line for line in cluster.lbctl("doctor").stdout.splitlines() if "LB067: " in line]

    (finding,) = wait_for(closed_ports, "the finding")
    assert "default/closed: port 80/TCP leads to 8099/TCP, which is closed" in finding


@long
@recommended
def test_gateway_annotation_returns_replies_of_a_routed_pool(cluster: Cluster) -> None:
    """The router is a stateful firewall on the nodes' second interface, and their default route leads elsewhere."""
    with service_vlan(cluster):
        neighbors = []
        for host, node in enumerate(cluster.nodes, start=11):
            cluster.run(node, "ip", "address", "add", f"198.51.100.{host}/24", "dev", "eth1")
            neighbors.append(Neighbor(name=node, asn=64512, address=f"198.51.100.{host}"))
        cluster.set_routers([Router(kind=Kind.BIRD, asn=64513, router_id=ROUTER_IP, neighbors=tuple(neighbors), paths=3)])
        cluster.run("client", "ip", "route", "add", "198.18.7.0/24", "via", "203.0.113.1")
        cluster.apply(
            custom_resource("IPAddressPool", "routed", addresses=["198.18.7.16/28"], autoAssign=False),
            custom_resource("BGPAdvertisement", "routed", ipAddressPools=["routed"]),
            custom_resource("BGPPeer", "router", "v1beta2", myASN=64512, peerASN=64513, peerAddress=ROUTER_IP),
        )
        ips = [
            create_service(cluster, policy.lower(), "routed", externalTrafficPolicy=policy)[0]
            for policy in ("Cluster", "Local")
        ]
        router = fabric.running(cluster.topology)["r1"]
        wait_for(lambda: [len(hops) for hops in router.kernel().values()] == [3, 3], "all routes")
        assert not any(map(cluster.curl, ips))
        cluster.apply(custom_resource("L2Advertisement", "dmz", ipAddressPools=["routed"], interfaces=["eth1"]))
        annotate(cluster)
        wait_for(lambda: all(map(cluster.curl, ips * 10)), "twenty answers in a row")
