"""Finds the nodes that must run the image, and checks that they can."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from config import node_addresses
from config.model import IPAddress
from lbctl.output.shell import pasteable
from lbctl.platforms import Distribution, distribution_of
from tools.deploy import shell
from tools.deploy.cluster import Document
from tools.deploy.shell import DeployError
from tools.release.wheels import MACHINES


@dataclass(frozen=True, slots=True)
class Node:
    """What a deployment needs to know of a Node."""

    name: str
    ready: bool
    system: str
    architecture: str
    addresses: tuple[IPAddress, ...]
    kubelet_version: str
    runtime: str
    provider_id: str
    minikube_profile: str
    is_microk8s: bool = False
    labels: Mapping[str, str] = field(default_factory=dict, compare=False)
    is_talos: bool = False
    distribution: Distribution = Distribution.OTHER

    def matches(self, selector: Mapping[str, str]) -> bool:
        """Return whether a nodeSelector admits it."""
        labels = {"kubernetes.io/os": self.system, **self.labels}
        return selector.items() <= labels.items()


def parse(document: Document) -> Node:
    """Return the Node of an API object."""
    status = document.get("status", {})
    info = status.get("nodeInfo", {})
    conditions = {condition["type"]: condition["status"] for condition in status.get("conditions", ())}
    addresses = node_addresses.read((entry["type"], entry["address"]) for entry in status.get("addresses", ()))
    distribution = distribution_of(document)
    return Node(
        name=document["metadata"]["name"],
        ready=conditions.get("Ready") == "True",
        system=info.get("operatingSystem") or "linux",
        architecture=info.get("architecture", ""),
        addresses=tuple(addresses),
        kubelet_version=info.get("kubeletVersion", ""),
        runtime=info.get("containerRuntimeVersion", ""),
        provider_id=document.get("spec", {}).get("providerID", ""),
        minikube_profile=document["metadata"].get("labels", {}).get("minikube.k8s.io/name", ""),
        is_microk8s=distribution is Distribution.MICROK8S,
        labels=document["metadata"].get("labels", {}),
        is_talos=distribution is Distribution.TALOS,
        distribution=distribution,
    )


def chosen(nodes: Sequence[Node], skipped: Collection[str]) -> list[Node]:
    """Return the Linux nodes that are not skipped.

    Raises:
        DeployError: there is none, or one of them is down or has an architecture without an image.
    """
    unknown = set(skipped) - {node.name for node in nodes}
    if unknown:
        raise DeployError(
            f"SKIP_NODES names {', '.join(sorted(unknown))}, but the nodes of this context are {names(nodes)}",
            "Correct SKIP_NODES, or the context.",
        )
    wanted = [node for node in nodes if node.system == "linux" and node.name not in skipped]
    if not wanted:
        raise DeployError("this context has no Linux node to deploy to", "Join a node, or correct the context or SKIP_NODES.")
    require_ready(wanted, skipped)
    unsupported = [node for node in wanted if node.architecture not in MACHINES]
    if unsupported:
        raise DeployError(
            f"there is no image for {unsupported[0].architecture}, the architecture of {names(unsupported)}",
            "Keep the Pods off it with speaker.nodeSelector and controller.nodeSelector, "
            f"and add {skipping(unsupported, skipped)}.",
        )
    return wanted


def require_ready(nodes: Iterable[Node], skipped: Collection[str]) -> None:
    """Raise DeployError if a node is down."""
    down = [node for node in nodes if not node.ready]
    if down:
        raise DeployError(
            f"node {names(down)} is NotReady, and a rollout would wait for it",
            f"Bring it back, or remove it with {pasteable('kubectl delete node {}', down[0].name)}. "
            f"To go on without it, add {skipping(down, skipped)}.",
        )


def warn_of_stall(skipped: Iterable[Node], speaker_selector: Mapping[str, str]) -> None:
    """Warn of the skipped nodes that are down, whose speakers count against the DaemonSet's maxUnavailable."""
    down = [node for node in skipped if not node.ready and node.matches(speaker_selector)]
    if down:
        shell.note(f"WARNING: while {names(down)} is down, Kubernetes by default replaces no speaker on the other nodes.")
        shell.note("If the speakers change, this run then stops with LB155, and prints the command that finishes the rollout.")


def reminder(skipped: Sequence[str]) -> str:
    """Return what is left to do for the nodes that did not get an image which they cannot pull."""
    return (
        f"The image was not copied to {', '.join(skipped)}, where a new speaker cannot start. "
        "As soon as a skipped node is back, run this command again without it in SKIP_NODES."
    )


def require_selected(nodes: Sequence[Node], component: str, selector: Mapping[str, str]) -> None:
    """Raise DeployError if a component could run on none of the nodes."""
    if not any(node.matches(selector) for node in nodes):
        labels = ", ".join(f"{name}={value}" for name, value in selector.items())
        raise DeployError(
            f"no {component} would run: none of the nodes {names(nodes)} has the labels {labels}",
            f"Correct the value {component}.nodeSelector, or label a node. `kubectl get nodes --show-labels` lists theirs.",
        )


def names(nodes: Iterable[Node]) -> str:
    """Return the names of nodes, for a message."""
    return ", ".join(node.name for node in nodes)


def skipping(nodes: Iterable[Node], skipped: Collection[str]) -> str:
    """Return the make variable that also leaves these nodes out."""
    all_skipped = [*skipped, *(node.name for node in nodes)]
    return shell.make_variable("SKIP_NODES", " ".join(all_skipped))
