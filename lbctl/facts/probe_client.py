"""Sends `lbctl doctor`'s reachability tests to speakers: by status socket, or port-forward with a single-purpose token."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from config.text import MESSAGE_MAX, sanitize
from lbctl.facts import sockets
from lbctl.facts.daemons import TOKEN_LIFETIME_S, ServiceAccount, token_error
from lbctl.facts.model import Daemon, Facts
from metallb_py.kube import port_forward
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError
from metallb_py.status.speaker import SpeakerStatus

PROBER: Final = ServiceAccount(
    "network-asker", "Role asker of manifests/components/asking", "manifests/components/asking/asker.yaml", "rbac.asking=true"
)
TIMEOUT_S: Final = 15.0

Sender = Callable[[bytes], Awaitable[bytes]]
"""Posts a request body to one speaker, and returns the response body."""


async def connect(client: KubeClient, facts: Facts) -> tuple[Facts, Mapping[str, Sender]] | str:
    """Return the facts, and a sender for each node that can probe; or why no node can."""
    if facts.sockets:
        return _connect_by_socket(facts)
    try:
        token = await client.token(facts.lb_namespace, PROBER.name, valid_s=TOKEN_LIFETIME_S)
    except KubeError as error:
        return f"reachability tests were skipped: {token_error(error, facts.lb_namespace, PROBER)}"
    senders: dict[str, Sender] = {}
    for speaker in facts.daemons_of("speaker"):
        if speaker.ready and speaker.port and speaker.node:
            senders[speaker.node] = partial(_send_by_port_forward, client, facts.lb_namespace, speaker, token)
    return facts, senders


def _connect_by_socket(facts: Facts) -> tuple[Facts, Mapping[str, Sender]]:
    senders = {}
    for path in facts.sockets:
        documents, _ = sockets.query([path])
        if not documents:
            continue
        with_daemon = facts.with_statuses(documents, ())
        status = with_daemon.statuses[-1]
        if isinstance(status, SpeakerStatus):
            senders[status.node] = partial(_send_by_socket, path)
            facts = with_daemon
    return facts, senders


async def probe(
    node: str, send: Sender, targets: Sequence[tuple[str, int] | tuple[str, int, int]]
) -> Sequence[Mapping[str, Any]] | str:
    """Return a node's result for each IP, port and optional number of connections; or why it has none."""
    body = {"questions": [dict(zip(("address", "port", "connections"), target, strict=False)) for target in targets]}
    try:
        response = await send(json.dumps(body).encode())
        answers = json.loads(response)["answers"]
        return [answer for _, answer in zip(targets, answers, strict=True)]  # Raises ValueError unless each has an answer.
    except Forbidden:
        return f"test from node {node} failed: no permission to port-forward, or ServiceAccount {PROBER.name} may not POST /ask"
    except (*sockets.FAILURES, LookupError, TypeError) as error:
        message = getattr(error, "message", "") or str(error)
        return f"test from node {node} failed: {sanitize(message, MESSAGE_MAX)}"


async def _send_by_port_forward(client: KubeClient, lb_namespace: str, speaker: Daemon, token: str, body: bytes) -> bytes:
    return await port_forward.get(client, lb_namespace, speaker.pod, speaker.port, "/ask", token, limit_s=TIMEOUT_S, body=body)


async def _send_by_socket(path: Path, body: bytes) -> bytes:
    return await asyncio.to_thread(sockets.request, path, "/ask", body, TIMEOUT_S)
