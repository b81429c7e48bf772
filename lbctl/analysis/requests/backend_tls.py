"""Finds a backend that speaks only HTTPS, while its controller sends plain HTTP. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests.results import failed
from lbctl.analysis.services.pod_ports import name_of
from lbctl.facts.model import Facts
from lbctl.routes.controllers import Controller
from lbctl.routes.model import Ingress, Route
from metallb_py.kube.objects import Service, ServicePort

PROTOCOL: Final = "protocol"
_TRAEFIK_SCHEME: Final = "traefik.ingress.kubernetes.io/service.serversscheme"
_NGINX_SETTINGS: Final = ("/backend-protocol", "/ssl-passthrough", "/ssl-services", "-snippet", "-snippets")
"""The endings of the annotations with which nginx may use TLS."""


def protocol(
    route: Route, controllers: Sequence[Controller], service: Service, port: ServicePort, facts: Facts
) -> Iterator[Hop]:
    """Yield a hop if every Pod that was tried speaks only HTTPS."""
    pods = [pod for pod in facts.pod_ports.get(service.key, ()) if pod.port == name_of(port)]
    if not pods or not all(pod.only_https for pod in pods):
        return
    text = f"Pod {pods[0].pod} speaks only HTTPS on {pods[0].target}"
    advice = _missing_setting(route, controllers[0], service, port) if isinstance(route, Ingress) else ""
    if advice:
        yield failed(PROTOCOL, "LB212", f"{text}, but the controller sends plain HTTP", advice)
    else:
        yield Hop(PROTOCOL, State.NOT_TESTED, f"{text}, so the controller must use TLS and accept its certificate")


def _missing_setting(ingress: Ingress, controller: Controller, service: Service, port: ServicePort) -> str:
    """Return how to make the controller use TLS; empty unless it is known not to."""
    is_traefik = controller.product == "traefik"
    if is_traefik and _traefik_uses_tls(service, port):
        return ""
    if is_traefik and "nginx" not in ingress.wanted_class:  # For that class, it reads nginx's annotations.
        return (
            f"Annotate Service {service.key} with {_TRAEFIK_SCHEME}: https, and let Traefik trust the Pod's certificate. "
            "Or let the application serve plain HTTP."
        )
    is_set = any(key.endswith(_NGINX_SETTINGS) and value.upper() != "HTTP" for key, value in ingress.annotations.items())
    if controller.product in {"traefik", "nginx"} and not is_set:
        return f"Annotate {ingress} for TLS to the backend: for ingress-nginx, nginx.ingress.kubernetes.io/backend-protocol: HTTPS."
    return ""


def _traefik_uses_tls(service: Service, port: ServicePort) -> bool:
    annotations = service.metadata.annotations or {}
    return annotations.get(_TRAEFIK_SCHEME) == "https" or port.port == 443 or port.name.startswith("https")
