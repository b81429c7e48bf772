"""Checks the third sentence of the promise with fresh requests: in the end, everything works again."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

from config.model import IPAddress
from tests.support.simulated_cluster import reach
from tests.support.simulated_cluster.clients import Clients
from tests.support.simulated_cluster.cluster import Cluster, Service
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.outcome import Finding

REQUESTS: Final = 32
"""For each Service and kind of client. They cover both families, TCP and UDP, and several next hops and endpoints."""
REPLIES_S: Final = 0.35
"""It leaves time for a second owner's late reply."""


async def check(cluster: Cluster, clients: Clients, at: float) -> list[Finding]:
    """Return what does not work now."""
    findings = []
    for service in cluster.services:
        has_its_ips = all(map(cluster.control_plane.has_assigned, service.addresses))
        if not has_its_ips:
            findings.append(Finding("no recovery: a Service has lost its IP", service.name, at, service.name))

    reachable = [service for service in cluster.services if reach.serving_nodes(cluster, service)]
    for service in reachable:
        findings += _check_requests(clients, service, None, at)

    replies = await _ask(clients, [service for service in reachable if service.pool.router is None])
    # In a planned move both nodes reply for a moment, and one is due just now: a hold-down lasts as long as the recovery may.
    contested = [service for service, owners in replies.items() if any(len(set(nodes)) > 1 for nodes in owners.values())]
    if contested:
        replies |= await _ask(clients, contested)
    for service, owners in replies.items():
        if all(len(set(nodes)) == 1 for nodes in owners.values()):
            findings += _check_requests(clients, service, owners, at)
        else:
            findings.append(Finding("no recovery: an IP has not exactly one owner", f"{service}: {owners}", at, service.name))
    return findings


async def _ask(clients: Clients, services: list[Service]) -> dict[Service, dict[IPAddress, list[Node]]]:
    replies = {}
    for service in services:
        replies[service] = {ip: clients.ask(ip, service.pool.network) for ip in service.addresses}
    await asyncio.sleep(REPLIES_S)
    return replies


def _check_requests(
    clients: Clients, service: Service, replies: dict[IPAddress, list[Node]] | None, at: float
) -> Iterator[Finding]:
    """New clients go by `replies`, and old ones by their neighbor cache or their router."""
    who = "old" if replies is None else "new"
    for _ in range(REQUESTS):
        trip = clients.try_request(service, replies)
        if trip.loss:
            yield Finding(f"no recovery: {who} clients fail", f"{service} via {trip}: {trip.loss}", at, service.name)
