"""Measures API server load when all speakers start at once: `python -m bench.startup_api_load [--nodes 1000] [--services 1000]`.

It counts one real speaker's requests and response bytes against kube-apiserver, and multiplies them by the number of
nodes. Nodes and Pods have realistic sizes. Needs no root.
"""

from __future__ import annotations

import argparse
import asyncio
import os
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import aclosing, asynccontextmanager
from ipaddress import ip_address
from typing import Any

from bench.controller import NAMESPACE, lab
from kube.client import KubeClient
from kube.resources import ENDPOINT_SLICES, NODES, PODS, SERVICES, Resource
from kube.transport import CALL_LIMIT_S, Request
from lab.clients.kubeconfig import admin_credentials
from lab.scenarios.many_services import for_each
from lab.waiting import until
from speaker import settings
from speaker.run import Speaker

LABELS = {"app": "metallb", "component": "speaker"}
FILLING = "x" * 100


class CountingClient(KubeClient):
    """A client that counts requests and response bytes by resource."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.request_counts: Counter[str] = Counter()
        self.received_bytes: Counter[str] = Counter()
        self.watched: set[str] = set()

    async def call(self, request: Request, limit_s: float = CALL_LIMIT_S) -> bytes:
        """Count, and call."""
        kind = _kind(request)
        self.request_counts[kind] += 1
        body = await super().call(request, limit_s)
        self.received_bytes[kind] += len(body)
        return body

    @asynccontextmanager
    async def stream(
        self, request: Request, limit_s: float, *, batched: bool = False
    ) -> AsyncGenerator[AsyncGenerator[bytes, None], None]:
        """Count, and stream."""
        kind = _kind(request)
        self.request_counts[kind] += 1
        if "sendInitialEvents" not in dict(request.query):  # That is a streamed list.
            self.watched.add(kind)

        async def counted(pieces: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
            async for piece in pieces:
                self.received_bytes[kind] += len(piece)
                yield piece

        async with super().stream(request, limit_s, batched=batched) as pieces, aclosing(counted(pieces)) as all_of_it:
            yield all_of_it


def _kind(request: Request) -> str:
    return request.path.rpartition("/")[2]


async def fill(client: KubeClient, nodes: int, services: int) -> None:
    """Create the Nodes with their speaker Pods, and the Services with their EndpointSlices."""

    async def create(resource: Resource[Any], namespace: str, name: str, labels: object = None, **members: object) -> None:
        metadata = {"name": name, "labels": labels}
        document = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata, **members}
        await client.create(resource, document, namespace=namespace)

    images = [
        {"names": [f"registry.example.com/team/image-{number}@sha256:{FILLING[:64]}"], "sizeBytes": 1} for number in range(50)
    ]
    containers = [{"name": "speaker", "image": "speaker", "env": [{"name": f"E{one}", "value": FILLING} for one in range(20)]}]

    async def node(number: int) -> None:
        address, pod = str(ip_address("10.0.0.1") + number), f"speaker-{number}"
        await create(
            NODES, "", f"n{number}", status={"addresses": [{"type": "InternalIP", "address": address}], "images": images}
        )
        await create(PODS, NAMESPACE, pod, LABELS, spec={"nodeName": f"n{number}", "containers": containers})
        running = {"status": {"phase": "Running", "podIP": address}}
        await client.patch(PODS, pod, running, namespace=NAMESPACE, subresource="status")

    async def service(number: int) -> None:
        spec = {"type": "LoadBalancer", "ports": [{"port": 80}], "allocateLoadBalancerNodePorts": False}  # There are 2,768.
        await create(SERVICES, "default", f"web-{number}", spec=spec)
        endpoints = [{"addresses": ["10.1.0.1"], "nodeName": f"n{number % nodes}"}]
        labels = {"kubernetes.io/service-name": f"web-{number}"}
        await create(ENDPOINT_SLICES, "default", f"web-{number}-x", labels, addressType="IPv4", endpoints=endpoints)

    await for_each(range(nodes), node)
    await for_each(range(services), service)


async def measure(nodes: int, services: int) -> None:
    """Print the table."""
    async with lab() as cluster:
        await fill(cluster.client, nodes, services)
        client = await CountingClient.connect(admin_credentials(cluster.ready["kubeconfig"]))
        own = settings.read(
            ["--ml-bindport=7946"],
            {
                "METALLB_NODE_NAME": "n0",
                "METALLB_ML_BIND_ADDR": "127.0.0.1",
                "METALLB_ML_LABELS": ",".join(f"{k}={v}" for k, v in LABELS.items()),
                **os.environ,
            },
        )
        reflectors = Speaker(own, client, NAMESPACE).reflectors()
        tasks = [asyncio.create_task(one.run(), name=name) for name, one in reflectors.items()]
        try:
            await until(lambda: len(client.watched) >= len(reflectors), "a watch of every kind", timeout_s=300)
        finally:
            for task in tasks:
                task.cancel()
            await client.close()
        print(f"one speaker among {nodes} Nodes and {services} Services   requests        KiB")
        for kind, count in client.request_counts.most_common():
            print(f"{kind:50} {count:13} {client.received_bytes[kind] / 1024:10,.0f}")
        total = sum(client.received_bytes.values())
        print(f"{'all':50} {client.request_counts.total():13} {total / 1024:10,.0f}")
        print(f"{nodes} speakers at once: {nodes * client.request_counts.total():,} requests, {nodes * total / 2**30:,.1f} GiB")


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.startup_api_load", description=__doc__)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--services", type=int, default=1000)
    options = parser.parse_args()
    asyncio.run(measure(options.nodes, options.services))


if __name__ == "__main__":
    main()
