"""Finds the Services that Ingresses and HTTPRoutes send requests to.

Their Pods are marked before other Pods, because kube-controller-manager updates only about 20 EndpointSlices a second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError
from metallb_py.kube.objects import ObjectKey, RawObject
from metallb_py.kube.resources import INGRESSES, Resource
from metallb_py.telemetry.log import get_logger

HTTP_ROUTES: Final = Resource("gateway.networking.k8s.io", "v1", "httproutes", "HTTPRoute", RawObject)
TIMEOUT_S: Final = 0.5
"""The timeout for listing Ingresses and HTTPRoutes. Only the order of the marks depends on the result."""


async def routed_services(client: KubeClient) -> set[ObjectKey]:
    """Return the backend Services of all Ingresses and HTTPRoutes that can be listed within the timeout."""
    services: set[ObjectKey] = set()

    async def read(resource: Resource[RawObject]) -> None:
        with suppress(KubeError, TimeoutError):
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    listing = await client.list_all(resource, at_least="0")
            except Forbidden:
                get_logger("speaker").info(
                    "fast_failover_unordered",
                    kind=resource.kind,
                    remedy="grant list on it with the fast-failover-all-services component or fastFailover.scope",
                )
            else:
                for route in listing.items:
                    services.update(backends(route))

    await asyncio.gather(read(INGRESSES), read(HTTP_ROUTES))
    return services


def backends(route: RawObject) -> Iterator[ObjectKey]:
    """Yield the Services of an Ingress or HTTPRoute."""
    spec = route.document.get("spec") or {}
    references: list[Any] = [spec.get("defaultBackend", {}).get("service")]
    for rule in spec.get("rules") or ():
        ingress_paths = rule.get("http", {}).get("paths") or ()
        references += [path["backend"].get("service") for path in ingress_paths]
        route_backends = rule.get("backendRefs") or ()
        references += [backend for backend in route_backends if backend.get("kind", "Service") == "Service"]
    for reference in filter(None, references):
        namespace = reference.get("namespace", route.metadata.namespace)
        yield ObjectKey(f"{namespace}/{reference['name']}")
