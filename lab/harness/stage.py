"""The lab for asynchronous code: metallb-py, a pool, web servers, a client and access to the logs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from types import MappingProxyType
from typing import Any, Final, Self

from config.crd import WEBHOOK_SERVICE
from lab.clients.kubeconfig import admin_credentials
from lab.clients.kubectl import MANIFESTS, CommandError, basic_documents, custom_resource
from lab.cluster.handle import SYSTEM, WEB_IMAGE, Cluster
from lab.cluster.start_failures import DaemonWatch, watched
from lab.harness.client import Client
from lab.harness.routers import Routers
from lab.harness.site import load_balancer
from lab.network.namespaces import can_connect
from lab.network.topology import FIRST_POOL_OFFSET
from lab.observation import daemons, timeline
from lab.paths import Paths
from lab.supervision import lifecycle
from lab.waiting import until
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError, NotFound
from metallb_py.kube.objects import SERVICE_NAME_LABEL, KeyedObject
from metallb_py.kube.resources import ENDPOINT_SLICES, SERVICES, Resource

NAMESPACE: Final = "lab-scenarios"
_OUR_CRDS: Final = (
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions?fieldSelector=metadata.name=servicel2statuses.metallb.io"
)
BACKENDS: Final = "backend"
NO_ANNOTATIONS: Final[Mapping[str, str]] = MappingProxyType({})


class Stage(Cluster):
    """A Cluster for asynchronous code. `kube` is its client of the API server, and `client` sends requests to Services."""

    routers: Routers
    """Exists only within behind_routers() and peered() of lab.harness.peering."""

    def __init__(self, paths: Paths, kube: KubeClient, client: Client) -> None:
        super().__init__(paths)
        self.kube, self.client = kube, client

    @classmethod
    @asynccontextmanager
    async def opened(cls, paths: Paths) -> AsyncIterator[Self]:
        """Yield the running lab unchanged."""
        topology = lifecycle.running_topology(paths)
        kube = await KubeClient.connect(admin_credentials(paths.kubeconfig), user_agent="lab-scenario")
        try:
            with Client(topology) as client:
                yield cls(paths, kube, client)
        finally:
            await kube.close()

    @classmethod
    @asynccontextmanager
    async def set(cls, paths: Paths) -> AsyncIterator[Self]:
        """Yield the running lab with the basic install, a pool if there is none, and a web server per node."""
        async with cls.opened(paths) as stage:
            await stage.install_basic()
            await stage.add_pool()
            await stage.deploy_backends()
            yield stage

    async def install_basic(self) -> None:
        """Apply the basic install, and wait until the controller and a speaker on every node are ready."""
        crds, base = MANIFESTS
        if not self.user.items(_OUR_CRDS):  # Applying them again would take the API server seconds.
            self.user.send(crds)
        self.user.apply_documents(basic_documents([base]), merged_by_server=True)
        await self.until_speakers_ready()

    async def until_configurable(self) -> None:
        """Wait until the API server can reach the controller's webhooks."""
        is_ready = until(lambda: configurable(self.kube), "the controller to be ready")
        await watched(is_ready, DaemonWatch(self.paths, SYSTEM).check)

    async def until_rolled_out(self, namespace: str) -> None:
        """Wait until the workloads of a namespace are rolled out, and their Pods are running and Ready."""
        is_rolled_out = until(lambda: self.rolled_out(namespace), f"the Pods in {namespace}", retry=CommandError)
        await watched(is_rolled_out, DaemonWatch(self.paths, namespace).check)

    async def until_speakers_ready(self) -> None:
        """Wait until the speakers of all nodes and the controller are ready."""
        await self.until_rolled_out(SYSTEM)
        await self.until_configurable()

    async def add_pool(self) -> None:
        """Create a pool in the lab's network, with an L2Advertisement, unless there is a pool."""
        if not self.user.list("IPAddressPool"):
            network = self.topology.network
            await self.add_layer2_pool("default", addresses=[f"{network[FIRST_POOL_OFFSET]}-{network[255]}"])

    async def add_layer2_pool(self, name: str, **spec: object) -> None:
        """Create an IPAddressPool and its L2Advertisement."""
        pool = [custom_resource("IPAddressPool", name, **spec), custom_resource("L2Advertisement", name, ipAddressPools=[name])]
        await until(lambda: self.user.apply_documents(pool), "the webhook to accept the pool", retry=CommandError)

    async def deploy_backends(self) -> None:
        """Start one nginx on every node for create_service(), and wait until all are ready."""
        self.user.apply_documents([{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}])
        await self.deploy(BACKENDS, name="nginx", image=WEB_IMAGE if self.containers else "nginx:latest")

    async def deploy(self, app: str, **container: object) -> None:
        """Run a web server on every node as a Deployment, labelled `app` with its name, and wait until all are ready."""
        labels = {"app": app}
        container["ports"] = [{"name": "http", "containerPort": 80}]
        container["readinessProbe"] = {"httpGet": {"port": 80}, "periodSeconds": 1}
        spread = {
            "maxSkew": 1,
            "topologyKey": "kubernetes.io/hostname",
            "whenUnsatisfiable": "DoNotSchedule",
            "nodeTaintsPolicy": "Honor",
            "labelSelector": {"matchLabels": labels},
            "matchLabelKeys": ["pod-template-hash"],
        }
        template = {"metadata": {"labels": labels}, "spec": {"containers": [container], "topologySpreadConstraints": [spread]}}
        spec = {"replicas": len(self.nodes), "selector": {"matchLabels": labels}, "template": template}
        await until(self.nodes_usable, "the nodes", retry=CommandError)
        metadata = {"name": app, "namespace": NAMESPACE}
        self.user.apply_documents([{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec}])
        await self.until_rolled_out(NAMESPACE)

    async def create_service(self, name: str, annotations: Mapping[str, str] = NO_ANNOTATIONS, **spec: object) -> None:
        """Create a LoadBalancer Service for the web servers; `spec` overrides fields."""
        await self.kube.create(SERVICES, load_balancer(name, BACKENDS, annotations, **spec), namespace=NAMESPACE)

    @asynccontextmanager
    async def service(self, name: str, annotations: Mapping[str, str] = NO_ANNOTATIONS, **spec: object) -> AsyncIterator[str]:
        """Yield the IP of a new Service. Afterwards the client stops, and the Service is deleted."""
        await self.delete_service(name)
        await self.create_service(name, annotations, **spec)
        try:
            yield await self.until_external_ip(name)
        finally:
            self.client.stop()
            await self.delete_service(name)

    @asynccontextmanager
    async def watching[T: KeyedObject](
        self, resource: Resource[T], namespace: str, note: Callable[[T], None]
    ) -> AsyncIterator[None]:
        """Call `note` with each new version of an object within the context."""

        async def watch(version: str) -> None:
            while True:  # The server ends a watch after some minutes.
                with suppress(KubeError):
                    async with aclosing(self.kube.watch(resource, namespace=namespace, resource_version=version)) as changes:
                        async for change in changes:
                            version = change.resource_version
                            if change.object is not None:
                                note(change.object)

        _, listed_version = await self.kube.list(resource, namespace=namespace)
        async with in_background(watch(listed_version)):
            yield

    async def until_proxied(self, name: str) -> None:
        """Wait until every kube-proxy serves a Service. After an outage of the API server, one may back off for a minute."""
        cluster_ip = self.user.get("Service", name, namespace=NAMESPACE)["spec"]["clusterIP"]
        for node in self.nodes:
            await until(partial(can_connect, self.topology.netns(node), cluster_ip, 80), f"kube-proxy's rules on {node}")

    async def delete_service(self, name: str) -> None:
        """Delete a Service if it exists."""
        with suppress(NotFound):
            await self.kube.delete(SERVICES, name, namespace=NAMESPACE)

    async def until_external_ip(self, name: str, *, namespace: str = NAMESPACE) -> str:
        """Like external_ip(), but on the open connection of `kube`: a TLS handshake per poll would distort short timings."""

        async def poll() -> str | None:
            service = await self.kube.get(SERVICES, name, namespace)
            return next((each.ip for each in service.status.load_balancer.ingress or () if each.ip), None)

        return await until(poll, f"an address for Service {namespace}/{name}", retry=KubeError)

    async def settled_owner(self, service: str) -> str:
        """Return the node that announces a Service (namespace/name), once all speakers see each other and agree."""
        nodes = frozenset(self.nodes)

        async def poll() -> str | None:
            return daemons.settled_owner(await daemons.statuses(self.paths), service, nodes)

        return await until(poll, f"one speaker that announces {service}")

    def lines(self, daemon: str, *, after: float) -> list[timeline.TimelineEvent]:
        """Return the log lines of a daemon's Pods since `after`, in time order."""
        files = timeline.log_files(self.paths.logs, self.paths.hosts, f"{SYSTEM}_{daemon}-*")
        return timeline.merged(*map(timeline.from_log, files), since=after)

    def logged_at(self, daemon: str, event: str, *, after: float, **facts: str) -> float | None:
        """Return when a daemon first logged an event with these facts since `after`."""
        matching = (line for line in self.lines(daemon, after=after) if facts.items() <= line.facts.items())
        return next((line.at for line in matching if line.what == event), None)

    async def until_logged(self, daemon: str, event: str, *, after: float, **facts: str) -> float:
        """Wait for logged_at()."""
        return await until(lambda: self.logged_at(daemon, event, after=after, **facts), f"{event} of the {daemon}")


@asynccontextmanager
async def in_background(work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run a coroutine within the context."""
    async with asyncio.TaskGroup() as group:
        task = group.create_task(work, name="background")
        yield
        task.cancel()


async def configurable(kube: KubeClient) -> bool:
    """Return True once the webhook Service has a ready endpoint; until then, configuration changes are rejected."""
    mine = f"{SERVICE_NAME_LABEL}={WEBHOOK_SERVICE['name']}"
    with suppress(KubeError):
        slices, _ = await kube.list(ENDPOINT_SLICES, namespace=SYSTEM, label_selector=mine)
        return any(endpoint.is_ready for one in slices for endpoint in one.endpoints or ())
    return False
