"""Reads what the path of a request depends on, beside the facts of every subcommand."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from controller.gateways.observe import GATEWAYS
from controller.gateways.ownership import GROUP
from lbctl.facts import api, environment, pending_pods, pod_ports
from lbctl.facts.model import Facts
from lbctl.routes import matching, parse, read, selection
from lbctl.routes.controllers import controller_of
from lbctl.routes.model import Gateway, Ingress, IngressRoute, Route, Routing, Survey
from lbctl.routes.url import Url
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError, NotFound
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import CONFIG_MAPS, INGRESSES, NETWORK_POLICIES, SECRETS, Resource

BACKENDS_MAX: Final = 10
"""For how many backends the Pods are tried."""
REFERENCE_GRANTS: Final = Resource(GROUP, "v1beta1", "referencegrants", "ReferenceGrant", RawObject)
MIDDLEWARES: Final = tuple(Resource(group, "v1alpha1", "middlewares", "Middleware", RawObject) for group in read.TRAEFIK_GROUPS)
_KINDS: Final[Mapping[str, tuple[Sequence[Resource[RawObject]], Callable[[RawObject], Route | Gateway]]]] = {
    "Ingress": ((INGRESSES,), parse.ingress),
    "Gateway": ((GATEWAYS,), parse.gateway),
    "HTTPRoute": ((read.HTTP_ROUTES,), parse.http_route),
    "IngressRoute": (read.INGRESS_ROUTES, parse.ingress_route),
}


async def of_object(client: KubeClient, kind: str, namespace: str, name: str) -> Survey | None:
    """Return the survey of a route or a Gateway; None if it does not exist.

    Raises:
        CommandError: it could not be read.
    """
    resources, reduce = _KINDS[kind]
    raw = await read.named(client, resources, namespace, name)
    if raw is None:
        return None
    subject = reduce(raw)
    routing = await read.routing(client, namespace)
    if isinstance(subject, Route):
        return of_routes(routing, subject)
    routes = []
    for route in routing.http_routes:
        parents = tuple(parent for parent in route.parents if parent.key == subject.key and parent.kind == subject.kind)
        if parents:
            routes.append(replace(route, parents=parents))
    return Survey(routing, (subject,), tuple(routes), all_listeners=True)


def of_request(routing: Routing, url: Url, resolved: tuple[str, ...], facts: Facts) -> Survey:
    """Return the survey of a URL whose host has these IPs. The facts should have the environment."""
    choice = selection.choose(url, resolved, routing, facts)
    survey = Survey(routing) if choice.route is None else of_routes(routing, choice.route)
    return replace(survey, url=url, resolved=resolved, doubts=choice.doubts, miss=choice.miss, elsewhere=choice.elsewhere)


async def of_backend(client: KubeClient, namespace: str, service: str) -> Survey | None:
    """Return the survey of the routes to a Service; None if there are none."""
    routing = await read.routing(client, namespace)
    routes = list(matching.routes_to(service, routing))
    return of_routes(routing, *routes) if routes else None


def of_routes(routing: Routing, *routes: Route) -> Survey:
    """Return the survey of some routes."""
    entries = {str(entry): entry for route in routes for entry in matching.entries_of(route, routing)}
    return Survey(routing, tuple(entries.values()), routes)


async def of_all(client: KubeClient, routing: Routing, facts: Facts, namespace: str) -> Survey:
    """Return the survey of all routes, without their Secrets. The facts should have all Pods."""
    survey = of_routes(routing, *routing.routes)
    if not survey.routes:
        return survey
    return await with_config_maps(client, await with_lists(client, survey, namespace), facts)


async def with_secrets(client: KubeClient, survey: Survey) -> Survey:
    """Return the survey with whether each TLS Secret exists."""
    ingresses = [route for route in survey.routes if isinstance(route, Ingress | IngressRoute)]
    keys = {certificate.secret for ingress in ingresses for certificate in ingress.certificates}
    return replace(survey, secrets={key: await _secret_exists(client, key) for key in sorted(keys - {""})})


async def with_lists(client: KubeClient, survey: Survey, namespace: str) -> Survey:
    """Return the survey with the NetworkPolicies, ReferenceGrants and Middlewares."""
    policies, grants, current, former = await asyncio.gather(
        *(read.listed(client, kind, lambda raw: raw, namespace) for kind in (NETWORK_POLICIES, REFERENCE_GRANTS, *MIDDLEWARES))
    )
    middlewares = (*current, *former)
    keys = frozenset(raw.key for raw in middlewares) if current.complete and former.complete else None
    return replace(survey, policies=policies, grants=grants, middlewares=keys, middleware_objects=middlewares)


async def with_config_maps(client: KubeClient, survey: Survey, facts: Facts) -> Survey:
    """Return the survey with the ConfigMaps of its controllers, as far as the user may read them."""
    keys = {controller_of(entry, survey.routing, facts).config_map for entry in survey.entries}
    config_maps: dict[str, Mapping[str, str]] = {}
    for key in sorted(keys - {""}):
        namespace, _, name = key.partition("/")
        try:
            config_maps[key] = (await client.get(CONFIG_MAPS, name, namespace)).data or {}
        except NotFound:
            config_maps[key] = {}
        except KubeError:
            continue
    return replace(survey, config_maps=config_maps)


async def _secret_exists(client: KubeClient, key: str) -> bool | None:
    namespace, _, name = key.partition("/")
    try:
        await client.metadata(SECRETS, name, namespace)
    except NotFound:
        return False
    except KubeError:
        return None
    return True


async def with_backends(client: KubeClient, facts: Facts, survey: Survey, namespace: str, *, web_requests: bool) -> Facts:
    """Return the facts with all Pods, and with what the backends' Pods answer on the ports that the routes use."""
    # A user without cluster-wide access may have read another namespace: for ingress/shop, `ingress`, to look for a Service.
    if facts.services is None and facts.partial.name != namespace:
        again = await api.read(client, lb_namespace=facts.lb_namespace, namespace=namespace)
        unread = {failure.why: failure for failure in again.read_failures}
        failures = tuple(unread.get(failure.why, failure) for failure in facts.read_failures)
        facts = replace(facts, partial=again.partial, read_failures=failures)
    used: dict[str, set[int | str]] = {}
    for route in survey.routes:
        for backend in route.backends:
            if backend.kind == "Service":
                used.setdefault(backend.key, set()).add(backend.port)
    keys = list(used)[:BACKENDS_MAX]
    attempts = [
        pod_ports.read(client, facts, key, used[key], web_requests=web_requests, with_tls=_names_tls(key, survey, facts))
        for key in keys
    ]
    tried = await asyncio.gather(*attempts)
    for key in keys:
        facts = await pending_pods.read(client, facts, key)
    return await with_pods(client, replace(facts, pod_ports=dict(zip(keys, tried, strict=True))))


async def with_pods(client: KubeClient, facts: Facts) -> Facts:
    """Return the facts with all Pods, which are listed only once. If that fails, `environment.pods` stays None."""
    if facts.environment.pods is not None:
        return facts
    return replace(facts, environment=(await environment.read(client, facts)).environment)


def _names_tls(key: str, survey: Survey, facts: Facts) -> bool:
    """Return whether an annotation of a backend's Service, or of an Ingress, names a protocol with TLS."""
    values = [value for route in survey.routes if isinstance(route, Ingress) for value in route.annotations.values()]
    service = facts.service(key)
    if service is not None and service.metadata.annotations:
        values += service.metadata.annotations.values()
    return any(value.lower() in {"https", "grpcs"} for value in values)
