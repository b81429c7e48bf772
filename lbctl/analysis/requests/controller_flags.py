"""What the command lines of ingress-nginx and Traefik say about an Ingress. Of other controllers nothing is claimed. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from lbctl.analysis.findings import Finding
from lbctl.routes.controllers import Controller
from lbctl.routes.flags import common_flags, values_of
from lbctl.routes.model import Gateway, Ingress, Survey

_PROVIDER: Final = "providers.kubernetesingress"
_TRAEFIK_PUBLISH: Final = f"{_PROVIDER}.ingressendpoint.publishedservice"
_ROUTER: Final = "traefik.ingress.kubernetes.io/router"
EXTERNAL_NAMES: Final = f"{_PROVIDER}.allowexternalnameservices"


def _flags(controller: Controller) -> Mapping[str, str]:
    """Return the controller's flags; none if Traefik's imitation of ingress-nginx may serve an Ingress in spite of them."""
    flags = common_flags(controller.pods or ())
    return {} if any(name.startswith(f"{_PROVIDER}nginx") for name in flags) else flags


def _has_provider(flags: Mapping[str, str]) -> bool:
    return flags.get(_PROVIDER) != "false" and any(name.startswith(_PROVIDER) for name in flags)


def published_service(controller: Controller, entry: Ingress | Gateway) -> str:
    """Return the Service whose address the controller writes to an Ingress; empty if that is unknown."""
    flags = _flags(controller)
    keys = values_of(flags.get("publish-service") or flags.get(_TRAEFIK_PUBLISH, ""))
    return keys[0] if keys and isinstance(entry, Ingress) else ""


def fixed_addresses(controller: Controller) -> list[str]:
    """Return the addresses that the controller is told to publish, such as a router's."""
    flags = _flags(controller)
    return values_of(flags.get("publish-status-address") or flags.get(f"{_PROVIDER}.ingressendpoint.ip", ""))


def publish_setting(controller: Controller, entry: Ingress | Gateway, service: str) -> str:
    """Return the end of a sentence that says how the controller publishes a Service's address."""
    is_traefik = controller.product == "traefik"
    if isinstance(entry, Gateway):
        return ", with --providers.kubernetesgateway.statusaddress.service.name and .namespace" if is_traefik else ""
    if is_traefik:
        return f", with --{_TRAEFIK_PUBLISH} set to {service}"
    return f", as ingress-nginx does with --publish-service={service}"


def refuses_external_names(controller: Controller) -> bool:
    """Return whether the controller is a Traefik that ignores ExternalName Services, as it does by default."""
    flags = _flags(controller)
    return _has_provider(flags) and flags.get(EXTERNAL_NAMES, "false") == "false"


def obstacles(controller: Controller, ingress: Ingress, survey: Survey) -> Iterator[Finding]:
    """Yield the settings with which the controller ignores an Ingress."""
    flags = _flags(controller)
    for flag in ("watch-namespace", f"{_PROVIDER}.namespaces"):
        watched = values_of(flags.get(flag, ""))
        if watched and ingress.namespace not in watched:
            advice = f"Change its --{flag}, or move the Ingress."
            yield Finding("LB206", f"the controller watches only namespace {', '.join(watched)}", advice)
    if _has_provider(flags):
        yield from _traefik_class(flags, ingress)
        yield from _entry_points(flags, ingress)
        yield from _middlewares(ingress, survey)
    elif any(name.startswith("providers.") for name in flags) and not ingress.addresses:
        yield Finding("LB206", "this Traefik reads no Ingresses", f"Start it with --{_PROVIDER}.")


def _traefik_class(flags: Mapping[str, str], ingress: Ingress) -> Iterator[Finding]:
    served = values_of(flags.get(f"{_PROVIDER}.ingressclass", ""))
    if served and ingress.wanted_class not in served and not ingress.addresses:
        advice = f"Give the Ingress that class, or change --{_PROVIDER}.ingressclass."
        yield Finding("LB206", f"this Traefik takes only Ingresses of class {served[0]}", advice)


def _entry_points(flags: Mapping[str, str], ingress: Ingress) -> Iterator[Finding]:
    existing = {name.split(".")[1] for name in flags if name.startswith("entrypoints.")}
    wanted = values_of(ingress.annotations.get(f"{_ROUTER}.entrypoints", "").lower())
    if existing and wanted and {*existing, "traefik"}.isdisjoint(wanted):
        text = f"Traefik has no entry point {', '.join(wanted)}; it has {', '.join(sorted(existing))}"
        yield Finding("LB206", text, f"Correct the annotation {_ROUTER}.entrypoints.")


def _middlewares(ingress: Ingress, survey: Survey) -> Iterator[Finding]:
    if survey.middlewares is None:
        return
    existing = {_words(key) for key in survey.middlewares}
    for reference in values_of(ingress.annotations.get(f"{_ROUTER}.middlewares", "")):
        name, _, provider = reference.partition("@")
        if not provider or (provider == "kubernetescrd" and _words(name) not in existing):
            advice = f"Create the Middleware, and write it as NAMESPACE-NAME@kubernetescrd in {_ROUTER}.middlewares."
            yield Finding("LB206", f"Traefik has no middleware {reference}", advice)


def named_middlewares(ingress: Ingress, keys: Iterable[str]) -> list[str]:
    """Return those of these Middlewares that an Ingress names."""
    references = values_of(ingress.annotations.get(f"{_ROUTER}.middlewares", ""))
    named = {_words(reference.removesuffix("@kubernetescrd")) for reference in references}
    return sorted(key for key in keys if _words(key) in named)


def _words(name: str) -> str:
    """Return a name without punctuation, which Traefik rewrites."""
    return "".join(filter(str.isalnum, name))
