"""The ReplicaSet and DaemonSet controllers, and the scheduler. Pure and deterministic; manager.py applies the results."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

import msgspec

from config.kinds.meta import OwnerReference
from kube.objects import View
from lab.embedded.controllers import taints
from lab.pods.kinds import DaemonSet, Node, Pod, ReplicaSet, Toleration
from lab.pods.kinds import condition as condition  # noqa: PLC0414
from lab.pods.kinds import is_ready as is_ready  # noqa: PLC0414
from lab.pods.kinds import node_is_ready as node_is_ready  # noqa: PLC0414

AnyView = TypeVar("AnyView", bound=View)

REVISION_LABEL: Final = "controller-revision-hash"
NODE_GRACE_S: Final = 40.0
"""A node whose lease is older than this is not ready (kube-controller-manager, node-monitor-grace-period)."""


def is_terminating(view: View) -> bool:
    """Return whether an object is being deleted."""
    return view.metadata.deletion_timestamp is not None


def template_hash(template: Mapping[str, Any]) -> str:
    """Return ten letters and digits that change with a Pod template."""
    return hashlib.sha256(msgspec.json.encode(template, order="deterministic")).hexdigest()[:10]


def owned_by(view: View) -> str:
    """Return the UID of an object's controller, or an empty string."""
    return next((owner.uid for owner in view.metadata.owner_references or () if owner.controller), "")


@dataclass(frozen=True, slots=True)
class Changes:
    """The changes for one owner.

    `create` has whole bodies, `delete` and `patch` existing objects (a patch is a merge patch), `status` the status that the
    owner should have.
    """

    create: tuple[dict[str, Any], ...] = ()
    delete: tuple[View, ...] = ()
    patch: tuple[tuple[View, dict[str, Any]], ...] = ()
    status: dict[str, Any] = field(default_factory=dict)


def owner_reference(owner: View, api_version: str, kind: str) -> dict[str, Any]:
    """Return a controller owner reference to `owner`."""
    meta = owner.metadata
    named = OwnerReference(
        api_version=api_version, kind=kind, name=meta.name, uid=meta.uid, controller=True, block_owner_deletion=True
    )
    found: dict[str, Any] = msgspec.to_builtins(named)
    return found


def _pod_body(owner: View, kind: str, template: Mapping[str, Any], *, node: str = "", **labels: str) -> dict[str, Any]:
    """Return a Pod to create from a template."""
    meta = template.get("metadata") or {}
    spec = dict(template.get("spec") or {})
    if node:
        spec["nodeName"] = node
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "generateName": f"{owner.metadata.name}-",
            "namespace": owner.metadata.namespace,
            "labels": {**(meta.get("labels") or {}), **labels},
            "annotations": meta.get("annotations") or {},
            "ownerReferences": [owner_reference(owner, "apps/v1", kind)],
        },
        "spec": spec,
    }


def active_pods_of(pods: Iterable[Pod], owner: View) -> list[Pod]:
    """Return an owner's Pods that are not being deleted, the most useful first."""
    owned = (pod for pod in pods if owned_by(pod) == owner.metadata.uid and not is_terminating(pod))
    return sorted(owned, key=_most_useful_first)


def _most_useful_first(pod: Pod) -> tuple[bool, bool, str, str]:
    """Return a sort key: ready Pods before others, placed ones before others, old ones before young ones."""
    return (not is_ready(pod), not pod.spec.node_name, pod.metadata.creation_timestamp, pod.metadata.name)


def sync_replica_set(replica_set: ReplicaSet, pods: Iterable[Pod]) -> Changes:
    """Return the changes that a ReplicaSet needs. `pods` are all Pods of its namespace."""
    spec = replica_set.spec
    here = active_pods_of(pods, replica_set)
    ready = sum(map(is_ready, here))
    counts = {"fullyLabeledReplicas": len(here), "readyReplicas": ready, "availableReplicas": ready}
    return Changes(
        create=(_pod_body(replica_set, "ReplicaSet", spec.template),) * max(0, spec.replicas - len(here)),
        delete=tuple(here[spec.replicas :]),
        status={
            "replicas": len(here),
            "observedGeneration": replica_set.metadata.generation,
            **{name: count for name, count in counts.items() if count},
        },
    )


def sync_daemon_set(daemon_set: DaemonSet, pods: Iterable[Pod], nodes: Iterable[Node]) -> Changes:
    """Return the changes that a DaemonSet needs. `pods` are all Pods of its namespace. Old Pods are replaced one at a time."""
    spec = daemon_set.spec
    current_hash = template_hash(spec.template)
    template = spec.template.get("spec") or {}
    selector = template.get("nodeSelector") or {}
    lost = tuple(Toleration(key=key, operator="Exists") for key in taints.MANAGED_KEYS)
    tolerations = (*lost, *msgspec.convert(template.get("tolerations") or (), tuple[Toleration, ...]))
    eligible = {
        node.metadata.name: node
        for node in sorted(nodes, key=lambda node: node.metadata.name)
        if all((node.metadata.labels or {}).get(key) == value for key, value in selector.items())
    }
    owned = [pod for pod in pods if owned_by(pod) == daemon_set.metadata.uid]
    on_node: dict[str, list[Pod]] = {}
    for pod in sorted(owned, key=_most_useful_first):
        on_node.setdefault(pod.spec.node_name, []).append(pod)
    create, delete, current, tainted = [], [], [], 0
    for name, node in eligible.items():
        here = on_node.pop(name, [])
        if not here:
            if taints.blocks_scheduling(tolerations, node):
                tainted += 1
                continue
            create.append(_pod_body(daemon_set, "DaemonSet", spec.template, node=name, **{REVISION_LABEL: current_hash}))
            continue
        active = [pod for pod in here if not is_terminating(pod)]
        current += active[:1]
        delete += active[1:]
    delete += [pod for pods_elsewhere in on_node.values() for pod in pods_elsewhere if not is_terminating(pod)]
    updated = [pod for pod in current if (pod.metadata.labels or {}).get(REVISION_LABEL) == current_hash]
    if spec.update_strategy.type != "OnDelete":
        old = [pod for pod in current if pod not in updated]
        delete += [pod for pod in old if not is_ready(pod)]
        if len(current) == len(eligible) - tainted and all(map(is_ready, current)):
            delete += [pod for pod in old if is_ready(pod)][:1]
    ready = sum(map(is_ready, current))
    status = {
        "observedGeneration": daemon_set.metadata.generation,
        "desiredNumberScheduled": len(eligible) - tainted,
        "currentNumberScheduled": len(current),
        "numberMisscheduled": 0,
        "numberReady": ready,
        **({"updatedNumberScheduled": len(updated)} if updated else {}),
        **({"numberAvailable": ready} if ready else {}),
        **({"numberUnavailable": len(eligible) - tainted - ready} if len(eligible) - tainted > ready else {}),
    }
    return Changes(tuple(create), tuple(delete), status=status)


def orphans(owned: Iterable[AnyView], owners: Iterable[View]) -> list[AnyView]:
    """Return the objects whose owner no longer exists."""
    known = {owner.metadata.uid for owner in owners}
    return [each for each in owned if (uid := owned_by(each)) and uid not in known and not is_terminating(each)]


def schedule(pods: Iterable[Pod], nodes: Iterable[Node]) -> list[tuple[Pod, str]]:
    """Pick a node for each unscheduled Pod: ready, schedulable, matching, and with the fewest Pods of the same owner.

    Unschedulable Pods are omitted and retried on the next change.
    """
    all_pods = list(pods)
    count: dict[tuple[str, str], int] = {}
    for pod in all_pods:
        if pod.spec.node_name and not is_terminating(pod):
            for owner in (owned_by(pod), ""):
                count[owner, pod.spec.node_name] = count.get((owner, pod.spec.node_name), 0) + 1
    schedulable = [node for node in nodes if node_is_ready(node) and not node.spec.unschedulable]
    placed = []
    for pod in sorted(all_pods, key=lambda pod: (pod.metadata.creation_timestamp, pod.key)):
        if pod.spec.node_name or is_terminating(pod):
            continue
        fitting = [
            node.metadata.name
            for node in schedulable
            if all((node.metadata.labels or {}).get(k) == v for k, v in (pod.spec.node_selector or {}).items())
            and not taints.blocks_scheduling(pod.spec.tolerations or (), node)
        ]
        if not fitting:
            continue
        owner = owned_by(pod)
        chosen = min(fitting, key=lambda name: (count.get((owner, name), 0), count.get(("", name), 0), name))
        for key in (owner, ""):
            count[key, chosen] = count.get((key, chosen), 0) + 1
        placed.append((pod, chosen))
    return placed
