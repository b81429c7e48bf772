"""Completes the deletion of Services that k3s's ServiceLB has left its finalizer on.

Any cloud controller manager uses the same finalizer. So it is removed only if the Nodes show that ServiceLB is off and that k3s
expects no other manager, and only after a wait in which one that runs nevertheless, such as kube-vip's, removes it itself.
"""

from __future__ import annotations

import asyncio
from typing import Final

from controller.decide.world import Service
from controller.observe import Stores
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from metallb_py.kube.k3s import CLEANUP_FINALIZER
from metallb_py.kube.resources import SERVICES
from metallb_py.telemetry.log_protocol import Logger

WAIT_S: Final = 5.0


async def run(client: KubeClient, stores: Stores, log: Logger) -> None:
    """Remove the finalizer from each Service that it holds for WAIT_S, until cancelled."""
    held_before: set[str] = set()
    failed: set[str] = set()
    while True:
        held = _held_services(stores)
        for uid in sorted(held.keys() & held_before):
            try:
                await _remove(client, held[uid])
            except KubeError as error:
                if uid not in failed:
                    log.warning("finalizer_not_removed", service=held[uid].key, error=error.message)
                failed.add(uid)
            else:
                log.info("finalizer_removed", service=held[uid].key, finalizer=CLEANUP_FINALIZER)
        held_before = set(held)
        failed &= held_before
        await asyncio.sleep(WAIT_S)


def _held_services(stores: Stores) -> dict[str, Service]:
    """Return the deleted Services with the finalizer, by UID; none unless the Nodes rule out that it has an owner."""
    answers = {node.may_own_finalizer for node in stores.node_stores.nodes.snapshot().values()}
    if answers - {None} != {False}:
        return {}
    deleted = [service for service in stores.services.snapshot().values() if service.deleted]
    classless = [service for service in deleted if not service.load_balancer_class]
    return {service.uid: service for service in classless if CLEANUP_FINALIZER in service.finalizers}


async def _remove(client: KubeClient, service: Service) -> None:
    """Remove the finalizer through the status, as its owners do. That needs no permission to edit Services."""
    namespace, _, name = service.key.partition("/")
    others = [finalizer for finalizer in service.finalizers if finalizer != CLEANUP_FINALIZER]
    patch = {"metadata": {"resourceVersion": service.version, "finalizers": others}}
    await client.patch(SERVICES, name, patch, namespace=namespace, subresource="status")
