"""Lists all objects of a kind for a Reflector, with the least work for the API server.

It reads a compressed LIST from the API server's watch cache, and falls back to a paginated LIST from etcd, which every API
server supports. A streaming list (WatchList) is not compressed, and would be eight times as large.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Any

from metallb_py.kube.client import KubeClient
from metallb_py.kube.decode import Listing
from metallb_py.kube.errors import Forbidden, KubeError, NotFound, Unauthorized, Unreachable
from metallb_py.kube.objects import KeyedObject
from metallb_py.kube.resources import Resource


async def list_for_reflector[T: KeyedObject](
    client: KubeClient, resource: Resource[T], scope: dict[str, Any], known: str, *, consistent: bool
) -> Listing[T]:
    """Return all objects: a consistent read if `consistent`, otherwise no older than the resource version `known`.

    `scope` has the namespace and the selectors.
    """
    if not consistent:
        try:
            return await client.list_all(resource, at_least=known or "0", **scope)
        except KubeError as error:
            if _is_unavailable(error) or isinstance(error, Unauthorized | Forbidden | NotFound):
                raise  # A read from etcd would fail the same way, and cost more.
    return await client.list_all(resource, **scope)


def _is_unavailable(error: KubeError) -> bool:
    """Whether the API server is down or overloaded, which says nothing about the features it supports."""
    return isinstance(error, Unreachable) and error.status in {0, HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}
