"""Queries /status of all daemons by port-forward, with the token of a ServiceAccount that has no other permission.

A user without the RBAC permission for that gets results from the API server only, and one warning.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from cli.facts.model import Daemon, Facts, ReadFailure, Status
from config.text import MESSAGE_MAX, sanitize
from kube import port_forward
from kube.client import KubeClient
from kube.errors import Forbidden, KubeError, NotFound


@dataclass(frozen=True, slots=True)
class ServiceAccount:
    """A ServiceAccount for calls to daemons, the permission needed to create its token, and the manifest that defines it."""

    name: str
    permission: str
    manifest: str


STATUS_READER: Final = ServiceAccount("status-reader", "create on serviceaccounts/token", "manifests/base/15-reader.yaml")
TOKEN_LIFETIME_S: Final = 600
"""The minimum that the API server accepts."""
TIMEOUT_S: Final = 5.0
UNREADY_TIMEOUT_S: Final = 2.0
"""The timeout for a daemon whose node may be down."""
CONCURRENCY: Final = 16
MAX_DAEMONS: Final = 200
"""How many daemons are queried at most. For the others, their status objects are used."""


async def query(client: KubeClient, facts: Facts) -> Facts:
    """Return the facts with the daemons' /status."""
    some = [one for one in facts.daemons or () if one.port and one.node]
    some.sort(key=lambda one: (one.component != "controller", not one.ready, one.node))
    if not some:
        return facts
    try:
        token = await client.token(facts.lb_namespace, STATUS_READER.name, valid_s=TOKEN_LIFETIME_S)
    except KubeError as error:
        return facts.with_statuses(
            (), [ReadFailure("/status of the daemons", token_error(error, facts.lb_namespace, STATUS_READER))]
        )
    semaphore = asyncio.Semaphore(CONCURRENCY)

    async def one(daemon: Daemon) -> Status | ReadFailure:
        async with semaphore:
            return await _status(client, facts.lb_namespace, daemon, token)

    answers = await asyncio.gather(*(one(daemon) for daemon in some[:MAX_DAEMONS]))
    failed = [daemon for daemon, answer in zip(some, answers, strict=False) if isinstance(answer, ReadFailure)]
    silent = frozenset(one.node for one in failed if one.component == "speaker" and len(failed) < len(answers))
    return replace(facts, silent=silent).with_statuses(
        [answer for answer in answers if not isinstance(answer, ReadFailure)],
        [*_grouped([answer for answer in answers if isinstance(answer, ReadFailure)]), *_skipped(len(some) - MAX_DAEMONS)],
    )


async def _status(client: KubeClient, lb_namespace: str, daemon: Daemon, token: str) -> Status | ReadFailure:
    what = f"/status of the {daemon.component} on {daemon.node}"
    try:
        limit_s = TIMEOUT_S if daemon.ready else UNREADY_TIMEOUT_S
        body = await port_forward.get(client, lb_namespace, daemon.pod, daemon.port, "/status", token, limit_s=limit_s)
        found: Status = msgspec.json.decode(body, type=dict)
    except Forbidden:
        return ReadFailure(
            what, "no permission to port-forward (get and create on pods/portforward), or status-reader may not GET /status"
        )
    except KubeError as error:
        return ReadFailure(what, sanitize(error.message, MESSAGE_MAX))
    except msgspec.DecodeError as error:
        return ReadFailure(what, f"invalid JSON: {error}")
    return found


def token_error(error: KubeError, lb_namespace: str, account: ServiceAccount) -> str:
    """Return the message for a failed token request."""
    match error:
        case Forbidden():
            return f"no permission to create a token for ServiceAccount {account.name} ({account.permission})"
        case NotFound():
            return f"ServiceAccount {lb_namespace}/{account.name} not found; apply {account.manifest}"
        case _:
            return sanitize(error.message, MESSAGE_MAX)


def _grouped(read_failures: Sequence[ReadFailure]) -> list[ReadFailure]:
    """Merge failures that have the same reason."""
    by_reason: dict[str, list[ReadFailure]] = {}
    for failure in read_failures:
        by_reason.setdefault(failure.why, []).append(failure)
    return [
        some[0] if len(some) == 1 else ReadFailure(f"/status of {len(some)} daemons", why) for why, some in by_reason.items()
    ]


def _skipped(number: int) -> list[ReadFailure]:
    return [ReadFailure(f"/status of {number} more daemons", f"at most {MAX_DAEMONS} are queried")] if number > 0 else []
