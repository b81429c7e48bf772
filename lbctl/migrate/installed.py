"""Detects the installed MetalLB's version, BGP mode and custom flags from its DaemonSet and Deployment.

The version may be unknown, for example with a self-built image.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from config.model import ObjectRef
from lbctl.documents.trees import at, objects_at, reference
from lbctl.platforms import image_tag

Version = tuple[int, ...]
COMPONENTS: Final = ("speaker", "controller")
VERSION: Final = re.compile(r"(?P<range>[~^])?v?0\.(?P<minor>\d{1,4})(?:\.(?P<patch>\d{1,4})|\.[xX*])?(?:[-+@].*)?")
"""MetalLB's versions start with 0. Others are those of a distributor, such as OpenShift or Bitnami's chart."""
LAST_PATCH: Final = {13: 12, 14: 9, 15: 3, 16: 2}  # The newest patch release of each minor version 0.N.
STANDARD_FLAGS: Final = frozenset({"port", "log-level", "health-probe-port"})
"""Flags that our manifests also set, or that affect neither allocation nor announcement."""
STOCK_ARGUMENTS: Final = frozenset({"--tls-min-version=VersionTLS12"})
"""What MetalLB's own manifests have passed, from 0.14.0 to 0.15.3. Another value is the user's."""
NATIVE: Final = "native"
FRR: Final = "frr"
FRR_K8S: Final = "frr-k8s"
BGP_MODES: Final = (NATIVE, FRR, FRR_K8S)
LINUX: Final = "kubernetes.io/os"
SPEAKERS_TAINTS: Final = frozenset({"node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"})
"""What MetalLB's speakers tolerate by default."""


@dataclass(frozen=True, slots=True)
class Component:
    """The speaker DaemonSet or the controller Deployment of an installation."""

    ref: ObjectRef
    name: str
    image: str = ""
    version: Version | None = None
    bgp_mode: str = ""
    """One of BGP_MODES; empty if it is unknown."""
    flags: tuple[str, ...] = ()
    """Flags that are not in STANDARD_FLAGS."""
    environment: Mapping[str, str] = field(default_factory=dict)
    nodes: Mapping[str, str] = field(default_factory=dict)
    """Its nodeSelector."""
    has_node_affinity: bool = False
    tolerations: Sequence[Mapping[str, Any]] = ()
    limits: Mapping[str, Any] = field(default_factory=dict)

    @property
    def ours(self) -> bool:
        """Whether it already runs metallb-py."""
        return "METALLB_BGP_STARTER" in self.environment or "metallb-py" in self.image

    @property
    def external_frr_k8s(self) -> str:
        """The namespace of a separately installed frr-k8s; empty if it is bundled or not used."""
        return self.environment.get("FRRK8S_NAMESPACE", "")


def parse_version(text: str) -> Version | None:
    """Return the version of an image tag or a chart. A range such as 0.14.x stands for its newest release."""
    parts = VERSION.fullmatch(text)
    if parts is None:
        return None
    minor = int(parts["minor"])
    if parts["range"] or not parts["patch"]:
        return 0, minor, LAST_PATCH.get(minor, 0)
    return 0, minor, int(parts["patch"])


def format_version(version: Version) -> str:
    """Return a version as MetalLB writes it."""
    return ".".join(map(str, version))


def containers(document: Any) -> list[Mapping[str, Any]]:
    """Return the containers of a DaemonSet or Deployment."""
    if reference(document).kind not in {"DaemonSet", "Deployment"}:
        return []
    return objects_at(document, "spec.template.spec.containers")


def components(documents: Sequence[Mapping[str, Any]]) -> Iterator[Component]:
    """Yield MetalLB's components among the DaemonSets and Deployments."""
    for document in documents:
        for container in containers(document):
            if container.get("name") in COMPONENTS and _is_metallb(container):
                yield _component(document, container)


def _is_metallb(container: Mapping[str, Any]) -> bool:
    """Return whether a container is MetalLB's or ours. Its name is not enough: many products have a "controller"."""
    image = at(container, "image", "")
    if FRR_K8S in image:
        return False
    return "metallb" in image or "METALLB_" in str(container.get("env"))


def _component(document: Mapping[str, Any], container: Mapping[str, Any]) -> Component:
    image = at(container, "image", "")
    environment = {str(entry.get("name")): str(entry.get("value", "")) for entry in objects_at(container, "env")}
    arguments = [str(argument) for argument in at(container, "args", list[Any]())]
    node_selector = at(document, "spec.template.spec.nodeSelector", dict[str, str]())
    return Component(
        ref=reference(document),
        name=at(container, "name", ""),
        image=image,
        version=parse_version(image_tag(image)),
        bgp_mode=environment.get("METALLB_BGP_TYPE") or NATIVE,
        flags=_flags(arguments),
        environment=environment,
        nodes={name: value for name, value in node_selector.items() if name != LINUX},
        has_node_affinity=bool(at(document, "spec.template.spec.affinity.nodeAffinity", dict[str, Any]())),
        tolerations=objects_at(document, "spec.template.spec.tolerations"),
        limits=at(container, "resources.limits", dict[str, Any]()),
    )


def _flags(arguments: Sequence[str]) -> tuple[str, ...]:
    """Return the non-standard flags. A flag's value may be the next argument."""
    flags: list[str] = []
    for argument in arguments:
        if argument.startswith("-"):
            flags.append(argument)
        elif flags and "=" not in flags[-1]:
            flags[-1] += f"={argument}"
    return tuple(flag for flag in flags if not _is_standard(flag))


def _is_standard(flag: str) -> bool:
    name, _, _ = flag.lstrip("-").partition("=")
    return flag in STOCK_ARGUMENTS or name in STANDARD_FLAGS
