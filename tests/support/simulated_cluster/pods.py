"""A Pod, as the control plane and its kubelet know it."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from typing import Final, Protocol

from config.model import IPAddress
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import FIRST, Document

SYSTEM: Final = "metallb-system"
SPEAKER: Final = "speaker"
CLIENT_POD_NUMBER: Final = 250
"""Of the Pod on each node that is a client, and no endpoint of any Service."""
SPEAKER_LABELS: Final = {"app": "metallb", "component": "speaker"}


class Container(Protocol):
    exited: bool

    def is_ready(self) -> bool: ...

    def terminate(self) -> None: ...

    def kill(self) -> None: ...


def pod_ips(node: Node, number: int) -> dict[int, IPAddress]:
    return {4: ip_address(f"198.18.{node.number}.{number}"), 6: ip_address(f"2001:db8:198:{node.number}::{number}")}


@dataclass(eq=False)
class Pod:
    """`workload` is one of the story's, or SPEAKER.

    A boot gives a Pod a new sandbox with other IPs, and that is a new object. The old one stays in outdated rules.
    """

    workload: str
    number: int
    node: Node
    revision: int
    owner_kind: str = "DaemonSet"
    uid: str = ""
    deleted: bool = False
    ready_in_api: bool = False
    """Speakers and the node lifecycle controller may have set this against the kubelet's opinion."""

    # The kubelet's view.
    container: Container | None = None
    ready: bool = False
    finished: bool = False
    vouched_for: bool = False
    """Whether the kubelet has reported it as ready since its container started."""

    ips: dict[int, IPAddress] = field(default_factory=dict)
    sandbox_boot: int | None = None
    """In which of its node's boots it has got its IPs."""
    before_boot: Pod | None = None
    """What the API server shows until the kubelet has reported the new sandbox."""

    def __post_init__(self) -> None:
        self.ips = self.ips or pod_ips(self.node, self.number)

    def after_boot(self, ips: dict[int, IPAddress]) -> Pod:
        """Return this Pod in a new sandbox."""
        return replace(self, ips=ips, sandbox_boot=None, before_boot=self.as_reported)

    @property
    def as_reported(self) -> Pod:
        return self.before_boot or self

    @property
    def has_its_ips(self) -> bool:
        return self.sandbox_boot == self.node.boots and not self.finished

    def __repr__(self) -> str:
        return f"{self.name} on {self.node}"

    @property
    def name(self) -> str:
        return f"{self.workload}-{self.number}"

    @property
    def namespace(self) -> str:
        return SYSTEM if self.workload == SPEAKER else "default"

    @property
    def collection(self) -> str:
        return f"/api/v1/namespaces/{self.namespace}/pods"

    @property
    def path(self) -> str:
        return f"{self.collection}/{self.name}"

    @property
    def runs(self) -> bool:
        return self.container is not None and not self.container.exited

    def document(self) -> Document:
        labels = SPEAKER_LABELS if self.workload == SPEAKER else {"app": self.workload}
        owner = {"apiVersion": "apps/v1", "kind": self.owner_kind, "name": self.workload, "uid": self.workload}
        revision = {"controller-revision-hash": str(self.revision)}
        metadata = {"name": self.name, "labels": labels | revision, "ownerReferences": [owner]}
        return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": self.node.name}}

    def status(self) -> Document:
        """Return what the kubelet reports. A speaker has the node's IP."""
        condition = {"type": "Ready", "status": str(self.ready)}
        if self.container is None:
            return {"phase": "Pending", "conditions": [condition]}
        ip = FIRST.address(self.node.name, 4) if self.workload == SPEAKER else self.as_reported.ips[4]
        return {"phase": "Running", "podIP": str(ip), "conditions": [condition]}
