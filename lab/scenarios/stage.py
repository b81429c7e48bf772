"""The scenarios' shared fixture: a lab with metallb-py, a pool, web servers, a traffic client and access to the logs."""

from __future__ import annotations

import subprocess
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, Self

from config.crd import WEBHOOK_SERVICE
from kube.client import KubeClient
from kube.errors import AlreadyExists, KubeError, NotFound
from kube.objects import SERVICE_NAME_LABEL
from kube.resources import ENDPOINT_SLICES, IP_ADDRESS_POOLS, L2_ADVERTISEMENTS, NAMESPACES, SERVICES
from lab.clients.kubeconfig import admin_credentials
from lab.clients.kubectl import MANIFESTS, Kubectl
from lab.clients.traffic_runner import TrafficClient
from lab.faults.model import AnyFault
from lab.network import netns
from lab.network.topology import FIRST_POOL_OFFSET, Topology
from lab.observation import daemons, timeline
from lab.paths import Paths
from lab.supervision import control, lifecycle
from lab.waiting import until

SYSTEM: Final = "metallb-system"
NAMESPACE: Final = "lab-scenarios"
BACKENDS: Final = "backend"
COMMAND_TIMEOUT_S: Final = 60.0
NO_ANNOTATIONS: Final[Mapping[str, str]] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class LogLine:
    """A line of a speaker's log. `mono` is its time by CLOCK_MONOTONIC."""

    mono: float
    event: str
    facts: dict[str, Any]


@dataclass(slots=True)
class Stage:
    """A handle on a running lab, with the helpers that scenarios need."""

    paths: Paths
    topology: Topology
    user: Kubectl
    kube: KubeClient
    client: TrafficClient

    @classmethod
    @asynccontextmanager
    async def opened(cls, paths: Paths) -> AsyncIterator[Self]:
        """Yield the running lab unchanged."""
        topology = lifecycle.running_topology(paths)
        kube = await KubeClient.connect(admin_credentials(paths.kubeconfig), user_agent="lab-scenario")
        try:
            with TrafficClient(topology) as client:
                yield cls(paths, topology, Kubectl(paths.kubeconfig), kube, client)
        finally:
            await kube.close()

    @classmethod
    @asynccontextmanager
    async def set(cls, paths: Paths) -> AsyncIterator[Self]:
        """Yield the running lab after installing metallb-py, a pool if there is none, and a web server per node."""
        async with cls.opened(paths) as stage:
            await stage.install()
            await stage.add_pool()
            await stage.add_web_servers()
            yield stage

    async def install(self) -> None:
        """Apply the manifests and wait until the controller and a speaker on every node are ready."""
        self.user.send(*MANIFESTS)
        await self.until_speakers_ready()

    async def until_configurable(self) -> None:
        """Wait until the API server can reach the controller's webhooks."""
        await until(lambda: configurable(self.kube), "the controller to be ready")

    async def until_speakers_ready(self) -> None:
        """Wait until the speakers of all nodes and the controller report that they are ready."""

        def ready() -> bool:
            pods = [pod for pod in self.status()["pods"] if pod["namespace"] == SYSTEM and pod["ready"]]
            return len([pod for pod in pods if pod["name"].startswith("speaker-")]) >= len(self.topology.nodes)

        await until(ready, "all speakers to be ready")
        await self.until_configurable()

    async def add_pool(self) -> None:
        """Create a pool in the lab's network, with an L2Advertisement, unless there is a pool."""
        pools, _ = await self.kube.list(IP_ADDRESS_POOLS)
        if pools:
            return
        network = self.topology.network
        spec = {"addresses": [f"{network[FIRST_POOL_OFFSET]}-{network[255]}"]}
        for resource, body in ((IP_ADDRESS_POOLS, spec), (L2_ADVERTISEMENTS, {"ipAddressPools": ["default"]})):
            document = {
                "apiVersion": resource.api_version,
                "kind": resource.kind,
                "metadata": {"name": "default", "namespace": SYSTEM},
                "spec": body,
            }
            await self.kube.create(resource, document, namespace=SYSTEM)

    async def add_web_servers(self) -> None:
        """Start one nginx on every node, and wait until all are ready."""
        with suppress(AlreadyExists):
            await self.kube.create(NAMESPACES, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}})
        container = {
            "name": "nginx",
            "image": "nginx:latest",
            "ports": [{"name": "http", "containerPort": 80}],
            "readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 1},
        }
        self.deploy(BACKENDS, container)

        def ready() -> bool:
            servers = len([pod for pod in self.status()["pods"] if pod["namespace"] == NAMESPACE and pod["ready"]])
            return servers >= len(self.topology.nodes)

        await until(ready, "the web servers to be ready")

    def deploy(self, name: str, container: Mapping[str, Any]) -> None:
        """Create a Deployment with as many Pods as there are nodes, labelled `app` with its name."""
        labels = {"app": name}
        deployment = {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": name, "namespace": NAMESPACE},
            "spec": {
                "replicas": len(self.topology.nodes),
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
            },
        }
        self.user.apply_documents([deployment])

    async def create_service(self, name: str, annotations: Mapping[str, str] = NO_ANNOTATIONS, **spec: object) -> None:
        """Create a LoadBalancer Service for the web servers; `spec` overrides fields."""
        body = {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name, "namespace": NAMESPACE, "annotations": dict(annotations)},
            "spec": {
                "type": "LoadBalancer",
                "selector": {"app": BACKENDS},
                "ports": [{"name": "http", "port": 80, "targetPort": 80}],
                **spec,
            },
        }
        await self.kube.create(SERVICES, body, namespace=NAMESPACE)

    async def delete_service(self, name: str) -> None:
        """Delete a Service if it exists."""
        try:
            await self.kube.delete(SERVICES, name, namespace=NAMESPACE)
        except NotFound:
            return

    async def address_of(self, name: str, *, namespace: str = NAMESPACE) -> str:
        """Wait for the address in a Service's status, and return it."""

        async def poll() -> str | None:
            try:
                service = await self.kube.get(SERVICES, name, namespace)
            except KubeError:
                return None
            return next((each.ip for each in service.status.load_balancer.ingress or () if each.ip), None)

        return await until(poll, f"an address for Service {namespace}/{name}")

    async def settled_owner(self, service: str) -> str:
        """Return the node that announces a Service (namespace/name), once all speakers see each other and agree."""
        nodes = frozenset(node.name for node in self.topology.nodes)

        async def poll() -> str | None:
            return daemons.settled_owner(await daemons.statuses(self.paths), service, nodes)

        return await until(poll, f"one speaker that announces {service}")

    def owner_by_mac(self, mac: str | None) -> str | None:
        """Return the node with a MAC address."""
        return next((node.name for node in self.topology.nodes if node.mac == mac), None)

    def status(self) -> dict[str, Any]:
        """Return the status of the lab's supervisor."""
        return control.call(self.paths, "status")

    def speakers(self, container: str = "speaker") -> dict[str, int]:
        """Return the PID of a container of the speaker Pod by node; nodes without one are omitted."""
        pods = [pod for pod in self.status()["pods"] if pod["name"].startswith("speaker-")]
        return {pod["node"]: int(pod["pids"][container]) for pod in pods if container in pod["pids"]}

    def run_on(self, machine: str, *command: str) -> str:
        """Run a command on a host; return its standard output, or else its standard error."""
        line = netns.enter(self.topology.netns(machine), command)
        done = subprocess.run(line, capture_output=True, text=True, check=False, timeout=COMMAND_TIMEOUT_S)
        return done.stdout or done.stderr

    def inject(self, fault: AnyFault) -> dict[str, Any]:
        """Inject a fault. The traffic client keeps running meanwhile; a pipe buffers its output."""
        return control.call(self.paths, "inject", fault=fault)

    def heal(self, fault: AnyFault | None = None) -> list[str]:
        """Heal one fault or all of them; return their names."""
        healed: list[str] = control.call(self.paths, "heal", fault=fault)["healed"]
        return healed

    def speaker_lines(self, *, after: float) -> list[LogLine]:
        """Return the speakers' log lines since `after`, in time order."""
        return self.lines("speaker", after=after)

    def lines(self, daemon: str, *, after: float) -> list[LogLine]:
        """Return the log lines of a daemon's Pods since `after`, in time order."""
        found = []
        for file in self.paths.logs.glob(f"{SYSTEM}_{daemon}-*.log"):
            found += [line for line in read_log(file) if line.mono >= after]
        return sorted(found, key=lambda line: line.mono)


async def configurable(kube: KubeClient) -> bool:
    """Return True once the webhook Service has a ready endpoint; until then, configuration changes are rejected."""
    mine = f"{SERVICE_NAME_LABEL}={WEBHOOK_SERVICE['name']}"
    with suppress(KubeError):
        slices, _ = await kube.list(ENDPOINT_SLICES, namespace=SYSTEM, label_selector=mine)
        return any(endpoint.is_ready for one in slices for endpoint in one.endpoints or ())
    return False


def read_log(file: Path) -> Iterator[LogLine]:
    """The lines of a log that are JSON objects with a time."""
    return (LogLine(facts["mono"], facts["msg"], facts) for facts in timeline.lines(file))
