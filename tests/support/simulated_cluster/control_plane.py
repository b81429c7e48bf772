"""kube-controller-manager and the scheduler: workloads, EndpointSlices, dead nodes and garbage collection."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from itertools import count
from typing import Final

import msgspec

from config.model import IPAddress
from lab.harness.server import PORT
from tests.support.fake_api import Change
from tests.support.losses.allowed_losses import Backends
from tests.support.simulated_cluster.api import SLICES, ApiServer
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import BACKEND, CLIENT_SUBNETS, FIRST, HOSTNAME, INGRESS, Document
from tests.support.simulated_cluster.pods import SPEAKER, SYSTEM, Pod, pod_ips
from tests.support.simulated_cluster.story import Layout
from tests.support.simulated_cluster.world import World

NODES: Final = "/api/v1/nodes"
SERVICES: Final = "/api/v1/namespaces/default/services"
OWNED_BY_SPEAKERS: Final = ("servicel2statuses", "servicebgpstatuses", "configurationstates")
NODE_GRACE_S: Final = 50.0
NODE_CHECK_S: Final = 5.0
SYNC_S: Final = (0.01, 0.08)
NOT_READY: Final = {"conditions": [{"type": "Ready", "status": "False"}]}


@dataclass(frozen=True, slots=True)
class ServiceView:
    """A Service and its EndpointSlices, as kube-proxy reads them. `terminating` are the Pods that still serve."""

    name: str
    ips: tuple[IPAddress, ...]
    port: int
    health_port: int
    """0 unless the Service is Local."""
    ready: tuple[Pod, ...]
    terminating: tuple[Pod, ...]
    cluster_ips: tuple[IPAddress, ...]


class ControlPlane:
    """A user changes `revisions`, `mail_prefers`, `web_on` or `cordoned`, and calls sync_soon()."""

    def __init__(self, world: World, api: ApiServer, nodes: Mapping[str, Node], layout: Layout) -> None:
        self.pods: dict[str, Pod] = {}
        """By their paths."""
        self.pods_by_ip: dict[IPAddress, Pod] = {}
        """The last that has had each IP, even if it is gone."""
        self.services: tuple[ServiceView, ...] = ()
        self.revisions = dict.fromkeys(("mail", "dns", "web", INGRESS, BACKEND, SPEAKER), 0)
        self.mail_prefers = nodes[layout.mail_on]
        self.web_on = [nodes[name] for name in layout.web_on]
        self.cordoned: list[Node] = []
        self.nodes: list[Node] = []
        """Those that have a Node object."""
        self.heard_at: dict[Node, float] = {}
        self._world = world
        self._api = api
        self._pod_cidr_unused = layout.pod_cidr_unused
        self._has_ingress = layout.has_ingress
        is_stateful = layout.backends is Backends.STATEFUL_SET
        self._owner_kinds = {"mail": "ReplicaSet", BACKEND: "StatefulSet" if is_stateful else "ReplicaSet"}
        self._not_ready: list[Node] = []
        self._numbers = count(1)
        self._wake = asyncio.Event()
        self._service_documents: dict[str, Document] = {}
        self._endpoints: dict[str, tuple[object, ...]] = {}
        """What each Service's slices were last written from."""
        api.listeners.append(self._follow)
        if api.stacked is not None:
            api.stacked.on_new_leader = self._renew_grace
        for node in nodes.values():
            if node.name not in layout.absent:
                self.add_node(node)
        world.spawn(self._keep_syncing())
        world.spawn(self._monitor_nodes())

    def add_node(self, node: Node) -> None:
        self.nodes.append(node)
        self.heard_at[node] = self._world.now
        document = _node_document(node)
        if self._pod_cidr_unused:
            document["spec"]["podCIDRs"] = list(CLIENT_SUBNETS)
        self._api.create(NODES, document)

    def remove_node(self, node: Node) -> None:
        """Delete a cordoned Node, and its Pods as the garbage collector does."""
        self._api.delete(f"{NODES}/{node}")
        self.nodes.remove(node)
        self.cordoned.remove(node)
        for pod in list(self.pods.values()):
            if pod.node is node:
                self._api.delete(pod.path)
        self._world.note(node.name, "is deleted")

    def has_assigned(self, ip: IPAddress) -> bool:
        return any(ip in view.ips for view in self.services)

    def pods_of(self, workload: str, node: Node | None = None) -> list[Pod]:
        return [pod for pod in self.pods.values() if pod.workload == workload and node in {None, pod.node}]

    def renew_sandboxes(self, node: Node, *, reuses_ips: bool) -> None:
        """Choose the IPs that a node's Pods get after its boot: unused ones, or each the old ones of the next Pod."""
        pods = [pod for pod in self.pods.values() if pod.node is node and pod.workload != SPEAKER]
        stopped = [pod for pod in pods if pod.container is not None and not pod.runs]
        for pod, next_pod in zip(stopped, stopped[1:] + stopped[:1], strict=True):
            ips = next_pod.ips if reuses_ips else pod_ips(node, next(self._numbers))
            self.pods[pod.path] = pod.after_boot(ips)

    def start_sandbox(self, pod: Pod) -> None:
        pod.sandbox_boot = pod.node.boots
        self.pods_by_ip |= dict.fromkeys(pod.ips.values(), pod)

    def delete(self, pod: Pod) -> None:
        """Ask a Pod to terminate."""
        if not pod.deleted:
            pod.deleted = True
            self._api.patch(pod.path, {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})
            self._world.note("Pod", f"{pod} is deleted")

    def is_rolled_out(self) -> bool:
        """Return whether all Pods are current and ready."""
        if self._wake.is_set():
            return False
        return all(pod.ready_in_api and not pod.deleted and self._is_current(pod) for pod in self.pods.values())

    def has_started_all_pods(self) -> bool:
        """Like is_rolled_out(), but by the kubelets' reports. A speaker may still keep a Pod marked as not ready."""
        if self._wake.is_set():
            return False
        return all(pod.runs and pod.vouched_for and not pod.deleted and self._is_current(pod) for pod in self.pods.values())

    def sync_soon(self) -> None:
        self._wake.set()

    def _follow(self, change: Change) -> None:
        if change.path.startswith(SERVICES):
            self._service_documents[change.path] = msgspec.json.decode(change.body)
            if change.type == "DELETED":
                del self._service_documents[change.path]
            self.sync_soon()
        elif change.path.startswith(NODES):
            self._follow_node(msgspec.json.decode(change.body))
        elif pod := self.pods.get(change.path):
            self._follow_pod(pod, change)

    def _follow_node(self, document: Document) -> None:
        node = next(node for node in self.nodes if node.name == document["metadata"]["name"])
        self._not_ready = [other for other in self._not_ready if other is not node]
        if not _is_ready(document):
            self._not_ready.append(node)
        self.sync_soon()

    def _follow_pod(self, pod: Pod, change: Change) -> None:
        self.sync_soon()
        if change.type == "DELETED":
            del self.pods[pod.path]
            pod.ready_in_api = False
            self._world.after(SYNC_S[1], self._collect_garbage, pod)
            self._world.note("Pod", f"{pod} is gone")
            return
        is_ready = _is_ready(msgspec.json.decode(change.body))
        if is_ready != pod.ready_in_api:
            pod.ready_in_api = is_ready
            self._world.note("Pod", f"{pod} is {'ready' if is_ready else 'not ready'}")

    def _collect_garbage(self, owner: Pod) -> None:
        for plural in OWNED_BY_SPEAKERS if owner.workload == SPEAKER else ():
            collection = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/{plural}"
            for document in self._api.documents(collection):
                metadata = document["metadata"]
                if any(reference["uid"] == owner.uid for reference in metadata.get("ownerReferences", ())):
                    self._api.delete(f"{collection}/{metadata['name']}")

    async def _keep_syncing(self) -> None:
        while True:
            await self._wake.wait()
            await asyncio.sleep(self._world.chance("controllers").uniform(*SYNC_S))
            await self._world.until(lambda: self._api.has_leader)
            self._wake.clear()
            self._sync_deployment()
            self._sync_daemon_set("dns", self.nodes)
            self._sync_daemon_set("web", [node for node in self.web_on if node in self.nodes])
            self._sync_daemon_set(SPEAKER, self.nodes)
            if self._has_ingress:
                self._sync_daemon_set(INGRESS, self.nodes)
                self._sync_daemon_set(BACKEND, self.nodes)  # Whatever its owner is, its Pods are spread over the nodes.
            self._sync_endpoints()
            self._world.wake()

    # Workloads.

    def _is_current(self, pod: Pod) -> bool:
        return pod.revision == self.revisions[pod.workload]

    def _create(self, workload: str, node: Node) -> None:
        pod = Pod(workload, next(self._numbers), node, self.revisions[workload], self._owner_kinds.get(workload, "DaemonSet"))
        created = self._api.create(pod.collection, pod.document())
        pod.uid = msgspec.json.decode(created)["metadata"]["uid"]
        self.pods[pod.path] = pod
        self._world.note("Pod", f"{pod} is created")

    def _sync_deployment(self) -> None:
        """The new Pod starts first, and the old one is deleted when the new one is ready."""
        pods = [pod for pod in self.pods_of("mail") if not pod.deleted]
        current = next(filter(self._is_current, pods), None)
        for pod in pods:
            is_replaced = current is not None and current.ready_in_api
            if pod is not current and (is_replaced or not pod.ready_in_api):
                self.delete(pod)
        schedulable = [node for node in self.nodes if node not in self.cordoned and node not in self._not_ready]
        if current is None and schedulable:
            self._create("mail", self.mail_prefers if self.mail_prefers in schedulable else schedulable[0])

    def _sync_daemon_set(self, workload: str, nodes: list[Node]) -> None:
        """An update deletes the unready Pods at once, and the ready ones one at a time.

        A node gets its new Pod when the old one is gone.
        """
        for node in nodes:
            if not self.pods_of(workload, node):
                self._create(workload, node)
        pods = self.pods_of(workload)
        for pod in pods:
            if pod.node not in nodes:
                self.delete(pod)
        outdated = [pod for pod in pods if not self._is_current(pod)]
        for pod in outdated:
            if not pod.ready_in_api:
                self.delete(pod)
        all_available = all(pod.ready_in_api and not pod.deleted for pod in pods if pod.node in nodes)
        if outdated and all_available:
            self.delete(self._world.chance("rollout", workload).choice(outdated))

    # EndpointSlices.

    def _sync_endpoints(self) -> None:
        views = []
        for service in self._service_documents.values():
            spec = service["spec"]
            pods = [pod for pod in self.pods_of(spec["selector"]["app"]) if pod.container is not None]
            self._write_slices(service, pods)
            ips = tuple(ip_address(entry["ip"]) for entry in service["status"]["loadBalancer"].get("ingress", ()))
            ready = tuple(pod.as_reported for pod in pods if pod.ready_in_api and not pod.deleted)
            terminating = tuple(pod.as_reported for pod in pods if pod.ready_in_api and pod.deleted)
            port = spec["ports"][0]["port"]
            health_port = spec.get("healthCheckNodePort", 0)
            cluster_ips = tuple(ip_address(text) for text in spec["clusterIPs"] if text != "None")
            views.append(ServiceView(service["metadata"]["name"], ips, port, health_port, ready, terminating, cluster_ips))
        if tuple(views) != self.services:
            self.services = tuple(views)

    def _write_slices(self, service: Document, pods: list[Pod]) -> None:
        name = service["metadata"]["name"]
        endpoints = tuple((pod.as_reported, pod.ready_in_api, pod.deleted) for pod in pods)
        if self._endpoints.get(name) == endpoints:
            return
        self._endpoints[name] = endpoints
        ports = [{"name": port["name"], "protocol": port["protocol"], "port": PORT} for port in service["spec"]["ports"]]
        for version in (4, 6):
            document = {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": {"name": f"{name}-ipv{version}", "labels": {"kubernetes.io/service-name": name}},
                "addressType": f"IPv{version}",
                "ports": ports,
                "endpoints": [_endpoint(pod, version) for pod in pods],
            }
            self._api.apply(SLICES, document)

    # Dead nodes.

    async def _monitor_nodes(self) -> None:
        while True:
            await asyncio.sleep(NODE_CHECK_S)
            if not self._api.up:
                self._renew_grace()
            for node in self.nodes:
                if self._api.has_leader and self._world.now - self.heard_at[node] > NODE_GRACE_S:
                    self._give_up_on(node)

    def _renew_grace(self) -> None:
        """A controller manager that restarts or becomes the leader gives every node a new grace period."""
        self.heard_at = dict.fromkeys(self.nodes, self._world.now)

    def _give_up_on(self, node: Node) -> None:
        self._api.set_status(f"{NODES}/{node.name}", {"conditions": [{"type": "Ready", "status": "Unknown"}]})
        for pod in list(self.pods.values()):
            if pod.node is node:
                self._api.set_status(pod.path, NOT_READY)


def _is_ready(document: Document) -> bool:
    conditions = document.get("status", {}).get("conditions", ())
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)


def _endpoint(pod: Pod, version: int) -> Document:
    return {
        "addresses": [str(pod.as_reported.ips[version])],
        "nodeName": pod.node.name,
        "conditions": {"ready": pod.ready_in_api and not pod.deleted, "serving": pod.ready_in_api, "terminating": pod.deleted},
        "targetRef": {"kind": "Pod", "namespace": pod.namespace, "name": pod.name, "uid": pod.uid},
    }


def _node_document(node: Node) -> Document:
    addresses = [{"type": "InternalIP", "address": str(FIRST.address(node.name, version))} for version in (4, 6)]
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": node.name, "labels": {HOSTNAME: node.name}},
        "spec": {"podCIDRs": list(node.pod_networks)},
        "status": {"addresses": addresses, "conditions": [{"type": "Ready", "status": "True", "message": ""}]},
    }
