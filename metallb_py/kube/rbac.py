"""Distinguishes a missing RBAC permission from a 403 by an API server that is still starting.

A starting API server denies everything for some seconds. A permission counts as missing only if the server allows something
that all our Roles grant, and denies the request both before and after that.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, Unauthorized, Unreachable
from metallb_py.kube.resources import IP_ADDRESS_POOLS

MATCH_NOTHING: Final = "metadata.name=-"
"""A field selector that matches nothing, since no name starts with a hyphen. It tests a permission without reading data."""


async def is_rbac_ready(client: KubeClient, namespace: str) -> bool:
    """Return whether the API server allows listing pools, which all our Roles grant. A missing CRD counts as allowed.

    Raises:
        Unreachable: the server did not answer.
    """
    try:
        await client.list(IP_ADDRESS_POOLS, namespace=namespace, field_selector=MATCH_NOTHING)
    except Forbidden, Unauthorized:
        return False
    except Unreachable:
        raise
    except KubeError:
        pass
    return True


async def lacks_permission(client: KubeClient, namespace: str, retry: Callable[[], Awaitable[object]]) -> bool:
    """Return whether our Role lacks permission for a request that was just denied. If not, `retry` has repeated it.

    Raises:
        KubeError: unknown, because the server rejects everything now, or the request failed in another way.
    """
    if not await is_rbac_ready(client, namespace):
        raise Forbidden("the API server denies all requests; it may still be starting")
    try:
        await retry()
    except Forbidden:
        return True
    return False
