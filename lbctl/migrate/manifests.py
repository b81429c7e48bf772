"""The steps for settings of an installation that metallb-py's manifests would replace. Helm keeps most as values. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from config.problem import Problem
from lbctl.documents.trees import Object, at, objects_at, reference
from lbctl.gitops import limits
from lbctl.gitops.files import load
from lbctl.migrate.installed import Component
from lbctl.migrate.steps import GUIDE, Section, Step, step

STANDARD_VARIABLES: Final = {
    "METALLB_ML_LABELS": "app=metallb,component=speaker",
    "METALLB_ML_SECRET_KEY_PATH": "/etc/ml_secret_key",
    "METALLB_ML_SECRET_NAME": "memberlist",
    "METALLB_ML_BIND_PORT": "7946",
    "METALLB_DEPLOYMENT": "controller",
}
EXCLUDED_INTERFACES: Final = frozenset(
    {
        "docker.*",
        "cbr.*",
        "dummy.*",
        "virbr.*",
        "lxcbr.*",
        "veth.*",
        "lo",
        "cali.*",
        "tunl.*",
        "flannel.*",
        "kube-ipvs.*",
        "cni.*",
        "nodelocaldns.*",
        "lxc.*",
    }
)
"""The patterns in our ConfigMap metallb-excludel2, without the anchors that early MetalLB releases lack."""


def custom_settings(component: Component) -> Iterator[Step]:
    """Yield what the user has changed in one of MetalLB's workloads."""
    ref = component.ref
    for finding in limits.too_small(component.limits, limits.REQUESTED[component.name], "resources.limits"):
        yield Step(Section.PREREQUISITE, Problem.of(ref, finding))
    remedy = f"patch metallb-py's {component.name} in the same way"
    for path, text in _changes(component):
        yield step(Section.PREREQUISITE, ref, path, text, remedy, name="custom-settings")
    if component.name == "controller" and component.tolerations:
        text = "manifests/ lacks them, so the plan's commands patch them in again"
        yield step(Section.AFTER, ref, "spec.template.spec.tolerations", text, "keep that patch in later upgrades")
    if component.limits:
        text = "has resource limits, which manifests/ does not set"
        yield step(Section.AFTER, ref, "resources.limits", text, "see docs/how-to/sizing.md")
    if component.name == "speaker" and ref.name != component.name:
        text = "is not named speaker, so manifests/ cannot replace it node by node"
        yield step(Section.PREREQUISITE, ref, "metadata.name", text, f"use the Helm chart: {GUIDE}#helm", name="workload-name")


def _changes(component: Component) -> Iterator[tuple[str, str]]:
    pod = "spec.template.spec"
    if component.flags:
        yield pod, f"runs with {' '.join(component.flags)}"
    for name, value in component.environment.items():
        is_setting = name.startswith("METALLB_") and name != "METALLB_BGP_TYPE"  # lbctl.migrate.frr reports that one.
        if is_setting and value not in {"", STANDARD_VARIABLES.get(name)}:
            yield pod, f"sets {name}"  # The value may be the memberlist key.
    if component.nodes:
        labels = ", ".join(f"{name}={value}" for name, value in component.nodes.items())
        yield f"{pod}.nodeSelector", f"runs on nodes with {labels}"
    if component.has_node_affinity:
        yield f"{pod}.affinity", "has a node affinity"


def quotas(objects: Iterable[Object], namespaces: Sequence[str]) -> Iterator[Step]:
    """Yield the quotas under which Kubernetes rejects containers without limits, unless a LimitRange gives them some."""
    local = [document for document in objects if reference(document).namespace in namespaces]
    ranges = [entry for document in local for entry in objects_at(document, "spec.limits")]
    defaulted: set[str] = set()
    for entry in ranges:
        if entry.get("type") == "Container":
            defaulted.update(at(entry, "default", dict[str, Any]()), at(entry, "max", dict[str, Any]()))
    local_quotas = [document for document in local if document.get("kind") == "ResourceQuota"]
    for quota in local_quotas:
        for resource in sorted({"cpu", "memory"} - defaulted):
            if f"limits.{resource}" in at(quota, "spec.hard", dict[str, Any]()):
                text = f"requires limits.{resource}, which manifests/ does not set, so no new Pod would be created"
                remedy = "patch limits into the containers controller, speaker and bgp; see docs/how-to/sizing.md"
                yield step(Section.PREREQUISITE, reference(quota), "spec.hard", text, remedy, name="quota")


def excluded_interfaces(objects: Iterable[Object]) -> Iterator[Step]:
    """Yield the patterns that the user has added to metallb-excludel2. The chart overwrites that ConfigMap too."""
    for document in objects:
        ref = reference(document)
        if (ref.kind, ref.name) != ("ConfigMap", "metallb-excludel2"):
            continue
        content = at(document, "data", dict[str, Any]()).get("excludel2.yaml", "")
        for settings in load(str(content)) or ():
            patterns = map(str, at(settings, "announcedInterfacesToExclude", list[Any]()))
            added = [pattern for pattern in patterns if pattern.strip("^$") not in EXCLUDED_INTERFACES]
            if added:
                text = f"the upgrade overwrites it, so speakers would announce on {', '.join(added)}"
                remedy = "patch metallb-py's ConfigMap in the same way, or list interfaces in the L2Advertisements"
                yield step(Section.PREREQUISITE, ref, "data", text, remedy, name="excluded-interfaces")
