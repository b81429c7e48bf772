"""Reads Ingresses, HTTPRoutes, Gateways and their classes, as far as the user may."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from controller.gateways.observe import GATEWAYS
from controller.gateways.ownership import GROUP
from lbctl.options import CommandError
from lbctl.routes import parse
from lbctl.routes.model import Ingress, Listed, ListOutcome, Routing
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, NotFound
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import INGRESS_CLASSES, INGRESSES, Resource

T = TypeVar("T")
HTTP_ROUTES: Final = Resource(GROUP, "v1", "httproutes", "HTTPRoute", RawObject)
GATEWAY_CLASSES: Final = Resource(GROUP, "v1", "gatewayclasses", "GatewayClass", RawObject, namespaced=False)


async def named(client: KubeClient, resource: Resource[RawObject], namespace: str, name: str) -> RawObject | None:
    """Return one object, also to a user who may not list its kind; None if it does not exist.

    Raises:
        CommandError: it could not be read.
    """
    try:
        return await client.get(resource, name, namespace)
    except NotFound:
        return None
    except KubeError as error:
        raise CommandError(f"cannot read {resource.kind} {namespace}/{name}: {error.message}") from error


async def listed(
    client: KubeClient, resource: Resource[RawObject], reduce: Callable[[RawObject], T], namespace: str
) -> Listed[T]:
    """Return all objects of a kind, or else those in one namespace. A kind without a CRD has none."""
    outcome = ListOutcome.UNKNOWN
    for where in (None, namespace):
        try:
            listing = await client.list_all(resource, namespace=where)
        except NotFound:
            return Listed(outcome=ListOutcome.COMPLETE)
        except Forbidden:
            outcome = ListOutcome.FORBIDDEN
            continue
        except KubeError:
            continue
        if where is None:
            outcome = ListOutcome.COMPLETE
        return Listed(tuple(map(reduce, listing.items)), outcome)
    return Listed(outcome=outcome)


async def ingresses(client: KubeClient, namespace: str) -> Listed[Ingress]:
    """Return all Ingresses, or else those in one namespace."""
    return await listed(client, INGRESSES, parse.ingress, namespace)


async def routing(client: KubeClient, namespace: str) -> Routing:
    """Return all objects that route requests, or else those in one namespace."""
    lists = await asyncio.gather(
        ingresses(client, namespace),
        listed(client, INGRESS_CLASSES, parse.controller_class, namespace),
        listed(client, HTTP_ROUTES, parse.http_route, namespace),
        listed(client, GATEWAYS, parse.gateway, namespace),
        listed(client, GATEWAY_CLASSES, parse.controller_class, namespace),
    )
    return Routing(*lists)


async def ingress_addresses(client: KubeClient, namespace: str, name: str) -> list[str] | None:
    """Return the IPs and host names in an Ingress's status; None if it does not exist. It is kept for users of 0.11.

    Raises:
        CommandError: it could not be read.
    """
    raw = await named(client, INGRESSES, namespace, name)
    return None if raw is None else list(parse.ingress(raw).addresses)
