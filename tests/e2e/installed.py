"""The product in the session's lab, for tests of its controller: short methods for users' actions, and for what users see.

The controller is the process that the manifests start, under the Roles written there. test_metallb_*.py use it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import yaml

from lab.clients.kubeconfig import admin_credentials
from lab.cluster.handle import SYSTEM
from lab.harness.stage import Stage, configurable
from lab.observation import daemons
from lab.waiting import until
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.errors import AlreadyExists, KubeError, NotFound
from metallb_py.kube.objects import RawObject, Service
from metallb_py.kube.resources import EVENTS, IP_ADDRESS_POOLS, NAMESPACES, NODES, SERVICES, Resource, resource_of
from tests.support.labs import Lab

HOME: Final = "parity"
CONDITION: Final = "lb.metallb-py.io/AddressAssigned"
OLD_PEERS: Final = Resource("metallb.io", "v1beta1", "bgppeers", "BGPPeer", RawObject)
WRITTEN: Final = ("BGPAdvertisement", "BGPPeer", "BFDProfile", "Community", "L2Advertisement", "IPAddressPool")
"""The kinds that users write; those that others refer to come last."""


def install(lab: Lab) -> None:
    """Apply the manifests if necessary, and wait until controller and speakers are ready."""

    async def installed() -> None:
        async with Stage.opened(lab.paths) as stage:
            await stage.install_basic()

    asyncio.run(installed())


def clear(lab: Lab) -> None:
    """Delete every LoadBalancer Service and all configuration objects."""

    async def cleared() -> None:
        async with Stage.opened(lab.paths) as stage:
            await Installed(lab, stage.kube).clear()

    asyncio.run(cleared())


@dataclass(frozen=True, slots=True)
class Installed:
    """A lab with the product, and its administrator's client."""

    lab: Lab
    kube: KubeClient

    async def write(
        self, kind: str | Resource[Any], name: str, *, namespace: str = SYSTEM, labels: Mapping[str, str] = {}, **spec: Any
    ) -> RawObject:
        """Create a configuration object."""
        resource = resource_of(kind) if isinstance(kind, str) else kind
        document = {
            "apiVersion": resource.api_version,
            "kind": resource.kind,
            "metadata": {"name": name, "labels": dict(labels)},
            "spec": spec,
        }
        created: RawObject = await self.kube.create(resource, document, namespace=namespace)
        return created

    async def pool(self, name: str, *ranges: str, **spec: Any) -> RawObject:
        return await self.write("IPAddressPool", name, addresses=list(ranges), **spec)

    async def change_pool(self, name: str, *ranges: str) -> None:
        await self.kube.patch(IP_ADDRESS_POOLS, name, {"spec": {"addresses": list(ranges)}}, namespace=SYSTEM)

    async def drop_pool(self, name: str) -> None:
        await self.kube.delete(IP_ADDRESS_POOLS, name, namespace=SYSTEM)

    async def namespace(self, name: str, **labels: str) -> str:
        """A namespace with these labels."""
        document = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}
        try:
            await self.kube.create(NAMESPACES, document)
        except AlreadyExists:
            await self.kube.patch(NAMESPACES, name, {"metadata": {"labels": labels}})
        return name

    async def service(
        self,
        name: str = "web",
        *,
        namespace: str = HOME,
        annotations: Mapping[str, str] = {},
        labels: Mapping[str, str] = {},
        **spec: Any,
    ) -> None:
        """Create a Service of type LoadBalancer, once the controller has the pools to choose from."""
        await self._pools_known()
        document = {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name, "annotations": dict(annotations), "labels": dict(labels)},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80}], "selector": {"app": "web"}, **spec},
        }
        await self.kube.create(SERVICES, document, namespace=namespace)

    async def change(self, name: str, **spec: Any) -> None:
        await self.kube.patch(SERVICES, name, {"spec": spec}, namespace=HOME)

    async def drop(self, name: str) -> None:
        await self.kube.delete(SERVICES, name, namespace=HOME)

    async def get(self, name: str = "web", namespace: str = HOME) -> Service:
        return await self.kube.get(SERVICES, name, namespace)

    async def has(self, name: str, *expected: str, namespace: str = HOME) -> None:
        """Return once a Service shows exactly these addresses; without any, once it has the reason for having none."""

        async def condition_met() -> bool:
            service = await self.get(name, namespace)
            if expected:
                return addresses(service) == expected
            refused = [one for one in service.status.conditions or () if one.type == CONDITION and one.status == "False"]
            return addresses(service) == () and bool(refused)

        await until(condition_met, f"{name} with {expected or 'no address and a reason'}")

    async def told(self, name: str, reason: str, namespace: str = HOME, of: Resource[Any] = SERVICES) -> str:
        """Return the text of the newest Event about an object. Events about an earlier object of that name do not count."""
        uid = (await self.kube.get(of, name, namespace)).metadata.uid

        async def look() -> str:
            events, _ = await self.kube.list(
                EVENTS, namespace=namespace, field_selector=f"involvedObject.uid={uid},reason={reason}"
            )
            return max(events, key=lambda one: one.document["lastTimestamp"]).document["message"] if events else ""

        return await until(look, f"an Event {reason} about {name}")

    async def network_unavailable(self, node: str, status: str) -> None:
        """Set a node's condition NetworkUnavailable."""
        patch = {"status": {"conditions": [{"type": "NetworkUnavailable", "status": status}]}}
        await self.kube.patch(NODES, node, patch, subresource="status", kind=PatchKind.STRATEGIC)

    def controllers(self) -> dict[str, int]:
        """The controller's processes by Pod."""
        return self.lab.pids("controller-")

    async def controller_statuses(self) -> list[dict[str, Any]]:
        """The /status of every controller that answers."""
        pods = [Path(pod["directory"]) for pod in self.lab.status()["pods"] if pod["name"].startswith("controller-")]
        return [status for pod in pods if (status := await daemons.status_below(pod))]

    async def _pools_known(self) -> None:
        """Wait until the controller has seen every pool come and go: its watch of Services may overtake that of pools."""
        pools, _ = await self.kube.list(IP_ADDRESS_POOLS, namespace=SYSTEM)
        names = {one.metadata.name for one in pools}

        async def condition_met() -> bool:
            worlds = [one["world"] for one in await self.controller_statuses()]
            return all({*one["pools"], *one["broken_pools"]} == names for one in worlds)

        await until(condition_met, f"the controller to know the pools {names}")

    async def decides(self, *, instead_of: Mapping[str, int]) -> None:
        """Return once a controller other than these has decided everything and written it."""

        async def condition_met() -> bool:
            if len(now := self.controllers()) != 1 or set(now.values()) & set(instead_of.values()):
                return False
            said = await self.controller_statuses()
            return len(said) == 1 and bool(said[0]["world"]["ready"]) and not said[0]["pending_writes"]

        await until(condition_met, "the controller's decisions")

    async def ready(self) -> None:
        """Return once the API server can reach the controller's webhooks."""
        await until(lambda: configurable(self.kube), "the controller ready")

    async def metrics(self, name: str = "controller-", node: str = "") -> str:
        """Return the metrics page of the Pod whose name starts so, on this node if given, as the administrator."""
        (pod,) = (one for one in self.lab.status()["pods"] if one["name"].startswith(name) and node in {"", one["node"]})
        config = yaml.safe_load(self.lab.paths.kubeconfig.read_text(encoding="utf-8"))
        header = f"Authorization: Bearer {config['users'][0]['user']['token']}"
        done = self.lab.run_on(pod["node"], "curl", "-sk", "-H", header, f"https://{pod['ip']}:9120/metrics")
        return done.stdout

    async def metered(self, entry: str, advertisement: str, **spec: Any) -> None:
        """Check a pool with this entry in the metrics, without and with a Service that has its address."""
        four, six = ("256.0", "0.0") if "." in entry else ("0.0", "9.223372036854776e+18")
        name = '{pool="metered"}'

        async def shows(in_use: int) -> None:
            wanted = {
                f"metallb_allocator_addresses_total{name} {four if four != '0.0' else six}",
                f"metallb_allocator_ipv4_addresses_total{name} {four}",
                f"metallb_allocator_ipv6_addresses_total{name} {six}",
                f"metallb_allocator_addresses_in_use_total{name} {in_use}.0",
                f"metallb_allocator_ipv{4 if '.' in entry else 6}_addresses_in_use_total{name} {in_use}.0",
                "metallb_k8s_client_config_loaded_bool 1.0",
                "metallb_k8s_client_config_stale_bool 0.0",
            }

            async def all_there() -> bool:
                return wanted <= set((await self.metrics()).splitlines())

            await until(all_there, "\n".join(sorted(wanted)))

        await self.pool("metered", entry)
        await self.write(advertisement, "metered", ipAddressPools=["metered"])
        await shows(0)
        await self.service(**spec)
        await self.has("web", entry.partition("/")[0])
        await shows(1)

    async def clear(self) -> None:
        """Delete every Service with an address and all configuration objects."""
        services, _ = await self.kube.list(SERVICES)
        for service in services:
            if service.spec.type == "LoadBalancer" or service.metadata.namespace == HOME:
                await self._delete(SERVICES, service.metadata.name, service.metadata.namespace)
        await self.ready()
        for kind in WRITTEN:
            objects, _ = await self.kube.list(resource_of(kind), namespace=SYSTEM)
            for one in objects:
                await self._delete(resource_of(kind), one.metadata.name, SYSTEM)
        await self._pools_known()

    async def _delete(self, resource: Resource[Any], name: str, namespace: str) -> None:
        try:
            await self.kube.delete(resource, name, namespace=namespace)
        except NotFound:
            return


def addresses(service: Service) -> tuple[str, ...]:
    """The addresses in a status."""
    return tuple(one.ip for one in service.status.load_balancer.ingress or ())


@asynccontextmanager
async def opened(lab: Lab) -> AsyncIterator[Installed]:
    """Yield the lab without Services or configuration, and clean it again afterwards."""
    kube = await KubeClient.connect(admin_credentials(lab.paths.kubeconfig), user_agent="parity")
    try:
        found = Installed(lab, kube)
        await found.clear()
        await found.namespace(HOME)
        try:
            yield found
        finally:
            await found.clear()
    finally:
        await kube.close()


async def refused(attempt: Awaitable[object]) -> str:
    """Return why the API server refused a request.

    Raises:
        AssertionError: it did not refuse.
    """
    try:
        await attempt
    except KubeError as error:
        return error.message
    raise AssertionError("it was accepted")
