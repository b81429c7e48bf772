"""What 500 Nodes and thousands of Services cost one real speaker, beside MetalLB's.

The API server and one speaker of each product are real, and see the same events. The other speakers are stubs. A third of the
LoadBalancer Services have externalTrafficPolicy: Local. CPU time per event excludes the idle rate, so small values are noise.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import time
import uuid
from collections.abc import Callable
from typing import Final

from lab.bench.support import documents, large_site, table
from lab.bench.support.crowd import POD_IPS, POOL, Crowd, address_of, name_of
from lab.bench.support.large_site import CUSTOM, SPEAKER_PODS, LargeSite, Speaker
from lab.bench.support.speaker_meter import Meter
from lab.clients.kubectl import custom_resource
from lab.cluster import downloads
from lab.scenarios.many_services import for_each
from metallb_py.kube.client import PatchKind
from speaker.decide.election import elect
from speaker.gossip.hosts.host_watch import WITNESSES
from speaker.gossip.messages import HostState

DOWNLOAD: Final = downloads.for_api_server
prepare: Final = large_site.enter_own_namespaces
SLICE_SIZES: Final = (2,) * 60 + (5,) * 25 + (15,) * 12 + (80,) * 3
"""The number of endpoints of a hundred ClusterIP Services: most are small, and a few are large."""
FIRST_REAL: Final = WITNESSES
"""The number of the first node with a real speaker. The nodes before it probe lost hosts, which would be no typical cost."""
NODES_MIN: Final = 2 * WITNESSES


class Cluster:
    """Creates the objects of a large cluster, and plays the events whose cost is measured. Nodes are known by their number."""

    def __init__(self, lab: LargeSite, nodes: int, services: int, internal: int) -> None:
        self.crowds: list[Crowd] = []
        """For each real speaker, the stubs that play all other members of its memberlist cluster."""
        self._lab = lab
        self._node_count = nodes
        self._load_balancer_count = services
        # 37 is coprime to 100, so the sizes are mixed even for a few Services.
        self._slice_sizes = [SLICE_SIZES[number * 37 % 100] for number in range(max(1, internal))]
        self._random = random.Random(0)  # noqa: S311

    async def fill(self) -> None:
        """Create the objects."""
        await for_each(range(self._node_count), self._add_node)
        await for_each(range(len(self._slice_sizes)), self._add_internal)
        await for_each(range(self._load_balancer_count), self._add_load_balancer)

    async def _add_node(self, number: int) -> None:
        await self._lab.create("/api/v1/namespaces", {"metadata": {"name": f"team-{number}"}})
        await self._lab.add_node(name_of(number), str(address_of(number)))

    def _endpoint(self, node: int | None = None) -> documents.Document:
        """Return an endpoint with a random Pod IP, on this node or on a random node."""
        address = POD_IPS[self._random.randrange(POD_IPS.num_addresses)]
        uid = str(uuid.uuid4())
        if node is None:
            node = self._random.randrange(self._node_count)
        return documents.endpoint(str(address), name_of(node), f"web-{uid[:13]}", uid)

    def _namespace_of(self, service_number: int) -> str:
        return f"team-{service_number % self._node_count}"

    async def _add_internal(self, number: int) -> None:
        endpoints = [self._endpoint() for _ in range(self._slice_sizes[number])]
        await self._lab.add_service(self._namespace_of(number), f"internal-{number}", endpoints)

    async def _add_load_balancer(self, number: int) -> None:
        """Create a LoadBalancer Service with three Pods, and the ServiceL2Status that its owner would write."""
        namespace = self._namespace_of(number)
        name = f"public-{number}"
        address = POOL[1 + number]
        policy = "Cluster" if number % 3 else "Local"
        pod_nodes = [(3 * number + replica) % self._node_count for replica in range(3)]
        endpoints = [self._endpoint(node) for node in pod_nodes]
        await self._lab.add_service(namespace, name, endpoints, str(address), policy)
        eligible_nodes = pod_nodes if policy == "Local" else range(self._node_count)
        (owner,) = elect(address, map(name_of, eligible_nodes), {}, 1)
        labels = {"metallb.io/node": owner, "metallb.io/service-name": name, "metallb.io/service-namespace": namespace}
        status = custom_resource("ServiceL2Status", name)
        status["metadata"]["labels"] = labels
        await self._lab.create(f"{CUSTOM}/servicel2statuses", status)

    def _random_stub_node(self) -> int:
        """Return a node whose speaker is a stub. It is never the last node, which power_off() takes."""
        return self._random.randrange(NODES_MIN - 2, self._node_count - 1)

    async def replace_endpoint(self) -> None:
        """Replace an endpoint of a ClusterIP Service."""
        (number,) = self._random.choices(range(len(self._slice_sizes)), self._slice_sizes)
        patch = [{"op": "replace", "path": "/endpoints/0", "value": self._endpoint()}]
        slices = large_site.slices_of(self._namespace_of(number))
        await self._lab.call("PATCH", f"{slices}/internal-{number}", patch, PatchKind.JSON)
        await asyncio.sleep(0.05)

    async def label_node(self) -> None:
        """Set a Node label that nothing selects."""
        patch = {"metadata": {"labels": {"example.com/unrelated": uuid.uuid4().hex}}}
        await self._lab.call("PATCH", f"/api/v1/nodes/{name_of(self._random_stub_node())}", patch)
        await asyncio.sleep(0.5)

    async def replace_speaker(self) -> None:
        """Replace one stub's speaker Pod, as in a rollout."""
        number = self._random_stub_node()
        path = f"{SPEAKER_PODS}/speaker-{name_of(number)}"
        # The old Pod terminates: its speaker leaves memberlist, but its host still answers.
        await self._lab.call("DELETE", path)
        await self._tell_speakers(lambda crowd: crowd.say_gone(number, by=number))
        await self._tell_speakers(lambda crowd: crowd.say_found(number, HostState.ALIVE))
        await self._lab.call("DELETE", path, {"gracePeriodSeconds": 0})
        # The new Pod starts and joins.
        await self._lab.create(SPEAKER_PODS, documents.speaker_pod(name_of(number)), documents.running(str(address_of(number))))
        await self._tell_speakers(lambda crowd: crowd.say_alive(number))

    async def power_off(self) -> None:
        """Cut the last node's power, and wait until every product has noticed."""
        last = self._node_count - 1
        await self._tell_speakers(lambda crowd: crowd.set_power(last, on=False))
        await self._tell_speakers(lambda crowd: crowd.say_found(last, HostState.SILENT))
        await asyncio.sleep(1)
        await self._tell_speakers(lambda crowd: crowd.say_gone(last, by=0))
        await asyncio.sleep(5)

    async def power_on(self) -> None:
        """Bring the last node back."""
        await self._tell_speakers(lambda crowd: crowd.set_power(self._node_count - 1, on=True))

    async def restart_api_server(self) -> None:
        """Restart the API server after a write, so that every watch has to list again."""
        await self._lab.call("PATCH", "/api/v1/namespaces/default", {"metadata": {"annotations": {"at": str(time.time())}}})
        await self._lab.start_api_server()
        await asyncio.sleep(25)

    async def _tell_speakers(self, action: Callable[[Crowd], None]) -> None:
        """Let the stubs send something to each real speaker, and give the speakers time to react."""
        for crowd in self.crowds:
            action(crowd)
        await asyncio.sleep(0.3)


async def run(options: argparse.Namespace) -> None:
    """Print the table."""
    nodes = max(options.nodes, NODES_MIN)
    lab = LargeSite(options.state, f"{nodes}-{options.services}-{options.internal}", nodes=3)
    cluster = Cluster(lab, nodes, options.services, options.internal)
    meter = Meter(lab)
    async with lab.running(str(POOL), cluster.fill):
        products_and_hosts = zip(options.products, lab.topology.nodes, strict=False)
        for number, (product, host) in enumerate(products_and_hosts, start=FIRST_REAL):
            crowd = Crowd(lab, lab.topology.netns(host.name), number, nodes, product)
            cluster.crowds.append(crowd)
            await crowd.start()
            await meter.start(product, Speaker(lab, product, host.name, name_of(number), str(address_of(number))))
        if not options.products:
            return
        await meter.idle(10)
        await meter.events("an EndpointSlice changes", cluster.replace_endpoint, 100)
        await meter.events("a Node label that nothing selects", cluster.label_node, 6)
        await meter.events("another speaker is replaced", cluster.replace_speaker, 3, also="log")
        await meter.events("a node dies", cluster.power_off)
        await meter.events("an EndpointSlice changes meanwhile", cluster.replace_endpoint, 100)
        await meter.events("the node returns", cluster.power_on)
        if not options.no_restart:
            await meter.events("the API server restarts", cluster.restart_api_server, also="download")
        meter.end()
    title = f"{nodes} Nodes, {options.services} LoadBalancer and {options.internal} ClusterIP Services"
    print(table.by_column(title, meter.columns))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    large_site.add_arguments(parser)
    parser.add_argument(
        "--nodes", type=int, choices=range(1, 5001), metavar="..5000", default=500, help=f"at least {NODES_MIN} are used"
    )
    parser.add_argument(
        "--services", type=int, choices=range(8001), metavar="..8000", default=300, help="LoadBalancer Services"
    )
    parser.add_argument("--internal", type=int, default=3000, help="ClusterIP Services")
    parser.add_argument("--no-restart", action="store_true", help="do not restart the API server")
