"""Judges a platform: its distribution, its CNI, whether kube-proxy runs, and how images reach the nodes. Pure.

`what-if`, `migrate plan`, `doctor --pre` and `make deploy` share this judgement. It needs only Nodes and Pods, so it works
before metallb-py is installed. Afterwards, the speakers' own tests are better evidence.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

import msgspec

from lbctl.documents.trees import Object, at, metadata_map
from metallb_py.kube import k3s
from metallb_py.kube.objects import Node

Version = tuple[int, int]

KUBERNETES_MIN: Final = (1, 30)
"""The first version with ValidatingAdmissionPolicy, without which the chart rejects fast failover."""
CILIUM: Final = "Cilium"
ANTREA: Final = "Antrea"
_AGENTS: Final = {
    "cilium": CILIUM,
    "antrea-agent": ANTREA,
    "calico-node": "Calico",
    "kube-router": "kube-router",
    "ovnkube-node": "OVN-Kubernetes",
}
"""The CNIs that can replace kube-proxy, by the name of their DaemonSet."""
_VERSION: Final = re.compile(r"v?(\d{1,4})\.(\d{1,4})\b")


class Distribution(StrEnum):
    """The distributions that change our advice."""

    K3S = "k3s"
    RKE1 = "RKE1"
    MICROK8S = "MicroK8s"
    TALOS = "Talos"
    OPENSHIFT = "OpenShift"
    KIND = "kind"
    MINIKUBE = "minikube"
    OTHER = ""

    @property
    def needs_registry(self) -> bool:
        """Whether a registry is the only documented way to get the image onto its nodes."""
        return self in {Distribution.TALOS, Distribution.OPENSHIFT}

    @property
    def loads_images(self) -> bool:
        """Whether it has its own command that puts an image on the nodes."""
        return self in {Distribution.KIND, Distribution.MINIKUBE}


@dataclass(frozen=True, slots=True)
class Platform:
    """What the Nodes and Pods show. What they do not show is empty or None."""

    distribution: Distribution = Distribution.OTHER
    kubernetes: Version | None = None
    """The version of the newest kubelet, which the API server has at least."""
    cni: str = ""
    """The CNI, if it is one that can replace kube-proxy."""
    lacks_kube_proxy: bool = False
    """Whether such a CNI runs, and nothing shows a kube-proxy. One that systemd starts cannot be seen."""
    has_seen_pods: bool = False

    @property
    def bypasses_redirects(self) -> bool:
        """Whether the CNI takes the Pods' packets past a speaker's rules, even beside kube-proxy."""
        return self.cni in {CILIUM, ANTREA}

    @property
    def has_admission_policies(self) -> bool:
        """Whether ValidatingAdmissionPolicy exists, which an unknown version is assumed to have."""
        return self.kubernetes is None or self.kubernetes >= KUBERNETES_MIN

    @property
    def obstacle(self) -> str:
        """Why the manual rules fast failover out here; empty if it does not."""
        if self.kubernetes and not self.has_admission_policies:
            return f"fast failover needs Kubernetes 1.30, and the nodes run {_dotted(self.kubernetes)}"
        if self.distribution is Distribution.OPENSHIFT:
            return "OpenShift gets only the basic install"
        return ""

    @property
    def no_steering(self) -> str:
        """Why traffic steering would not work; empty if it would."""
        return f"traffic steering needs kube-proxy, which {self.cni} seems to replace" if self.lacks_kube_proxy else ""


def judge(nodes: Sequence[Object | Node], pods: Iterable[str] | None) -> Platform:
    """Return the platform of these Nodes, given the names of all namespaces' Pods, or None if those are unknown."""
    documents = [msgspec.to_builtins(node) if isinstance(node, Node) else node for node in nodes]
    distribution = next(filter(None, map(distribution_of, documents)), Distribution.OTHER)
    kubelets = [_version(at(node, "status.nodeInfo.kubeletVersion", "")) for node in documents]
    kubernetes = max(filter(None, kubelets), default=None)
    has_kube_proxy = _runs_kube_proxy_outside_pods(distribution, documents)
    cni = ""
    for name in pods or ():
        daemon_set, _, _ = name.rpartition("-")
        if name.startswith(("kube-proxy-", "openshift-kube-proxy-")):  # A static Pod's name ends with that of its node.
            has_kube_proxy = True
        elif daemon_set in _AGENTS:
            cni = _AGENTS[daemon_set]
    lacks_kube_proxy = bool(cni) and not has_kube_proxy
    return Platform(distribution, kubernetes, cni, lacks_kube_proxy, has_seen_pods=pods is not None)


def distribution_of(node: Object) -> Distribution:
    """Return the distribution that a Node belongs to."""
    labels = metadata_map(node, "labels")
    annotations = metadata_map(node, "annotations")
    signs = {
        Distribution.TALOS: at(node, "status.nodeInfo.osImage", "").startswith("Talos"),
        Distribution.OPENSHIFT: "node.openshift.io/os_id" in labels,
        Distribution.MICROK8S: "microk8s.io/cluster" in labels,
        Distribution.MINIKUBE: "minikube.k8s.io/name" in labels,
        Distribution.KIND: at(node, "spec.providerID", "").startswith("kind://"),
        Distribution.K3S: "+k3s" in at(node, "status.nodeInfo.kubeletVersion", "") or k3s.ARGUMENTS in annotations,
        Distribution.RKE1: "rke.cattle.io/internal-ip" in annotations,
    }
    return next((distribution for distribution, is_seen in signs.items() if is_seen), Distribution.OTHER)


def _runs_kube_proxy_outside_pods(distribution: Distribution, nodes: Sequence[Object]) -> bool:
    if distribution is Distribution.K3S:
        return not any("--disable-kube-proxy" in k3s.arguments(metadata_map(node, "annotations")) for node in nodes)
    return distribution in {Distribution.MICROK8S, Distribution.RKE1}


def image_tag(image: str) -> str:
    """Return the tag of an image, which may also have a digest."""
    without_digest, _, _ = image.partition("@")
    return without_digest.rpartition(":")[2]


def _version(text: str) -> Version | None:
    parts = _VERSION.match(text)
    return (int(parts[1]), int(parts[2])) if parts else None


def _dotted(version: Version) -> str:
    return f"{version[0]}.{version[1]}"
