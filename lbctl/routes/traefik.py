"""What Traefik's flags say about its entry points, and about the routes that it reads. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Final

from lbctl.facts.model import PodInfo
from lbctl.routes.flags import common_flags, values_of
from lbctl.routes.model import Ingress, IngressRoute
from metallb_py.kube.objects import Service

ROUTER: Final = "traefik.ingress.kubernetes.io/router"
CRD_PROVIDER: Final = "providers.kubernetescrd"
INGRESS_PROVIDER: Final = "providers.kubernetesingress"
_INTERNAL_ENTRY_POINT: Final = "traefik"
_PROGRAM: Final = re.compile(r"(.*[/-])?traefik(-hub)?([:@][^/]*)?")
"""Its image or command, but not traefik/whoami or traefik-forward-auth."""
_TCP_ADDRESS: Final = re.compile(r".*:(\d{1,5})(?:/tcp)?", re.IGNORECASE)


def is_traefik(pod: PodInfo) -> bool:
    """Return whether a Pod runs Traefik."""
    return any(_PROGRAM.fullmatch(word) for word in (*pod.images, *pod.arguments[:1]))


class Settings:
    """The static configuration of some Pods. If it comes from a file or from variables, it is not `known`."""

    def __init__(self, pods: Iterable[PodInfo] | None) -> None:
        self._flags = common_flags(pods or ())
        self.known = any(name.startswith("providers.") for name in self._flags)
        self.ports: dict[str, int] = {}
        """The TCP ports of the entry points, by their names in lower case."""
        for flag, value in self._flags.items():
            name = re.fullmatch(r"entrypoints\.([^.]+)\.address", flag)
            address = _TCP_ADDRESS.fullmatch(value)
            if name and address:
                self.ports[name[1]] = int(address[1])

    def is_on(self, option: str) -> bool:
        """Return whether a flag turns an option on, as any flag below it does too."""
        is_named = any(f"{flag}.".startswith(f"{option}.") for flag in self._flags)
        return is_named and self._flags.get(option, "").lower() != "false"

    def entry_point_at(self, ports: Collection[int]) -> str:
        """Return the entry point on one of the Pods' ports; empty if none is known."""
        return next((name for name, port in self.ports.items() if port in ports), "")

    def entry_points_of(self, route: Ingress | IngressRoute) -> list[str]:
        """Return the entry points that a route names, or else the default ones."""
        defaults = [name for name in self.ports if self.is_on(f"entrypoints.{name}.asdefault")]
        return named_entry_points(route) or defaults or [name for name in self.ports if name != _INTERNAL_ENTRY_POINT]

    def redirects(self, entry_point: str) -> bool:
        """Return whether an entry point answers every request with a redirect."""
        return self.is_on(f"entrypoints.{entry_point}.http.redirections")

    def scheme_of(self, route: Ingress | IngressRoute, entry_point: str) -> str:
        """Return the only scheme with which an entry point serves a route."""
        return "https" if asks_for_tls(route) or self.is_on(f"entrypoints.{entry_point}.http.tls") else "http"

    def obstacle(self, route: IngressRoute) -> tuple[str, str] | None:
        """Return why an IngressRoute is not served, and the remedy."""
        if not self.known:
            return None
        if not self.is_on(CRD_PROVIDER):
            return "this Traefik reads no IngressRoutes", f"Start it with --{CRD_PROVIDER}."
        watched = values_of(self._flags.get(f"{CRD_PROVIDER}.namespaces", ""))
        if watched and route.namespace not in watched:
            advice = f"Change its --{CRD_PROVIDER}.namespaces, or move the IngressRoute."
            return f"the controller watches only namespace {', '.join(watched)}", advice
        own_class = self._flags.get(f"{CRD_PROVIDER}.ingressclass", "")
        classes = values_of(own_class) if own_class else ["traefik", ""]
        if classes and route.class_name not in classes:
            advice = f"Annotate it with kubernetes.io/ingress.class: {classes[0]}, or change --{CRD_PROVIDER}.ingressclass."
            return f"this Traefik takes only IngressRoutes of class {classes[0]}", advice
        existing = {flag.split(".")[1] for flag in self._flags if flag.startswith("entrypoints.")}
        wanted = named_entry_points(route)
        if existing and wanted and {*existing, _INTERNAL_ENTRY_POINT}.isdisjoint(wanted):
            text = f"Traefik has no entry point {', '.join(wanted)}; it has {', '.join(sorted(existing))}"
            return text, "Correct spec.entryPoints."
        return None

    def backend_obstacle(self, route: IngressRoute, service: Service) -> tuple[str, str] | None:
        """Return why an IngressRoute may not use a Service, and the remedy."""
        needed = {}
        if service.metadata.namespace != route.namespace:
            needed["allowcrossnamespace"] = "in another namespace"
        if service.spec.type == "ExternalName":
            needed["allowexternalnameservices"] = "an ExternalName Service"
        for option, what in needed.items():
            if self.is_on(CRD_PROVIDER) and not self.is_on(f"{CRD_PROVIDER}.{option}"):
                return f"it is {what}, which this Traefik does not allow", f"Start Traefik with --{CRD_PROVIDER}.{option}=true."
        return None


def named_entry_points(route: Ingress | IngressRoute) -> list[str]:
    """Return the entry points that a route names, in lower case."""
    if isinstance(route, IngressRoute):
        return [name.lower() for name in route.entry_points]
    return values_of(route.annotations.get(f"{ROUTER}.entrypoints", "").lower())


def asks_for_tls(route: Ingress | IngressRoute) -> bool:
    """Return whether a route is only for HTTPS. The spec.tls of an Ingress only supplies certificates."""
    if isinstance(route, IngressRoute):
        return route.has_tls
    has_options = any(key.startswith(f"{ROUTER}.tls.") for key in route.annotations)
    return route.annotations.get(f"{ROUTER}.tls", str(has_options)).lower() == "true"
