"""Queries /status of the controller and the speakers, by port-forward.

The requests carry the token of a ServiceAccount that may only read /status. A user who may not
create that token or forward ports gets results from the API server only, and one warning.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from config.text import MESSAGE_MAX, sanitize
from lbctl.documents.trees import objects_at
from lbctl.facts import api
from lbctl.facts.model import STATUS, Daemon, Facts, ReadFailure, Status, Transition
from lbctl.grouping import grouped
from metallb_py.kube import port_forward
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, NotFound


@dataclass(frozen=True, slots=True)
class ServiceAccount:
    """A ServiceAccount for calls to daemons."""

    name: str
    permission: str
    """The RBAC permission that a user needs to create its token."""
    manifest: str
    """The file that defines it."""
    helm_value: str = ""
    """The value with which the chart creates it, if it does not by default."""


STATUS_READER: Final = ServiceAccount("status-reader", "create on serviceaccounts/token", "manifests/base/15-reader.yaml")
TOKEN_LIFETIME_S: Final = 600
"""The minimum that the API server accepts."""
TIMEOUT_S: Final = 5.0
UNREADY_TIMEOUT_S: Final = 2.0
"""The timeout for a daemon whose node may be down: its Pod is not ready, or a speaker has declared the node dead."""
CONCURRENCY: Final = 16
MAX_DAEMONS: Final = 200
"""How many daemons are queried at most. For the others, lbctl relies on the status objects in the API server."""


async def query(client: KubeClient, facts: Facts) -> Facts:
    """Return the facts with the daemons' /status."""
    all_daemons = facts.daemons or ()
    daemons = [daemon for daemon in all_daemons if daemon.port and daemon.node]
    if not daemons:
        return facts
    if all(daemon.has_metallb_image for daemon in daemons):
        return facts.with_statuses((), [_unread("the daemons", "they are MetalLB's, which have none")])
    daemons.sort(key=_query_order)
    queried = daemons[:MAX_DAEMONS]
    skipped = daemons[MAX_DAEMONS:]

    try:
        token = await client.token(facts.lb_namespace, STATUS_READER.name, valid_s=TOKEN_LIFETIME_S)
    except KubeError as error:
        reason = token_error(error, facts.lb_namespace, STATUS_READER)
        return facts.with_statuses((), [_unread("the daemons", reason)])

    answers = await _read_all(client, facts.lb_namespace, queried, token)
    facts = await _with_deletions(client, facts)
    in_transition = {pod.pod for pod in facts.daemons or () if facts.is_in_transition(pod)}
    statuses = []
    failures = []
    silent_nodes = set()
    for daemon, answer in zip(queried, answers, strict=True):
        if isinstance(answer, ReadFailure):
            if daemon.pod not in in_transition:  # A Pod that is starting or stopping is not expected to answer.
                failures.append(answer)
            if daemon.component == "speaker":
                silent_nodes.add(daemon.node)
        else:
            statuses.append(answer)
    if not statuses:
        # If every query fails, the cause is probably this user's access, and not the nodes.
        silent_nodes.clear()

    failures = _merge_by_reason(failures)
    if skipped:
        failures.append(_unread(f"{len(skipped)} more daemons", f"at most {MAX_DAEMONS} are queried"))
    facts = replace(facts, silent=frozenset(silent_nodes))
    return facts.with_statuses(statuses, failures)


async def _with_deletions(client: KubeClient, facts: Facts) -> Facts:
    """Mark the Pods that a rollout has deleted since they were listed. The answers may already show that they are gone."""
    try:
        current = await api.read_daemons(client, facts.lb_namespace)
    except KubeError:
        return facts
    remaining = {pod.pod for pod in current if pod.transition is not Transition.STOPPING}
    daemons = []
    for pod in facts.daemons or ():
        if pod.pod in remaining or pod.transition is Transition.STOPPING:
            daemons.append(pod)
        else:
            daemons.append(replace(pod, ready=False, transition=Transition.STOPPING, transition_at=facts.read_at))
    return replace(facts, daemons=tuple(daemons))


def _unread(daemons: str, why: str) -> ReadFailure:
    return ReadFailure(f"/status of {daemons}", why, source=STATUS)


def _query_order(daemon: Daemon) -> tuple[bool, bool, str]:
    """Sort controllers before speakers, and ready Pods before others. Those beyond MAX_DAEMONS are skipped."""
    return daemon.component != "controller", not daemon.ready, daemon.node


async def _read_all(client: KubeClient, lb_namespace: str, daemons: Sequence[Daemon], token: str) -> list[Status | ReadFailure]:
    """Query CONCURRENCY daemons at a time, and return the answers in the order of `daemons`."""
    semaphore = asyncio.Semaphore(CONCURRENCY)
    dead_nodes: set[str] = set()

    async def read_in_turn(daemon: Daemon) -> Status | ReadFailure:
        async with semaphore:
            read = asyncio.create_task(_read_status(client, lb_namespace, daemon, token))
            await asyncio.wait([read], timeout=UNREADY_TIMEOUT_S)
            may_be_down = not daemon.ready or daemon.node in dead_nodes
            if may_be_down and read.cancel():
                return _unread(f"the {daemon.component} on {daemon.node}", f"timed out after {UNREADY_TIMEOUT_S:g} s")
            answer = await read
        members = objects_at(answer, "gossip.members")
        dead_nodes.update(str(member.get("name")) for member in members if member.get("state") == "dead")
        return answer

    return await asyncio.gather(*map(read_in_turn, daemons))


async def _read_status(client: KubeClient, lb_namespace: str, daemon: Daemon, token: str) -> Status | ReadFailure:
    subject = f"the {daemon.component} on {daemon.node}"
    try:
        body = await port_forward.get(client, lb_namespace, daemon.pod, daemon.port, "/status", token, limit_s=TIMEOUT_S)
        status: Status = msgspec.json.decode(body, type=dict)
    except Forbidden:
        reason = "no permission to port-forward (get and create on pods/portforward), or status-reader may not GET /status"
        return _unread(subject, reason)
    except KubeError as error:
        return _unread(subject, sanitize(error.message, MESSAGE_MAX))
    except msgspec.DecodeError as error:
        return _unread(subject, f"invalid JSON: {error}")
    return status


def token_error(error: KubeError, lb_namespace: str, account: ServiceAccount) -> str:
    """Return the message for a failed token request."""
    match error:
        case Forbidden():
            return f"no permission to create a token for ServiceAccount {account.name} ({account.permission})"
        case NotFound():
            with_helm = f", or set the Helm value {account.helm_value}" if account.helm_value else ""
            return f"ServiceAccount {lb_namespace}/{account.name} not found; apply {account.manifest}{with_helm}"
        case _:
            return sanitize(error.message, MESSAGE_MAX)


def _merge_by_reason(read_failures: Sequence[ReadFailure]) -> list[ReadFailure]:
    """Merge failures that have the same reason."""
    merged = []
    for reason, failures in grouped((failure.why, failure) for failure in read_failures).items():
        if len(failures) == 1:
            merged.append(failures[0])
        else:
            merged.append(_unread(f"{len(failures)} daemons", reason))
    return merged
