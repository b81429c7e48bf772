"""Finds and judges the Middlewares through which Traefik passes the requests of a route. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests.results import failed, some, unread
from lbctl.documents.trees import at, objects_at
from lbctl.routes import traefik
from lbctl.routes.controllers import Controller
from lbctl.routes.flags import values_of
from lbctl.routes.model import Ingress, IngressRoute, Route, Survey
from lbctl.routes.parse import is_in_old_group, middleware_reference
from metallb_py.kube.objects import RawObject

MIDDLEWARE: Final = "middleware"
ALLOW_LISTS: Final = ("ipAllowList", "ipWhiteList")
_OF_CRD: Final = "@kubernetescrd"
_KNOWN_OPTIONS: Final = {
    "addPrefix": {"prefix"},
    "chain": {"middlewares"},
    "compress": set(),
    "forwardAuth": {"address", "trustForwardHeader", "authResponseHeaders", "authRequestHeaders"},
    "headers": {"customResponseHeaders", "frameDeny", "contentTypeNosniff", "stsSeconds", "stsIncludeSubdomains", "stsPreload"},
    "redirectScheme": {"scheme", "permanent"},
    "stripPrefix": {"prefixes"},
    **{name: {"sourceRange"} for name in ALLOW_LISTS},
}
"""The types of Middleware, with the options that are known to work or that a hop judges."""


class Chain:
    """The Middlewares of a route, with the members of chains.

    `specs` has those that Traefik loads, by key. `hops` says what is wrong or not checked. `opaque` are the references whose
    definition lbctl cannot see.
    """

    def __init__(self, route: Route, controller: Controller, survey: Survey) -> None:
        self.specs: dict[str, Mapping[str, Any]] = {}
        self.hops: list[Hop] = []
        self.opaque: list[str] = []
        self._survey = survey
        self._settings = traefik.Settings(controller.pods)
        if controller.product in {"traefik", ""} and not traefik.has_nginx_class(route):
            for reference in dict.fromkeys(self._references(route)):
                self._add(reference)

    def _references(self, route: Route) -> Iterator[str]:
        """Yield each as namespace/name or as name@provider."""
        if isinstance(route, Ingress):
            for name in values_of(route.annotations.get(f"{traefik.ROUTER}.middlewares", "")):
                yield name if "@" in name else f"{name}@kubernetes"
        for reference in (reference for rule in route.rules for reference in rule.middlewares):
            if isinstance(route, IngressRoute) and self._may_not_cross(route.namespace, reference):
                advice = f"Use a Middleware of its own namespace by name, or start Traefik with --{traefik.CROSS_NAMESPACE}."
                self._fail(f"this Traefik allows no reference to {reference} from namespace {route.namespace}", advice)
            else:
                yield reference
        if isinstance(route, Ingress | IngressRoute):
            for name in self._settings.entry_points_of(route):
                for reference in self._settings.middlewares_at(name):
                    self._cannot_see(reference, f"lbctl does not follow {reference} of the entry point {name}")

    def _may_not_cross(self, namespace: str, reference: str) -> bool:
        is_local = reference.startswith(f"{namespace}/")
        crosses = reference.endswith(_OF_CRD) or ("@" not in reference and not is_local)
        return crosses and self._settings.is_on(traefik.CRD_PROVIDER) and not self._settings.is_on(traefik.CROSS_NAMESPACE)

    def _add(self, reference: str, within: tuple[str, ...] = ()) -> None:
        name, _, provider = reference.partition("@")
        if provider not in {"", "kubernetes", "kubernetescrd"}:
            self._cannot_see(reference, f"{reference} is defined outside the cluster's objects")
            return
        named = [raw for raw in self._survey.middleware_objects if reference in {raw.key, _traefik_name(raw.key)}]
        if named:
            self._load(min(named, key=is_in_old_group), within)
        elif self._survey.middlewares is None:
            self.opaque.append(reference)
            self.hops.append(unread(MIDDLEWARE, "Middlewares"))
        elif provider:
            advice = f"Create the Middleware, and write it as NAMESPACE-NAME{_OF_CRD}."
            self._fail(f"Traefik has no middleware {reference.removesuffix('@kubernetes')}", advice)
        elif name not in self._survey.middlewares:
            self._fail(f"Middleware {name} does not exist", "Create it, or correct its name and namespace.")

    def _load(self, raw: RawObject, within: tuple[str, ...]) -> None:
        """Record a Middleware and the members of its chain. `within` are the chains that lead to it, to detect a cycle."""
        if raw.key in within:
            self._fail(f"Middleware {raw.key} is a member of its own chain", "Remove it from there.")
        if raw.key in self.specs:
            return
        spec = at(raw.document, "spec", dict[str, Any]())
        namespace = raw.metadata.namespace
        if obstacle := self._settings.why_unread(traefik.CRD_PROVIDER, "Middleware", namespace, is_old=is_in_old_group(raw)):
            self._fail(f"Middleware {raw.key}: {obstacle[0]}", obstacle[1])
            return
        self.specs[raw.key] = spec
        unknown = [*_unknown_options(spec), *self._settings.unknown_flags(traefik.CRD_PROVIDER)]
        if is_in_old_group(raw) and self._settings.version is None:
            unknown.append("its old API group")
        for member in objects_at(spec, "chain.middlewares"):
            reference = middleware_reference(member, namespace)
            if self._may_not_cross(namespace, reference):  # Only some versions check that.
                unknown.append(f"its reference to {reference}")
            self._add(reference, (*within, raw.key))
        if unknown:
            self.hops.append(Hop(MIDDLEWARE, State.NOT_TESTED, f"Middleware {raw.key}: lbctl does not check {some(unknown)}"))

    def _cannot_see(self, reference: str, text: str) -> None:
        self.opaque.append(reference)
        self.hops.append(Hop(MIDDLEWARE, State.NOT_TESTED, text))

    def _fail(self, text: str, advice: str) -> None:
        self.hops.append(failed(MIDDLEWARE, "LB206", text, f"{advice} Until then, Traefik drops the rules that use it."))


def _traefik_name(key: str) -> str:
    return re.sub(r"[^a-z0-9]+", "-", key) + _OF_CRD


def _unknown_options(spec: Mapping[str, Any]) -> Iterator[str]:
    if len(spec) != 1:
        yield "a spec without exactly one type"
    for name in spec:
        options = at(spec, name, dict[str, Any]())
        is_empty = not any(options.values()) and name != "compress"
        if name not in _KNOWN_OPTIONS or is_empty:
            yield name
        else:
            yield from (f"{name}.{option}" for option in options if option not in _KNOWN_OPTIONS[name])
