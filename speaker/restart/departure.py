"""Finds out why this speaker got SIGTERM. Layer 2, BGP and traffic steering all act on this one answer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from enum import StrEnum
from typing import Final

from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, NotFound, Unauthorized
from metallb_py.kube.resources import PODS
from speaker.health.service_proxy.kube_proxy import Result
from speaker.health.service_proxy.proxy_client import ProxyClient
from speaker.processes.child import LostError, Programs

POD_READ_TIMEOUT_S: Final = 0.7
"""The timeout for reading this speaker's Pod.

The API server may be shutting down too, and the routes should be gone within 2 s.
"""
ALL_TOLD_S: Final = 2.5
"""The time within which a shutdown sends SIGTERM to all containers. systemd needs 0.1 s for a few.

A speaker that is stopped alone takes this long to exit.
"""
UNINSTALL_S: Final = 4.0
"""How long after the DaemonSet an uninstall may delete the speaker's permissions. The Pod's grace period is 10 s."""
POLL_S: Final = 0.05


class Departure(StrEnum):
    """Why a speaker stops, which decides what it leaves behind.

    cause         layer 2 IPs                        routes      forwarding rules
    POD_DELETED   move, if another node is as good   retained    stay, except in an uninstall
    POD_STAYS     move, if another node is as good   withdrawn   stay
    NODE_LEAVES   move                               withdrawn   stay if the node may have connections
    NO_POD        move                               retained    the same, and with the routes
    """

    POD_DELETED = "podDeleted"
    """A rollout or an uninstall."""
    POD_STAYS = "podStays"
    """A failed liveness probe, or a host that shuts down without telling Kubernetes. See others_stop_too()."""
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


async def others_stop_too(programs: Programs, proxy: ProxyClient) -> bool:
    """Return whether other containers stop together with this speaker, which tells a shutdown from a failed liveness probe.

    The sidecar is asked, because it reacts at once, and no restart of the kubelet or k3s affects it. A Pod without one has to
    ask kube-proxy, which a k3s server keeps running for longer than ALL_TOLD_S. So has a Pod that the kubelet stops, which may
    be deleted although the API server has not confirmed that.
    """

    async def is_stopping() -> bool:
        if not programs.has_sidecar():
            return await proxy.get_healthz() is Result.REFUSED
        with suppress(LostError):
            async with programs.child():  # Its end waits for the sidecar, so one that lacks CPU refuses the next time.
                return False
        return programs.has_sidecar()  # The kubelet may have stopped it just now.

    loop = asyncio.get_running_loop()
    all_told_at = loop.time() + ALL_TOLD_S
    while loop.time() < all_told_at:
        if await is_stopping():
            return True
        await asyncio.sleep(POLL_S)
    return await is_stopping()


async def is_uninstall(
    client: KubeClient, namespace: str, pod_name: str, other_pods: Callable[[], Collection[object]], *, waits: bool
) -> bool:
    """Return whether the API server refuses this speaker and no other speaker Pod remains, now or soon.

    Either alone also occurs in a restart: an API server that has just started refuses, and a user may delete all Pods.
    """
    with suppress(KubeError, TimeoutError):
        async with asyncio.timeout(UNINSTALL_S):
            try:
                await client.get(PODS, pod_name, namespace)
                while waits and not other_pods():
                    await asyncio.sleep(UNINSTALL_S / 20)
                    await client.get(PODS, pod_name, namespace)
            except Forbidden, Unauthorized:
                while other_pods():  # noqa: ASYNC110 - In a large cluster, deleting them takes seconds.
                    await asyncio.sleep(POLL_S)
                return True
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
