"""Nothing in the daemons grows with uptime, while nodes, peers, Services, workloads and leadership terms come and go."""

import asyncio
import gc
import weakref
from collections import Counter, deque
from ipaddress import ip_address
from itertools import pairwise
from types import SimpleNamespace

from controller.reconcile import Reconciler
from tests.support.live_objects import held_by
from tests.support.marks import long
from tests.support.simulated_cluster.pods import SYSTEM
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.story import AddNode, Ip, Layout, RemoveNode, StopApi

ROUNDS = 3
VISITORS = tuple(f"n{number}" for number in range(4, 4 + 2 * ROUNDS))
LAYOUT = Layout(
    nodes=3 + len(VISITORS),
    absent=VISITORS,
    recommended=True,
    ips=(
        Ip(host=65, mode="layer2", policy="Local", workloads=("ingress",)),
        Ip(host=66, mode="bgp", policy="Cluster", workloads=("web",)),
        Ip(host=67, mode="layer2", policy="Local", workloads=("dns",), direct=True),
    ),
)
FORGET_S = 70
MAY_GROW = {
    # Histories with a limit that takes longer to reach.
    "Correlator._stored",
    "Correlator._buckets",
    "Outages._deaths",
    "Outages._ended",
    # ExaBGP may replay a removed neighbor's routes, so these stay until it restarts.
    "ExaBgpSessions._removed",
    # It leads to the simulation's random generators, one for each process.
    "ProbeScheduler._chance",
}


def router_address(number):
    return ip_address("192.168.20.200") + number


def tenant(number, nodes):
    """Return a namespace's objects and their configuration, each with its collection. All names and addresses are new."""
    name = f"tenant-{number}"
    ours = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"
    peer = {"myASN": 64512, "dynamicASN": "external", "peerAddress": str(router_address(number))}
    objects = [
        ("/api/v1/namespaces", {"kind": "Namespace"}),
        (f"{ours}/ipaddresspools", {"kind": "IPAddressPool", "spec": {"addresses": [f"192.168.20.{210 + number}/32"]}}),
        (f"{ours}/l2advertisements", {"kind": "L2Advertisement", "spec": {"ipAddressPools": [name]}}),
        (f"{ours}/bgpadvertisements", {"kind": "BGPAdvertisement", "spec": {"ipAddressPools": [name]}}),
        (f"/apis/metallb.io/v1beta2/namespaces/{SYSTEM}/bgppeers", {"kind": "BGPPeer", "spec": peer}),
    ]
    for index, kind in enumerate(("LoadBalancer", "ClusterIP")):
        workload = f"{name}-{kind.lower()}"
        owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": workload, "uid": workload}
        endpoints = []
        for node in nodes:
            pod = {"metadata": {"name": f"{workload}-{node}", "ownerReferences": [owner]}, "spec": {"nodeName": node}}
            objects.append((f"/api/v1/namespaces/{name}/pods", pod))
            target = {"kind": "Pod", "name": f"{workload}-{node}"}
            endpoints.append({"addresses": [f"198.19.{2 * number + index}.{node[1:]}"], "nodeName": node, "targetRef": target})
        service = {
            "kind": "Service",
            "metadata": {"name": workload, "annotations": {"metallb.io/address-pool": name}},
            "spec": {"type": kind, "clusterIP": f"10.97.{number}.{index + 1}", "ports": [{"port": 80}]},
        }
        if kind == "LoadBalancer":  # This keeps the health probes away, which the simulation cannot deliver to these Pods.
            service["spec"]["loadBalancerSourceRanges"] = ["0.0.0.0/0"]
        endpoint_slice = {
            "metadata": {"name": workload, "labels": {"kubernetes.io/service-name": workload}},
            "addressType": "IPv4",
            "ports": [{"protocol": "TCP", "port": 8080}],
            "endpoints": endpoints,
        }
        objects.append((f"/api/v1/namespaces/{name}/services", service))
        objects.append((f"/apis/discovery.k8s.io/v1/namespaces/{name}/endpointslices", endpoint_slice))
    return [(collection, {"metadata": {"name": name}} | document) for collection, document in objects]


async def churn(stage, number, router):
    """Two nodes join and get a tenant's Pods. One leaves in order, and the other dies. Then everything is deleted."""
    cluster = stage.cluster
    leaving, dying = VISITORS[2 * number : 2 * number + 2]
    await asyncio.gather(stage.play(AddNode(node=leaving)), stage.play(AddNode(node=dying)))
    await stage.world.until(cluster.control_plane.is_rolled_out)
    cluster.routers[router_address(number)] = router
    objects = tenant(number, ("n1", "n2", leaving, dying))
    for collection, document in objects:
        cluster.api.create(collection, document)
    await asyncio.sleep(10)
    assert router.has_session(cluster.nodes["n1"])
    await stage.play(StopApi(seconds=20))
    await asyncio.sleep(20)
    await stage.play(RemoveNode(node=leaving))
    cluster.power_off(cluster.nodes[dying])
    await asyncio.sleep(10)
    steering = cluster.nodes["n1"].speaker.speaker.report().steering
    assert f"tenant-{number}/tenant-{number}-clusterip" in steering.redirected.to[dying]
    cluster.control_plane.cordoned.append(cluster.nodes[dying])
    cluster.control_plane.remove_node(cluster.nodes[dying])
    for collection, document in reversed(objects):
        cluster.api.delete(f"{collection}/{document['metadata']['name']}")
    await asyncio.sleep(FORGET_S)


def census(process):
    """Count the entries of all collections, by the attribute that holds them."""
    counts = Counter()
    for place, held in held_by(process._tasks):
        if place and place not in MAY_GROW and isinstance(held, dict | set | frozenset | list | tuple | deque):
            counts[process.name, place] += len(held)
    return counts


@long
def test_nothing_outlives_its_subject(monkeypatch):
    # All daemons share one heap here, so a speaker that starts would freeze the controller's objects.
    monkeypatch.setattr("speaker.reconcile.gc", SimpleNamespace(freeze=lambda: None))
    censuses = []
    terms = []
    kept_terms = []

    async def script(stage):
        cluster = stage.cluster
        router = cluster._new_pool("bgp-graceful").router
        await asyncio.sleep(10)
        for number in range(ROUNDS):
            await churn(stage, number, router)
            speakers = [cluster.nodes[name].speaker.process for name in ("n1", "n2", "n3")]
            censuses.append(sum(map(census, [cluster.controller, *speakers]), Counter()))
            terms.extend(weakref.ref(held) for _, held in held_by(cluster.controller._tasks) if isinstance(held, Reconciler))
        gc.collect()
        kept_terms.extend(term() is not None for term in terms)

    outcome = run_script(LAYOUT, script, warm=False)
    assert not outcome.findings
    histories = {place: [counts[place] for counts in censuses] for place in censuses[-1]}
    growing = {place: history for place, history in histories.items() if all(a < b for a, b in pairwise(history))}
    assert not growing, str(growing)
    assert kept_terms == [False] * (ROUNDS - 1) + [True]
