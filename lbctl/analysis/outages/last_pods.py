"""Predicts the outage of a Service whose ready Pods are all on the lost node, and says what would shorten it. Pure.

No load balancer can help there. Kubernetes evicts the Pods after five minutes, and their volumes and placement decide whether a
replacement can start. More replicas are advised only for a Deployment without any sign of state.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from config.model import Requirement, Selector
from config.selectors import matches
from lbctl import platforms
from lbctl.analysis.outages import limits
from lbctl.analysis.outages.limits import Cause, Weakness
from lbctl.facts.workloads import (
    TEMPLATE_HASH,
    CsiDriver,
    Deployment,
    NodeRequirement,
    NodeSelector,
    NodeSelectorTerm,
    PersistentVolume,
    PersistentVolumeSpec,
    Pod,
    SpreadConstraint,
    Volume,
)
from lbctl.output.shell import pasteable
from metallb_py.kube import objects

_UNREACHABLE: Final = objects.Taint(key="node.kubernetes.io/unreachable", effect="NoExecute")
_ONE_PER_NODE: Final = SpreadConstraint(topology_key="kubernetes.io/hostname", max_skew=1)
_MINUTES_MAX_S: Final = 3600
_LONGHORN_DRIVER: Final = "driver.longhorn.io"
_ON_EVERY_NODE: Final = ("/etc/", "/proc/", "/sys/", "/run/", "/var/run/", "/var/log/", "/lib/modules/", "/dev/net/", "/usr/")
"""Host paths that hold no data of an application."""

_NO_REPLICAS: Final = "Do not add replicas."
_OWN_REPLICAS: Final = "Replicas help only if the application supports them, as Prometheus and Alertmanager do."
_SCALE: Final = "Run Pods on two nodes. Scale the Deployment, unless it keeps state in memory or in its container."
_SPREAD: Final = "Spread the Pods over two nodes, with topologySpreadConstraints."
_K3S_WORKLOADS: Final = frozenset({"Deployment kube-system/traefik", "Deployment kube-system/coredns"})
_K3S_EXAMPLE: Final = (
    "In your clone of metallb-py, run `kubectl apply -f docs/examples/k3s.yaml`, which stops Traefik for about a minute. "
    "If you have a HelmChartConfig for Traefik, first read docs/how-to/distributions.md#k3s."
)
_NOT_READY: Final = "Find out why its other replicas are not ready."
_RESTART: Final = "A lower tolerationSeconds restarts it sooner, but may start a second copy if the node is only cut off."
_SOONER: Final = f"Do not add replicas, which would share its data. {_RESTART}"
_ONE_COPY: Final = f"Its strategy Recreate suggests that two copies must not run. {_RESTART}"
_LOCAL_VOLUME: Final = "Keep a backup, or move its data to storage that another node can mount."
_FENCE: Final = "Once the node is surely off, give it the taint node.kubernetes.io/out-of-service to restart the Pod elsewhere."
_UNPIN: Final = "Unless it needs that node's hardware or IP, allow the Pod on another node too."
_EVICT: Final = "Unless it must stay, set tolerationSeconds for the taint node.kubernetes.io/unreachable."
_OWN_REPLICATION: Final = "See whether its application or operator can run a standby on another node."
_GRANT: Final = "To learn more, let lbctl list persistentvolumes."
_NO_ROOM: Final = "whether another node has room for a replacement Pod: lbctl reads no resource requests or anti-affinities"

_DEVICE: Final = Weakness("a device of its node", "Use a device that another node can reach, such as one on the network.")
_LOCAL: Final = Weakness("a volume on its node", _LOCAL_VOLUME)
_ATTACHED: Final = Weakness("a volume that stays attached to a dead node", _FENCE)
_SHARED: Final = Weakness("a volume that can move", _SOONER)
_LONGHORN: Final = Weakness(
    "a Longhorn volume that stays attached to a dead node",
    f"{_FENCE} Longhorn's setting node-down-pod-deletion-policy can restart it without you, within minutes.",
    "Longhorn's node-down-pod-deletion-policy: lbctl assumes the default, do-nothing",
)
_UNREAD: Final = Weakness("a volume that could not be read", _GRANT, "volumes that could not be read: they count as immovable")
_UNKNOWN_TYPE: Final = Weakness(
    "a volume of a type that lbctl does not know", _FENCE, "volumes of an unknown type: they count as attached"
)
_UNKNOWN_DRIVER: Final = Weakness(
    "a volume that may stay attached to a dead node", _FENCE, "volumes whose CSIDriver was not found: they count as attached"
)
_WORST_FIRST: Final = (_DEVICE, _LOCAL, _UNREAD, _ATTACHED, _UNKNOWN_TYPE, _UNKNOWN_DRIVER, _LONGHORN, _SHARED)


class LastPods:
    """The nodes, volumes, Deployments and CSIDrivers of a cluster. The last three are empty if they could not be read."""

    def __init__(
        self,
        nodes: Iterable[objects.Node],
        volumes: Iterable[PersistentVolume],
        deployments: Iterable[Deployment],
        drivers: Iterable[CsiDriver] = (),
    ) -> None:
        self._nodes = list(nodes)
        self._is_k3s = platforms.judge(self._nodes, None).distribution is platforms.Distribution.K3S
        self._deployments: dict[str, Deployment] = {deployment.key: deployment for deployment in deployments}
        self._attaches = {driver.metadata.name: driver.spec.attach_required for driver in drivers}
        self._by_claim: dict[tuple[str, str], PersistentVolumeSpec] = {}
        for volume in volumes:
            if volume.status.phase == "Bound":
                self._by_claim[volume.spec.claim_ref.namespace, volume.spec.claim_ref.name] = volume.spec

    def cause(self, name: str, pods: Sequence[objects.Pod | None], lost: str, api_loss: Weakness | None) -> Cause:
        """Return the cause for the Service `name`, all of whose `pods` are on the node `lost`. None is an unread Pod."""
        count = "has one Pod" if len(pods) == 1 else "has all its Pods on one node"
        causes = []
        for view in pods:
            if view is None:
                causes.append(Cause(limits.UNTIL_REPAIR, f"{count}, which could not be read"))
            else:
                pod = msgspec.convert(view, Pod, from_attributes=True)
                causes.append(self._of_pod(pod, count, len(pods), lost, api_loss))
        return replace(min(causes, key=lambda cause: cause.outage), service=name)

    def _of_pod(self, pod: Pod, count: str, ready: int, lost: str, api_loss: Weakness | None) -> Cause:
        kind, name = _owner(pod)
        workload = f"{kind} {pod.metadata.namespace}/{name}"
        deployment = self._deployments.get(f"{pod.metadata.namespace}/{name}") if kind == "Deployment" else None
        candidates = [node for node in self._nodes if node.metadata.name != lost]
        storage, candidates = self._storage(pod, candidates)
        obstacle = _eviction_obstacle(pod, kind) or _placement_obstacle(pod, deployment, candidates)
        on_replicas = _OWN_REPLICAS if kind == "StatefulSet" else _NO_REPLICAS  # Those of a StatefulSet share no volume.
        if storage is not None and storage is not _SHARED:
            because = f"{count}, and {storage}"
            return Cause(limits.UNTIL_REPAIR, because, f"{on_replicas} {storage.remedy}", workload, unchecked=storage.unchecked)
        if obstacle is not None:
            remedy = obstacle.remedy if storage is None and kind != "StatefulSet" else f"{on_replicas} {obstacle.remedy}"
            return Cause(limits.UNTIL_REPAIR, f"{count}, {obstacle}", remedy, workload)
        because = count if storage is None else f"{count}, and {storage}"
        remedy = _stateless_remedy(pod, deployment, ready) if storage is None else storage.remedy
        if remedy == _SCALE and self._is_k3s and workload in _K3S_WORKLOADS:
            remedy = _K3S_EXAMPLE
        if api_loss is None:
            return Cause(limits.MINUTES, because, remedy, workload, unchecked=_NO_ROOM)
        if remedy in {_SOONER, _ONE_COPY}:
            remedy = "Move the Pod to another node, or run the control plane on three nodes."
        return Cause(limits.UNTIL_REPAIR, f"{because}, and {api_loss}", remedy, workload)

    def _storage(self, pod: Pod, nodes: list[objects.Node]) -> tuple[Weakness | None, list[objects.Node]]:
        """Return the Pod's least mobile volume, and those of the nodes that can reach all its volumes."""
        mobilities = set()
        for volume in pod.spec.volumes or ():
            if volume.persistent_volume_claim is None:
                mobilities.add(_inline_mobility(volume))
                continue
            bound = self._by_claim.get((pod.metadata.namespace, volume.persistent_volume_claim.claim_name))
            if bound is None:
                mobilities.add(_UNREAD)
                continue
            reaching = [node for node in nodes if _selects(bound.node_affinity.required, node)]
            mobilities.add(_LOCAL if nodes and not reaching else _persistent_mobility(bound, self._attaches))
            nodes = reaching
        return next((mobility for mobility in _WORST_FIRST if mobility in mobilities), None), nodes


def _owner(pod: Pod) -> tuple[str, str]:
    """Return the kind and name of the workload; those of the Pod if nothing owns it."""
    labels = pod.metadata.labels or {}
    for owner in pod.metadata.owner_references or ():
        if owner.kind == "ReplicaSet" and TEMPLATE_HASH in labels:
            return "Deployment", owner.name.removesuffix(f"-{labels[TEMPLATE_HASH]}")
        return owner.kind, owner.name
    return "Pod", pod.metadata.name


def _inline_mobility(volume: Volume) -> Weakness | None:
    """Return how a volume restricts its Pod; None if it holds no lasting data."""
    if volume.host_path is not None:
        path = f"{volume.host_path.path}/"
        if path.startswith(_ON_EVERY_NODE):
            return None
        return _DEVICE if path.startswith("/dev/") else _LOCAL
    if volume.csi is not None:  # Kubernetes never attaches a CSI volume that is defined inline.
        return None if volume.csi.read_only else _SHARED
    if volume.nfs is not None or volume.cephfs is not None:
        return _SHARED
    if any(source is not None for source in (volume.iscsi, volume.rbd, volume.fc)):
        return _ATTACHED
    return None if volume.ends_with_pod else _UNKNOWN_TYPE


def _persistent_mobility(volume: PersistentVolumeSpec, attaches: Mapping[str, bool]) -> Weakness | None:
    """Return how a volume restricts its Pod. On a dead node a Pod stays Terminating, and so blocks an exclusive volume."""
    if volume.host_path is not None:
        return _inline_mobility(volume)
    if "ReadWriteOncePod" in volume.access_modes:
        return _ATTACHED
    if not {"ReadWriteMany", "ReadOnlyMany"}.isdisjoint(volume.access_modes):
        return _SHARED
    if volume.csi is None:
        return _inline_mobility(volume)
    driver = volume.csi.driver
    if driver == _LONGHORN_DRIVER:
        return _LONGHORN
    if driver not in attaches:
        return _UNKNOWN_DRIVER
    return _ATTACHED if attaches[driver] else _SHARED


def _eviction_obstacle(pod: Pod, kind: str) -> Weakness | None:
    """Return why nothing creates a replacement."""
    if kind == "StatefulSet":
        return Weakness("in a StatefulSet", _FENCE)
    if kind == "DaemonSet":
        return Weakness("in a DaemonSet", _UNPIN)
    if kind == "Pod":
        return Weakness("which nothing recreates", "Run it in a Deployment.")
    if kind not in {"Deployment", "ReplicaSet"}:
        return Weakness(f"which its {kind} may not replace", _OWN_REPLICATION)
    for toleration in pod.spec.tolerations:
        if toleration.tolerates(_UNREACHABLE):
            stays = toleration.toleration_seconds is None or toleration.toleration_seconds > _MINUTES_MAX_S
            return Weakness("which tolerates a dead node", _EVICT) if stays else None
    return None


def _placement_obstacle(pod: Pod, deployment: Deployment | None, nodes: Sequence[objects.Node]) -> Weakness | None:
    """Return the first rule after which none of the nodes is left for a replacement."""
    if not nodes:
        return Weakness("and there is no other node", "Add a node.")
    if deployment is not None and deployment.spec.template.spec.node_name:
        return Weakness("tied to its node by nodeName", _UNPIN)
    if pod.spec.affinity.pod_affinity.required:
        return Weakness("which must run beside another Pod", "See whether that Pod can move, or drop the podAffinity.")
    wanted_labels = pod.spec.node_selector or {}
    nodes = [node for node in nodes if wanted_labels.items() <= _labels(node).items()]
    if not nodes:
        return Weakness("tied to its node by a nodeSelector", _UNPIN)
    nodes = [node for node in nodes if _selects(pod.spec.affinity.node_affinity.required, node)]
    if not nodes:
        return Weakness("tied to its node by a nodeAffinity", _UNPIN)
    if not any(_admits(node, pod) for node in nodes):
        return Weakness("and the other nodes are tainted or cordoned", "Let a second node accept the Pod.")
    return None


def _stateless_remedy(pod: Pod, deployment: Deployment | None, ready: int) -> str:
    if ready > 1 and _ONE_PER_NODE in pod.spec.topology_spread_constraints:
        command = pasteable("kubectl delete pod -n {} {}", pod.metadata.namespace, pod.metadata.name)
        return f"Its topologySpreadConstraints apply only to new Pods, so replace one: {command}."
    if ready > 1:
        return _SPREAD
    if deployment is None:
        return _SCALE
    if deployment.spec.replicas > ready:
        return _NOT_READY
    if deployment.spec.strategy.type == "Recreate":
        return _ONE_COPY
    return _SCALE


def _admits(node: objects.Node, pod: Pod) -> bool:
    if node.spec.unschedulable:
        return False
    taints = [taint for taint in node.spec.taints or () if taint.effect != "PreferNoSchedule"]
    return all(any(toleration.tolerates(taint) for toleration in pod.spec.tolerations) for taint in taints)


def _labels(node: objects.Node) -> Mapping[str, str]:
    return node.metadata.labels or {}


def _selects(selector: NodeSelector | None, node: objects.Node) -> bool:
    if selector is None:
        return True
    for term in selector.node_selector_terms:
        results = list(_results(term, node))
        if results and all(results):  # An empty term matches no node.
            return True
    return False


def _results(term: NodeSelectorTerm, node: objects.Node) -> Iterator[bool]:
    for requirement in term.match_expressions:
        yield _holds(requirement, _labels(node))
    for requirement in term.match_fields:
        yield _holds(requirement, {"metadata.name": node.metadata.name})


def _holds(requirement: NodeRequirement, labels: Mapping[str, str]) -> bool:
    operator = requirement.operator
    if operator != "Gt" and operator != "Lt":  # noqa: PLR1714 - mypy 2.4 does not narrow `not in`.
        return matches(Selector((Requirement(requirement.key, operator, frozenset(requirement.values)),)), labels)
    try:
        difference = int(labels[requirement.key]) - int(requirement.values[0])
    except LookupError, ValueError:
        return False
    return difference > 0 if operator == "Gt" else difference < 0
