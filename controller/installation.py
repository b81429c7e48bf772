"""Reads whether metallb-py is being installed or removed, for controller/decide/pool_changes.py."""

from __future__ import annotations

from controller import observe
from controller.decide.decision import condition_reason
from controller.decide.reason import Reason
from controller.observe import Stores
from kube.client import KubeClient
from kube.errors import Forbidden, KubeError, NotFound, Unauthorized
from kube.rbac import MATCH_NOTHING
from kube.resources import IP_ADDRESS_POOLS, NAMESPACES


def is_arriving(stores: Stores) -> bool:
    """Return whether more pools may follow: there is none, one is new to every controller, or the last leader waited for one."""
    pools = stores.pools.snapshot().values()
    conditions = (one.recorded.condition for one in stores.services.snapshot().values())
    return (
        not pools
        or any(observe.pool_status(one) is None for one in pools)
        or any(one is not None and one.reason == condition_reason(Reason.AWAITS_POOL) for one in conditions)
    )


async def is_intact(client: KubeClient, namespace: str) -> bool | None:
    """Return whether the pools' CRD, their namespace and our permissions still stand; None if the API server does not say.

    An uninstall may remove any of them first. The watches could lag behind it.
    """
    try:
        await client.list_all(IP_ADDRESS_POOLS, namespace=namespace, field_selector=MATCH_NOTHING)
        found = await client.list_all(NAMESPACES, field_selector=f"metadata.name={namespace}")
    except (NotFound, Forbidden, Unauthorized):
        return False
    except KubeError:
        return None
    return any(not one.metadata.deletion_timestamp for one in found.items)
