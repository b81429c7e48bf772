"""Judges a platform: its distribution, its CNI, whether kube-proxy runs, and how images reach the nodes. Pure.

`what-if`, `migrate plan`, `doctor --pre` and `make deploy` share this judgement. It needs only Nodes and Pods, so it works
before metallb-py is installed. Afterwards, the speakers' own tests are better evidence.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

import msgspec

from lbctl.documents.trees import Object, at, metadata_map
from metallb_py.kube.objects import Node

Version = tuple[int, int]
PodImages = Iterable[tuple[str, Sequence[str]]]
"""The name of each Pod, with its images."""

KUBERNETES_MIN: Final = (1, 30)
"""The first version with ValidatingAdmissionPolicy, without which the chart rejects fast failover."""
CILIUM_MIN: Final = (1, 19)
"""In place of kube-proxy, older versions can end all connections of a Pod that is set to not ready."""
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
_K3S_ARGUMENTS: Final = "k3s.io/node-args"
"""The annotation in which k3s lists a node's arguments, with those from its configuration files."""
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
    cni_version: Version | None = None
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
        if self.cni == CILIUM and self.lacks_kube_proxy and self.cni_version and self.cni_version < CILIUM_MIN:
            return (
                f"Cilium {_dotted(self.cni_version)} replaces kube-proxy, where fast failover can end all connections of a Pod"
            )
        return ""

    @property
    def no_steering(self) -> str:
        """Why traffic steering would not work; empty if it would."""
        return f"traffic steering needs kube-proxy, which {self.cni} seems to replace" if self.lacks_kube_proxy else ""

    @property
    def may_have_old_cilium(self) -> bool:
        """Whether a Cilium older than CILIUM_MIN cannot be ruled out. It may replace even a kube-proxy that still runs."""
        is_known_to_be_new = self.cni_version is not None and self.cni_version >= CILIUM_MIN
        return (self.cni == CILIUM and not is_known_to_be_new) or not self.has_seen_pods


def judge(nodes: Sequence[Object | Node], pods: PodImages | None) -> Platform:
    """Return the platform of these Nodes and of the Pods of all namespaces, which are None if they are unknown."""
    documents = [msgspec.to_builtins(node) if isinstance(node, Node) else node for node in nodes]
    distribution = next(filter(None, map(distribution_of, documents)), Distribution.OTHER)
    kubelets = [_version(at(node, "status.nodeInfo.kubeletVersion", "")) for node in documents]
    kubernetes = max(filter(None, kubelets), default=None)
    has_kube_proxy = _runs_kube_proxy_outside_pods(distribution, documents)
    cni = ""
    versions: list[Version | None] = []
    for name, images in pods or ():
        daemon_set, _, _ = name.rpartition("-")
        if name.startswith(("kube-proxy-", "openshift-kube-proxy-")):  # A static Pod's name ends with that of its node.
            has_kube_proxy = True
        elif daemon_set in _AGENTS:
            cni = _AGENTS[daemon_set]
            versions += (_version(image_tag(image)) for image in images[:1])
    cni_version = min(filter(None, versions), default=None)
    lacks_kube_proxy = bool(cni) and not has_kube_proxy
    return Platform(distribution, kubernetes, cni, cni_version, lacks_kube_proxy, has_seen_pods=pods is not None)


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
        Distribution.K3S: "+k3s" in at(node, "status.nodeInfo.kubeletVersion", "") or _K3S_ARGUMENTS in annotations,
        Distribution.RKE1: "rke.cattle.io/internal-ip" in annotations,
    }
    return next((distribution for distribution, is_seen in signs.items() if is_seen), Distribution.OTHER)


def k3s_arguments(annotations: Mapping[str, str]) -> list[str]:
    """Return the arguments of k3s on the Node with these annotations, with each flag apart from its value."""
    try:
        listed = json.loads(annotations.get(_K3S_ARGUMENTS, "[]"))
    except ValueError, RecursionError:
        return []
    if not isinstance(listed, list):
        return []
    return [part for argument in listed for part in str(argument).split("=", 1)]


def _runs_kube_proxy_outside_pods(distribution: Distribution, nodes: Sequence[Object]) -> bool:
    if distribution is Distribution.K3S:
        return not any("--disable-kube-proxy" in k3s_arguments(metadata_map(node, "annotations")) for node in nodes)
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
