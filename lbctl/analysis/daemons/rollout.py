"""Says how far a rollout has come, and finds one that waits for nodes that are down. Pure.

A Pod on such a node counts against the DaemonSet's maxUnavailable. Deleting it does not help: speakers tolerate every taint, so
the node gets another.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Sequence

from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.analysis.services.announcements import condition
from lbctl.facts.model import Daemon, Facts, Rollout, Transition, Workload
from lbctl.facts.rollout import COMPONENTS
from lbctl.output.shell import pasteable, shell_text

NODES_SHOWN = 3
MINUTES_PER_POD = 2


def awaited(facts: Facts, workloads: Sequence[Workload] | None) -> list[str]:
    """Return a line for each component that is still rolling out. If `workloads` is None, only its Pods' readiness counts."""
    down = _nodes_not_ready(facts)
    lines = []
    for component in COMPONENTS:
        pods = facts.daemons_of(component)
        unready = [pod for pod in pods if not pod.ready and pod.home not in down]
        own = [workload for workload in workloads or () if workload.component == component]
        progress = list(_unfinished(own, pods, down))
        if unready and not progress:
            progress.append(f"{sum(pod.ready for pod in pods)} of {len(pods)} ready")
        if progress:
            progress += _obstacles(unready)[:1]
            lines.append(f"{component}s: {'; '.join(progress)}")
    return lines


def _unfinished(workloads: Sequence[Workload], pods: Sequence[Daemon], down: set[str]) -> Iterator[str]:
    for workload in workloads:
        # A DaemonSet keeps its Pods on nodes that are down. Those of a Deployment have another owner, and are replaced.
        lost = sum(pod.owner == workload.name and pod.home in down for pod in pods)
        if not workload.observed:
            yield "waiting for Kubernetes to start the rollout"
        elif workload.outdated > lost or workload.available < workload.desired - lost:
            updated = max(workload.desired - workload.outdated, 0)
            yield f"{updated} of {workload.desired} updated, {workload.available} ready"


def _obstacles(unready: Sequence[Daemon]) -> list[str]:
    failing = [pod for pod in unready if pod.transition is Transition.NONE]
    return [f"Pod {pod.pod}: {pod.problem}" for pod in failing if pod.problem]


def check(facts: Facts) -> list[Finding] | None:
    """Return a finding for each stalled DaemonSet; None if that is unknown."""
    if facts.daemons is None or facts.nodes is None:
        return None
    down = {pod.home for pod in facts.daemons_of("speaker") if not pod.ready} & _nodes_not_ready(facts)
    if not down:
        return []
    if facts.environment.rollouts is None:
        return None
    findings = (_stalled(rollout, down, facts) for rollout in facts.environment.rollouts)
    return [finding for finding in findings if finding is not None]


def _nodes_not_ready(facts: Facts) -> set[str]:
    readiness = {node.metadata.name: condition(node, "Ready") for node in facts.nodes or ()}
    return {name for name, ready in readiness.items() if ready is not None and ready.status != "True"}


def _stalled(rollout: Rollout, down: set[str], facts: Facts) -> Finding | None:
    pods = [pod for pod in facts.daemons_of("speaker") if pod.owner == rollout.name]
    blocking = sorted({pod.home for pod in pods} & down)
    outdated = sorted({pod.home for pod in pods if pod.revision != rollout.revision} - down)
    if not outdated:
        return None
    limit_is_used_up = 0 < _limit(rollout) <= len(blocking)
    if not limit_is_used_up:
        return None
    return Finding(
        "LB155",
        f"the rollout of DaemonSet {rollout.name} is stalled: it waits for {join_limited(blocking, NODES_SHOWN)} (NotReady), "
        f"and the old speaker still runs on {join_limited(outdated, NODES_SHOWN)}",
        f"Finish it with {_command(rollout, facts.lb_namespace, len(blocking), len(outdated))}",
    )


def _limit(rollout: Rollout) -> int:
    """Return maxUnavailable as a number of Pods."""
    limit = rollout.max_unavailable
    if isinstance(limit, int):
        return limit
    percent = int(limit.removesuffix("%"))
    return math.ceil(percent * rollout.desired / 100)


def _command(rollout: Rollout, namespace: str, blocking: int, outdated: int) -> str:
    """Return a shell command that lets Kubernetes replace one live speaker at a time, and then restores the limit."""
    target = shell_text("daemonset/{} --namespace {}", rollout.name, namespace)

    def patch(limit: int | str) -> str:
        change = {"spec": {"updateStrategy": {"rollingUpdate": {"maxUnavailable": limit}}}}
        return shell_text("kubectl patch {} -p {}", target, json.dumps(change, separators=(",", ":")))

    updated = min(rollout.updated + outdated, rollout.desired)
    condition = shell_text("jsonpath={}={}", "{.status.updatedNumberScheduled}", updated)
    wait = shell_text("kubectl wait {} --for={} --timeout={}m", target, condition, MINUTES_PER_POD * outdated)
    return pasteable("{} && {}; {}", patch(blocking + 1), wait, patch(rollout.max_unavailable))
