"""Chooses the install that a release migrates to: the default one, unless the cluster or the values rule it out. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from lbctl.documents.trees import at
from lbctl.platforms import Platform

RECOMMENDED: Final = "recommended.enabled"
WITHOUT_KUBE_PROXY: Final = "docs/networks/cni.md#without-kube-proxy"
PERMISSIONS: Final = (
    "Speakers get NET_ADMIN, may read any Pod and set it to not ready, and may list Ingresses and HTTPRoutes "
    "(SECURITY.md#what-the-options-add)."
)


@dataclass(frozen=True, slots=True)
class Target:
    """The install after the migration."""

    obstacle: str
    """Why it is only the basic install; empty if it is the default one."""
    platform: Platform

    @property
    def is_default(self) -> bool:
        """Whether it has fast failover and traffic steering."""
        return not self.obstacle

    def notes(self) -> Iterator[str]:
        """Yield what the user must know before the upgrade."""
        if self.is_default:
            needs = "" if self.platform.kubernetes else ", which needs Kubernetes 1.30"
            yield f"This gives the default install{needs}. {PERMISSIONS}"
            yield "Open UDP port 17478 between the nodes, or failover is slower, and connections break when an IP moves."
            if self.platform.no_steering:
                yield f"Only fast failover will work, because {self.platform.no_steering} ({WITHOUT_KUBE_PROXY})."
        else:
            yield f"This gives the basic install, whose outages are about as long as MetalLB's, because {self.obstacle}."


def choose(values: Mapping[str, Any], platform: Platform) -> Target:
    """Return the best install for a release's values on a platform."""
    return Target(_obstacle(values, platform), platform)


def _obstacle(values: Mapping[str, Any], platform: Platform) -> str:
    if not at(values, RECOMMENDED, default=True):
        return f"your values set {RECOMMENDED} to false"
    if platform.obstacle:
        return platform.obstacle
    if not at(values, "speaker.memberlist.enabled", default=True):
        return "the default one needs memberlist, and your values set speaker.memberlist.enabled to false"
    if at(values, "speaker.wanConfig", default=False):
        return "speaker.wanConfig in your values turns fast failover off"
    if not at(values, "rbac.create", default=True) and not at(values, RECOMMENDED, default=False):
        return "your values set rbac.create to false, so the speakers would lack the permissions for fast failover"
    return ""
