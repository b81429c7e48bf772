"""Measures API server load when all speakers start at once: `python -m bench.startup_api_load [--nodes 1000] [--services 1000]`.

It counts one real speaker's requests and response bytes against the lab's API server, and multiplies them by the number of
nodes. Nodes and Pods have realistic sizes. Needs no root.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import tempfile
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import aclosing, asynccontextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from kube.client import KubeClient
from kube.resources import ENDPOINT_SLICES, NODES, PODS, SERVICES, Resource
from kube.transport import CALL_LIMIT_S, Request
from lab.apiserver import codec
from lab.apiserver.call import Call
from lab.apiserver.imitation import Running
from lab.clients.kubeconfig import admin_credentials
from speaker import settings
from speaker.run import Speaker
from tests.speaker_cluster import LABELS, NAMESPACE, a_cluster

FILLING = "x" * 100


class CountingClient(KubeClient):
    """A client that counts requests and response bytes by resource."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.request_counts: Counter[str] = Counter()
        self.received_bytes: Counter[str] = Counter()
        self.news = asyncio.Event()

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

        self.news.set()

        async def counted(pieces: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
            async for piece in pieces:
                self.received_bytes[kind] += len(piece)
                yield piece

        async with super().stream(request, limit_s, batched=batched) as pieces, aclosing(counted(pieces)) as all_of_it:
            yield all_of_it


def _kind(request: Request) -> str:
    return request.path.rpartition("/")[2]


def fill(server: Running, nodes: int, services: int) -> None:
    """Create the objects directly, bypassing HTTP."""

    def create(resource: Resource[Any], namespace: str, name: str, **members: object) -> None:
        found = server.api.registry.find(resource.group, resource.version, resource.plural)
        assert found is not None
        metadata: dict[str, object] = {"name": name, **({"namespace": namespace} if namespace else {})}
        if "labels" in members:
            metadata["labels"] = members.pop("labels")
        document = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata, **members}
        server.api.create(found, namespace, codec.normalize(found, document, []), Call())

    images = [
        {"names": [f"registry.example.com/team/image-{number}@sha256:{FILLING[:64]}"], "sizeBytes": 1} for number in range(50)
    ]
    for number in range(nodes):
        address = str(ip_address("10.0.0.1") + number)
        status = {"addresses": [{"type": "InternalIP", "address": address}], "images": images}
        create(NODES, "", f"n{number}", status=status)
        containers = [
            {"name": "speaker", "image": "speaker", "env": [{"name": f"E{one}", "value": FILLING} for one in range(20)]}
        ]
        running = {"phase": "Running", "podIP": address}
        create(
            PODS,
            NAMESPACE,
            f"speaker-{number}",
            labels=LABELS,
            spec={"nodeName": f"n{number}", "containers": containers},
            status=running,
        )
    ports = [{"port": 80, "protocol": "TCP"}]
    spec = {"type": "LoadBalancer", "ports": ports, "allocateLoadBalancerNodePorts": False}  # There are 2,768 in a cluster.
    for number in range(services):
        create(SERVICES, "default", f"web-{number}", spec=spec)
        endpoints = [{"addresses": ["10.1.0.1"], "nodeName": f"n{number % nodes}"}]
        labels = {"kubernetes.io/service-name": f"web-{number}"}
        create(ENDPOINT_SLICES, "default", f"web-{number}-x", labels=labels, addressType="IPv4", endpoints=endpoints)


async def measure(nodes: int, services: int) -> None:
    """Print the table."""
    with tempfile.TemporaryDirectory() as state:
        async with a_cluster(Path(state)) as cluster:
            assert cluster.server is not None
            fill(cluster.server, nodes, services)
            client = await CountingClient.connect(admin_credentials(cluster.kubeconfig))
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
                async with asyncio.timeout(300):
                    while (
                        len(client.request_counts) < len(reflectors) or min(client.request_counts.values()) < 2
                    ):  # It lists, then it watches.
                        await client.news.wait()
                        client.news.clear()
            finally:
                for task in tasks:
                    task.cancel()
                await client.close()
            print(f"one speaker among {nodes} Nodes and {services} Services   requests        KiB")
            for kind, count in client.request_counts.most_common():
                print(f"{kind:50} {count:13} {client.received_bytes[kind] / 1024:10,.0f}")
            total = sum(client.received_bytes.values())
            print(f"{'all':50} {client.request_counts.total():13} {total / 1024:10,.0f}")
            print(
                f"{nodes} speakers at once: {nodes * client.request_counts.total():,} requests, {nodes * total / 2**30:,.1f} GiB"
            )


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.startup_api_load", description=__doc__)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--services", type=int, default=1000)
    options = parser.parse_args()
    asyncio.run(measure(options.nodes, options.services))


if __name__ == "__main__":
    main()
