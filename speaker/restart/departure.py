"""Finds out why this speaker got SIGTERM. Layer 2, BGP and traffic steering all act on this one answer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from enum import StrEnum
from typing import Final

from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, NotFound, Unauthorized
from metallb_py.kube.resources import PODS
from speaker.health.service_proxy.kube_proxy import Result
from speaker.health.service_proxy.proxy_client import ProxyClient

POD_READ_TIMEOUT_S: Final = 0.7
"""The timeout for reading this speaker's Pod.

The API server may be shutting down too, and the routes should be gone within 2 s.
"""
ALL_TOLD_S: Final = 2.5
"""How long to watch whether kube-proxy stops too. A speaker that is stopped alone takes this long to exit.

systemd tells all containers to stop within 0.1 s. But a k3s server runs kube-proxy in its own process, which first waits for
its datastore for up to 2 s.
"""
PROXY_EXITS_S: Final = 4.0
"""kubeadm's kube-proxy has no CPU request. On a busy host it hangs for a second or more before its port closes."""
POLL_S: Final = 0.05


class Departure(StrEnum):
    """Why a speaker stops, which decides what it leaves behind.

    cause         layer 2 IPs                        routes      forwarding rules
    POD_DELETED   move, if another node is as good   retained    stay, except in an uninstall
    POD_STAYS     move, if another node is as good   withdrawn   stay
    NODE_LEAVES   move                               withdrawn   removed
    NO_POD        move                               retained    stay with the routes
    """

    POD_DELETED = "podDeleted"
    """A rollout or an uninstall."""
    POD_STAYS = "podStays"
    """A failed liveness probe, or a host that shuts down without telling Kubernetes. See proxy_stops_too()."""
    NODE_LEAVES = "nodeLeaves"
    """The Node is shutting down, being deleted or tainted for removal."""
    NO_POD = "noPod"
    """The speaker does not run in a Pod, so nothing shows why it stops."""

    @property
    def retains_routes(self) -> bool:
        """Whether a router with graceful restart is to keep the routes. Those of a dead host would swallow traffic."""
        return self in {Departure.POD_DELETED, Departure.NO_POD}


async def find_departure(
    client: KubeClient, namespace: str, pod_name: str, *, node_is_draining: bool, deletion_seen: Callable[[], bool]
) -> Departure:
    """Return why this speaker stops. `deletion_seen` says whether a watch has shown that its Pod is being deleted."""
    if node_is_draining:
        return Departure.NODE_LEAVES
    if not pod_name:
        return Departure.NO_POD
    with suppress(TimeoutError):
        async with asyncio.timeout(POD_READ_TIMEOUT_S):
            if deletion_seen() or await _is_deleted(client, namespace, pod_name, deletion_seen):
                return Departure.POD_DELETED
    return Departure.POD_DELETED if deletion_seen() else Departure.POD_STAYS


async def proxy_stops_too(proxy: ProxyClient) -> bool:
    """Return whether kube-proxy stops together with this speaker, which tells a shutdown from a failed liveness probe.

    A kube-proxy that happens to restart looks the same. The kubelet could tell them apart, but it may outlast a real shutdown.
    """
    loop = asyncio.get_running_loop()
    all_told_at = loop.time() + ALL_TOLD_S
    with suppress(TimeoutError):
        async with asyncio.timeout(PROXY_EXITS_S):
            while True:
                asked_at = loop.time()
                result = await proxy.get_healthz()
                if result is Result.REFUSED:
                    return True
                has_answered = result not in {Result.TIMEOUT, Result.FILTERED}
                if has_answered and asked_at >= all_told_at:
                    return False
                await asyncio.sleep(POLL_S)
    return False


async def has_lost_permissions(client: KubeClient, namespace: str, pod_name: str) -> bool:
    """Return whether the API server refuses this speaker. On the only node, nothing else tells an uninstall from a rollout."""
    try:
        async with asyncio.timeout(POD_READ_TIMEOUT_S):
            await client.get(PODS, pod_name, namespace)
    except (KubeError, TimeoutError) as error:
        return isinstance(error, Forbidden | Unauthorized)
    return False


async def _is_deleted(client: KubeClient, namespace: str, pod_name: str, deletion_seen: Callable[[], bool]) -> bool:
    """Return whether this speaker's Pod is being deleted.

    SIGTERM can arrive before the watch event, so ask the API server. If it refuses, the watch may yet show the deletion.
    """
    try:
        pod = await client.get(PODS, pod_name, namespace)
    except NotFound:
        return True
    except KubeError:
        while not deletion_seen():  # noqa: ASYNC110 - The caller limits the time.
            await asyncio.sleep(POLL_S)
        return True
    return bool(pod.metadata.deletion_timestamp)
