"""Typed views of what decides whether Kubernetes can replace a Pod: its placement, its volumes and its Deployment."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from config.kinds.meta import ApiStruct
from config.model import Operator
from metallb_py.kube import objects
from metallb_py.kube.resources import Resource

TEMPLATE_HASH: Final = "pod-template-hash"
"""The label of a Deployment's Pods. The name of their ReplicaSet ends with its value."""


class NodeRequirement(ApiStruct, frozen=True, kw_only=True):
    """A requirement on a label or a field. Unlike that of a label selector, it may have the operator Gt or Lt."""

    key: str = ""
    operator: Operator | Literal["Gt", "Lt"] = "Exists"
    values: tuple[str, ...] = ()


class NodeSelectorTerm(ApiStruct, frozen=True, kw_only=True):
    """Requirements that must all hold for a Node."""

    match_expressions: tuple[NodeRequirement, ...] = ()
    match_fields: tuple[NodeRequirement, ...] = ()


class NodeSelector(ApiStruct, frozen=True, kw_only=True):
    """Terms of which one must hold."""

    node_selector_terms: tuple[NodeSelectorTerm, ...] = ()


class NodeAffinity(ApiStruct, frozen=True, kw_only=True):
    """The nodes on which a Pod may run."""

    required: NodeSelector | None = msgspec.field(default=None, name="requiredDuringSchedulingIgnoredDuringExecution")


class PodAffinity(ApiStruct, frozen=True, kw_only=True):
    """The Pods beside which a Pod must run. Only their presence is read."""

    required: tuple[ApiStruct, ...] = msgspec.field(default=(), name="requiredDuringSchedulingIgnoredDuringExecution")


class Affinity(ApiStruct, frozen=True, kw_only=True):
    """The affinities of a Pod."""

    node_affinity: NodeAffinity = NodeAffinity()
    pod_affinity: PodAffinity = PodAffinity()


class SpreadConstraint(ApiStruct, frozen=True, kw_only=True):
    """One of a Pod's topologySpreadConstraints."""

    topology_key: str = ""
    max_skew: int = 0


class Toleration(ApiStruct, frozen=True, kw_only=True):
    """A toleration of a Pod."""

    key: str = ""
    operator: str = "Equal"
    value: str = ""
    effect: str = ""
    toleration_seconds: int | None = None

    def tolerates(self, taint: objects.Taint) -> bool:
        """Return whether it matches a taint. An empty key or effect matches all."""
        has_value = self.operator == "Exists" or self.value == taint.value
        return has_value and self.key in {"", taint.key} and self.effect in {"", taint.effect}


class Source(ApiStruct, frozen=True, kw_only=True):
    """The source of a volume. Each type has at most one of these fields."""

    claim_name: str = ""
    path: str = ""
    driver: str = ""
    read_only: bool = False


class Volume(objects.Volume, frozen=True, kw_only=True):
    """A volume of a Pod, with the types of source that lbctl knows."""

    persistent_volume_claim: Source | None = None
    host_path: Source | None = None
    csi: Source | None = None
    nfs: Source | None = None
    cephfs: Source | None = None
    iscsi: Source | None = None
    rbd: Source | None = None
    fc: Source | None = None
    empty_dir: ApiStruct | None = None
    config_map: ApiStruct | None = None
    secret: ApiStruct | None = None
    projected: ApiStruct | None = None
    downward_api: ApiStruct | None = msgspec.field(default=None, name="downwardAPI")
    image: ApiStruct | None = None

    @property
    def ends_with_pod(self) -> bool:
        """Whether it is of a type that holds no lasting data."""
        sources = (self.empty_dir, self.config_map, self.secret, self.projected, self.downward_api, self.image, self.ephemeral)
        return any(source is not None for source in sources)


class PodSpec(objects.PodSpec, frozen=True, kw_only=True):
    """Where a Pod may run, and its volumes."""

    volumes: tuple[Volume, ...] | None = None
    node_selector: dict[str, str] | None = None
    affinity: Affinity = Affinity()
    tolerations: tuple[Toleration, ...] = ()
    topology_spread_constraints: tuple[SpreadConstraint, ...] = ()


class Pod(objects.Pod, frozen=True, kw_only=True):
    """core/v1 Pod, with more fields than the daemons read."""

    spec: PodSpec = PodSpec()


class VolumeAffinity(ApiStruct, frozen=True, kw_only=True):
    """The nodes that can reach a PersistentVolume."""

    required: NodeSelector | None = None


class PersistentVolumeSpec(Volume, frozen=True, kw_only=True):
    """The source of a PersistentVolume, and who may use it."""

    access_modes: tuple[str, ...] = ()
    claim_ref: objects.ObjectReference = objects.ObjectReference()
    node_affinity: VolumeAffinity = VolumeAffinity()


class PersistentVolumeStatus(ApiStruct, frozen=True, kw_only=True):
    """The phase of a PersistentVolume. It is needed because a Released volume still names its former claim."""

    phase: str = ""


class PersistentVolume(objects.View, frozen=True, kw_only=True):
    """core/v1 PersistentVolume."""

    spec: PersistentVolumeSpec = PersistentVolumeSpec()
    status: PersistentVolumeStatus = PersistentVolumeStatus()


class CsiDriverSpec(ApiStruct, frozen=True, kw_only=True):
    """Whether Kubernetes attaches a driver's volumes to a node."""

    attach_required: bool = True


class CsiDriver(objects.View, frozen=True, kw_only=True):
    """storage.k8s.io/v1 CSIDriver."""

    spec: CsiDriverSpec = CsiDriverSpec()


class Strategy(ApiStruct, frozen=True, kw_only=True):
    """How a Deployment replaces its Pods."""

    type: str = ""


class Template(ApiStruct, frozen=True, kw_only=True):
    """A Deployment's Pod template. Only here does a `nodeName` show that the user has set it."""

    spec: objects.PodSpec = objects.PodSpec()


class DeploymentSpec(ApiStruct, frozen=True, kw_only=True):
    """The spec of a Deployment."""

    replicas: int = 1
    strategy: Strategy = Strategy()
    template: Template = Template()


class Deployment(objects.View, frozen=True, kw_only=True):
    """apps/v1 Deployment."""

    spec: DeploymentSpec = DeploymentSpec()


PODS: Final = Resource("", "v1", "pods", "Pod", Pod)
PERSISTENT_VOLUMES: Final = Resource("", "v1", "persistentvolumes", "PersistentVolume", PersistentVolume, namespaced=False)
CSI_DRIVERS: Final = Resource("storage.k8s.io", "v1", "csidrivers", "CSIDriver", CsiDriver, namespaced=False)
DEPLOYMENTS: Final = Resource("apps", "v1", "deployments", "Deployment", Deployment)
