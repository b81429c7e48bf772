"""Finds a controller and a backend of which one speaks HTTPS, and the other plain HTTP. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests.results import failed
from lbctl.analysis.services.pod_ports import name_of
from lbctl.facts.model import Facts, PodPort
from lbctl.facts.pod_ports import suggests_tls
from lbctl.routes.controllers import Controller
from lbctl.routes.model import Ingress, Route
from metallb_py.kube.objects import Service, ServicePort

PROTOCOL: Final = "protocol"
_TRAEFIK_SCHEME: Final = "traefik.ingress.kubernetes.io/service.serversscheme"
_NGINX_PROTOCOL: Final = "nginx.ingress.kubernetes.io/backend-protocol"
_NGINX_SETTINGS: Final = ("/backend-protocol", "/ssl-passthrough", "/ssl-services", "-snippet", "-snippets")
"""The endings of the annotations with which nginx may use TLS."""


def protocol(
    route: Route, controllers: Sequence[Controller], service: Service, port: ServicePort, facts: Facts
) -> Iterator[Hop]:
    """Yield a hop if every Pod that was tried speaks only HTTPS, or only plain HTTP although it may get TLS."""
    pods = [pod for pod in facts.pod_ports.get(service.key, ()) if pod.port == name_of(port)]
    if pods and controllers and all(pod.only_http for pod in pods):
        yield from _plain_backend(route, controllers[0], service, port, pods[0])
    if not pods or not all(pod.only_https for pod in pods):
        return
    text = f"Pod {pods[0].pod} speaks only HTTPS on {pods[0].target}"
    advice = _missing_setting(route, controllers[0], service, port) if isinstance(route, Ingress) else ""
    if advice:
        yield failed(PROTOCOL, "LB212", f"{text}, but the controller sends plain HTTP", advice)
    else:
        yield Hop(PROTOCOL, State.NOT_TESTED, f"{text}, so the controller must use TLS and accept its certificate")


def _plain_backend(route: Route, controller: Controller, service: Service, port: ServicePort, pod: PodPort) -> Iterator[Hop]:
    text = f"Pod {pod.pod} speaks only plain HTTP on {pod.target}"
    is_traefik = controller.product == "traefik"
    rename = f"Give that port of Service {service.key} another number than 443, and a name that does not start with https"
    if not isinstance(route, Ingress):
        if is_traefik and suggests_tls(port):
            hint = f"Traefik uses TLS for such a port, unless a scheme or appProtocol says otherwise. {rename}."
            yield Hop(PROTOCOL, State.NOT_TESTED, text, hint=hint)
    elif is_traefik and "nginx" not in route.wanted_class:
        if _traefik_uses_tls(service, port):
            advice = f"Annotate Service {service.key} with {_TRAEFIK_SCHEME}: http, or lead it to the Pods' HTTPS port."
            yield failed(
                PROTOCOL, "LB217", f"{text}, but Traefik uses TLS for port {name_of(port)} {port.name}".strip(), advice
            )
    elif controller.product in {"traefik", "nginx"} and route.annotations.get(_NGINX_PROTOCOL, "").upper() in {
        "HTTPS",
        "GRPCS",
    }:
        advice = f"Remove the annotation {_NGINX_PROTOCOL} from {route}, or name the Pods' HTTPS port in its rule."
        yield failed(PROTOCOL, "LB217", f"{text}, but the controller uses TLS", advice)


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
        return f"Annotate {ingress} for TLS to the backend: for ingress-nginx, {_NGINX_PROTOCOL}: HTTPS."
    return ""


def _traefik_uses_tls(service: Service, port: ServicePort) -> bool:
    annotations = service.metadata.annotations or {}
    scheme = annotations.get(_TRAEFIK_SCHEME)
    return scheme == "https" if scheme else suggests_tls(port)
