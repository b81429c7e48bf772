"""The lab's switch, hosts and API server, with speakers as plain processes.

Thirty kubelets and kube-proxies would leave the speakers no CPU, so there are none: a redirect rule and a health endpoint stand
in for kube-proxy, and no controller updates EndpointSlices.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import secrets
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path
from typing import Any, Final

import yaml

from lab.bench.support import documents, products
from lab.bench.support.api_server import api_server
from lab.bench.support.documents import MANIFESTS, Document
from lab.bench.support.installs import METALLB
from lab.clients.kubeconfig import write_kubeconfig
from lab.clients.kubectl import custom_resource
from lab.network import namespaces, netns, topology
from lab.network.setns import inside
from lab.network.topology import API_PORT, CONTROL_PLANE, SWITCH, Machine
from lab.observation import process_stats
from lab.waiting import until
from metallb_py.kube.client import PatchKind
from metallb_py.kube.errors import KubeError
from metallb_py.kube.transport import JSON, Request

NETWORK: Final = IPv4Network("198.19.0.0/16")
SYSTEM: Final = "metallb-system"
SPEAKER_PODS: Final = f"/api/v1/namespaces/{SYSTEM}/pods"
CUSTOM: Final = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"
FLAGS: Final = {"default": ("--fast-failover", "--fast-failover-scope=All", "--traffic-steering")}
_INSTALLED: Final = ("base/00*", "crds/*", "base/10*", "base/12*")
_HEALTH_PORT: Final = 17472


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags that every benchmark with a LargeSite has."""
    parser.add_argument("--state", type=Path, help="keep the objects and logs here; a later run of the same size reuses them")
    available = [*FLAGS, METALLB] if products.has_metallb() else list(FLAGS)
    parser.add_argument("--products", nargs="*", choices=available, default=available, help="MetalLB needs METALLB_BIN")


def enter_own_namespaces(_: argparse.Namespace) -> None:
    """Run the command again in its own network, mount and PID namespaces, so that nothing outlives it."""
    if os.getpid() != 1:
        unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", *(["--map-root-user"] if os.getuid() else [])]
        os.execvp("unshare", [*unshare, sys.executable, "-u", *sys.orig_argv[1:]])  # noqa: S606
    subprocess.run(["mount", "-t", "tmpfs", "run", "/run"], check=True)


class LargeSite:
    """A lab with `nodes` hosts and an API server. Its state is the folder `name` in `kept`, or else a temporary one."""

    def __init__(self, kept: Path | None, name: str, nodes: int) -> None:
        def moved[M: Machine](machine: M) -> M:
            offset = int(machine.ip) - int(planned.network.network_address)
            return replace(machine, address=IPv4Interface((NETWORK[offset], NETWORK.prefixlen)))

        planned = topology.plan("scale", nodes=nodes, network=topology.DEFAULT_BIG_NETWORK)
        self.topology = replace(  # The pools need a larger network.
            planned,
            network=NETWORK,
            control_plane=moved(planned.control_plane),
            client=moved(planned.client),
            routers=tuple(map(moved, planned.routers)),
            nodes=tuple(map(moved, planned.nodes)),
        )
        self._temporary = tempfile.TemporaryDirectory()
        self.state = (kept or Path(self._temporary.name)).absolute() / name
        self.secret = secrets.token_hex(11).encode()
        self._server = contextlib.AsyncExitStack()

    @contextlib.asynccontextmanager
    async def running(self, pool: str, fill: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
        """Build the network and start the API server. With a new state, install the CRDs and RBAC, and call `fill`."""
        await netns.build(self.topology)
        async with self._server:
            served = await self.start_api_server()
            if not (filled := self.state / "filled").exists():
                await self._install(pool)
                await fill()
                filled.touch()
            for kind in (MANIFESTS / "crds").glob("*.yaml"):  # The first list of a custom resource fills its watch cache.
                await self.call("GET", f"{CUSTOM}/{kind.stem}?limit=1")
            ca = await asyncio.to_thread(Path(served["ca"]).read_bytes)
            url = f"https://{self.topology.control_plane.ip}:{API_PORT}"
            for user, token in {
                "speaker": await self._client.token(SYSTEM, "speaker", valid_s=86400),
                METALLB: served["token"],
            }.items():
                (self.state / user).mkdir(exist_ok=True)
                write_kubeconfig(self.state / user, url, ca, token)
            (self.state / "secretkey").write_bytes(self.secret)
            yield
        self._temporary.cleanup()

    async def start_api_server(self) -> Mapping[str, str]:
        """Start etcd and kube-apiserver, after stopping those that run; return what `lab apiserver` prints."""
        await self._server.aclose()
        own = f"{self.topology.netns(CONTROL_PLANE)}={self.topology.control_plane.ip}:{API_PORT}"
        server = await self._server.enter_async_context(api_server(self.state, f"--listen={own}"))
        self._client = server.client
        return server.served

    async def call(self, method: str, path: str, body: object = None, kind: PatchKind = PatchKind.MERGE) -> Any:
        """Send a request as the administrator."""
        content = None if body is None else json.dumps(body).encode()
        return json.loads(
            await self._client.call(Request(method, path, (), content, kind.value if method == "PATCH" else JSON), 60)
        )

    async def create(self, path: str, document: Document, status: Document | None = None) -> Any:
        """Create an object, and set its status."""
        created = await self.call("POST", path, document)
        if status:
            await self.call("PATCH", f"{path}/{document['metadata']['name']}/status", {"status": status})
        return created

    async def add_node(self, name: str, address: str) -> None:
        """Create a Node and its speaker's Pod."""
        await self.create("/api/v1/nodes", documents.node(name, address))
        await self.create(SPEAKER_PODS, documents.speaker_pod(name), documents.running(address))

    async def add_service(
        self, namespace: str, name: str, endpoints: Sequence[Document], address: str = "", policy: str = ""
    ) -> None:
        """Create a Service and its EndpointSlice. With an address and a policy, it is a LoadBalancer."""
        status = {"loadBalancer": {"ingress": [{"ip": address}]}} if address else None
        await self.create(f"/api/v1/namespaces/{namespace}/services", documents.service(name, policy), status)
        await self.create(slices_of(namespace), documents.endpoint_slice(name, endpoints))

    async def _install(self, pool: str) -> None:
        for file in (one for pattern in _INSTALLED for one in sorted(MANIFESTS.glob(pattern))):
            for one in filter(None, yaml.safe_load_all(file.read_text())):
                one.get("spec", {}).pop("conversion", None)  # There is no webhook.
                group = "/api/v1" if one["apiVersion"] == "v1" else f"/apis/{one['apiVersion']}"
                scope = f"/namespaces/{SYSTEM}" if "namespace" in one["metadata"] else ""
                await self.create(f"{group}{scope}/{one['kind'].lower()}s".replace("policys", "policies"), one)
        for resource in (
            custom_resource("IPAddressPool", "pool", addresses=[pool]),
            custom_resource("L2Advertisement", "pool"),
        ):
            await until(partial(self.create, f"{CUSTOM}/{resource['kind'].lower()}s", resource), "the CRD", retry=KubeError)

    def ports(self) -> dict[str, tuple[int, int]]:
        """Return the bytes and packets that the switch has sent to each host."""
        with inside(self.topology.netns(SWITCH)):
            lines = Path("/proc/thread-self/net/dev").read_text().splitlines()[2:]
        return {row[0]: (int(row[9]), int(row[10])) for row in (line.replace(":", " ").split() for line in lines)}


def slices_of(namespace: str) -> str:
    """Return the path of a namespace's EndpointSlices."""
    return f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"


async def imitate_kube_proxy(namespace: str, pool: str) -> None:
    """Answer kube-proxy's health check, and accept connections to port 80 of the pool."""

    async def healthz(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(writer):
            await reader.read(200)
            writer.write(b'HTTP/1.0 200 OK\r\n\r\n{"lastUpdated":"2026-01-01T00:00:00Z","nodeEligible":true}')

    rule = f"type nat hook prerouting priority -100; ip daddr {pool} tcp dport 80 redirect;"
    process = await asyncio.create_subprocess_exec(
        *netns.enter(namespace, ["nft", f"table ip proxy {{ chain services {{ {rule} }}; }}"])
    )
    await process.wait()
    await asyncio.start_server(healthz, sock=namespaces.tcp_listener(namespace, 10256))
    await asyncio.start_server(lambda _, writer: writer.close(), sock=namespaces.tcp_listener(namespace, 80))


class Speaker:
    """A speaker of `product` on the lab's host `host`, which is the Node `node` with this address.

    Ours may be another `checkout`'s.
    """

    def __init__(self, site: LargeSite, product: str, host: str, node: str, address: str, checkout: Path | None = None) -> None:
        self.host, self.node = host, node
        self.log = site.state / "logs" / f"{product}-{host}.log"
        self.log.write_bytes(b"")
        self.pid = 0
        self._namespace = site.topology.netns(host)
        self._read = 0
        python = sys.executable if checkout is None else str(checkout / ".venv/bin/python")
        if product == METALLB:
            self._command = [f"{products.metallb_programs()}/speaker"]
        else:
            self._command = [python, "-P", "-m", "speaker", *FLAGS[product]]
        self._environment = {
            "PATH": os.environ["PATH"],
            "KUBECONFIG": str(site.state / (METALLB if product == METALLB else "speaker") / "kubeconfig"),
            "METALLB_NAMESPACE": SYSTEM,
            "METALLB_STATUS_SOCKET": f"/run/{host}.sock",
            "METALLB_BGP_STARTER": f"/run/{host}-bgp.sock",
            "METALLB_NODE_NAME": node,
            "METALLB_POD_NAME": f"speaker-{node}",
            "METALLB_HOST": address,
            "METALLB_ML_BIND_ADDR": address,
            "METALLB_ML_BIND_PORT": "7946",
            "METALLB_ML_LABELS": ",".join(map("=".join, documents.SPEAKER_LABELS.items())),
            "METALLB_ML_SECRET_KEY_PATH": str(site.state),
        }

    def start(self) -> None:
        """Start it in its own session, because Linux shares the CPU among sessions."""
        with inside(self._namespace), self.log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command, env=self._environment, stdout=log, stderr=log, start_new_session=True
            )
        self.pid = self._process.pid

    def kill(self) -> None:
        """Kill it with its children."""
        os.killpg(self.pid, signal.SIGKILL)
        self._process.wait()

    async def is_ready(self) -> bool:
        """Return whether it passes its readiness probe."""
        loop = asyncio.get_running_loop()
        with namespaces.tcp_socket(self._namespace) as connection, contextlib.suppress(OSError):
            await loop.sock_connect(connection, ("127.0.0.1", _HEALTH_PORT))
            await loop.sock_sendall(connection, b"GET /readyz HTTP/1.0\r\n\r\n")
            return b" 200 " in (await loop.sock_recv(connection, 4096))[:15]
        return False

    async def until_ready(self) -> None:
        """Wait for its readiness, asking rarely."""
        async with asyncio.timeout(300):
            while not await self.is_ready():
                if self._process.poll() is not None:  # As a kubelet would: MetalLB exits if its link has only just come up.
                    self.start()
                await asyncio.sleep(0.5)

    def cpu_s(self) -> float:
        """Return its CPU time, with that of the children that have ended."""
        return process_stats.cpu_s(self.pid) + process_stats.ended_children_cpu_s(self.pid)

    def new_lines(self) -> Iterator[Document]:
        """Return what it has logged since the last call."""
        with self.log.open("rb") as log:
            log.seek(self._read)
            text = log.read().rpartition(b"\n")[0]
        self._read += len(text)
        return (json.loads(line) for line in text.splitlines() if line.startswith(b"{") and line.endswith(b"}"))
