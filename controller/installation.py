"""Reads whether metallb-py is being installed or removed, for controller/decide/pool_changes.py."""

from __future__ import annotations

from controller import observe
from controller.decide.decision import condition_reason
from controller.decide.reason import Reason
from controller.observe import Stores
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, NotFound, Unauthorized
from metallb_py.kube.rbac import MATCH_NOTHING
from metallb_py.kube.resources import IP_ADDRESS_POOLS, NAMESPACES


def is_arriving(stores: Stores) -> bool:
    """Return whether more pools may follow, as during an install or a restore."""
    pools = stores.pools.snapshot().values()
    if not pools:
        return True
    # A controller writes a status to each pool that it sees, so a pool without one has only just been created.
    has_new_pool = any(observe.pool_status(pool) is None for pool in pools)
    return has_new_pool or _last_leader_awaited_pool(stores)


def _last_leader_awaited_pool(stores: Stores) -> bool:
    """Return whether the condition of a Service says that it keeps its IPs for a pool that may yet appear."""
    for service in stores.services.snapshot().values():
        condition = service.recorded.condition
        if condition is not None and condition.reason == condition_reason(Reason.AWAITS_POOL):
            return True
    return False


async def is_intact(client: KubeClient, namespace: str) -> bool | None:
    """Return whether the pools' CRD, their namespace and our permissions still stand; None if the API server does not say.

    An uninstall may remove any of them first. The watches could lag behind it.
    """
    try:
        await client.list_all(IP_ADDRESS_POOLS, namespace=namespace, field_selector=MATCH_NOTHING)
        namespaces = await client.list_all(NAMESPACES, field_selector=f"metadata.name={namespace}")
    except NotFound, Forbidden, Unauthorized:
        return False
    except KubeError:
        return None
    return any(not listed.metadata.deletion_timestamp for listed in namespaces.items)
