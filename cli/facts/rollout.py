"""Reads how far the rolling updates of the installation's DaemonSets have come."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from cli.facts.model import Rollout
from kube.client import KubeClient
from kube.objects import RawObject
from kube.resources import CONTROLLER_REVISIONS, DAEMON_SETS

REVISION_LABEL: Final = "controller-revision-hash"


def owner_of(document: Mapping[str, Any]) -> str:
    """Return the name of the object that controls this one; empty if there is none."""
    owners = document["metadata"].get("ownerReferences") or ()
    return next((str(owner["name"]) for owner in owners if owner.get("controller")), "")


async def read(client: KubeClient, namespace: str) -> tuple[Rollout, ...]:
    """Return the rollouts in a namespace.

    Raises:
        KubeError: a list could not be read.
    """
    daemon_sets = await client.list_all(DAEMON_SETS, namespace=namespace)
    revisions = await client.list_all(CONTROLLER_REVISIONS, namespace=namespace)
    return tuple(parse(daemon_sets.items, revisions.items))


def parse(daemon_sets: Iterable[RawObject], revisions: Iterable[RawObject]) -> Iterator[Rollout]:
    """Yield the rollouts that maxUnavailable paces. The highest revision is the current one, also after a rollback."""
    current = {}
    for revision in sorted(revisions, key=lambda revision: revision.document["revision"]):
        labels = revision.metadata.labels or {}
        current[owner_of(revision.document)] = labels.get(REVISION_LABEL, "")
    for daemon_set in daemon_sets:
        name = daemon_set.metadata.name
        status = daemon_set.document["status"]
        strategy = daemon_set.document["spec"]["updateStrategy"]
        if strategy["type"] == "RollingUpdate" and name in current:
            limit = strategy["rollingUpdate"]["maxUnavailable"]
            yield Rollout(name, current[name], limit, status["desiredNumberScheduled"], status.get("updatedNumberScheduled", 0))
