"""Tries the TCP ports of a Service's Pods with the user's own credentials, and reads which ports the Pods declare.

There are two ways into a Pod. A port-forward connects to localhost inside it, and sends nothing. The API server's proxy
connects to the Pod's IP, as kube-proxy does, but sends `GET /`. So it is used only for web ports, and where localhost has
refused. Any port behind a route counts as a web port.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from http import HTTPStatus
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from lbctl.documents.trees import at
from lbctl.facts.api import try_list
from lbctl.facts.model import Attempt, Facts, PodPort
from lbctl.grouping import grouped
from metallb_py.kube import port_forward
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError
from metallb_py.kube.objects import Service, ServicePort
from metallb_py.kube.resources import NETWORK_POLICIES, PODS
from metallb_py.kube.transport import Request

PODS_MAX: Final = 3
"""How many Pods are tried for each port of a Service with many ports. With fewer ports, each gets more."""
PORTS_MAX: Final = 8
ROUTED_MAX: Final = 20
_SERVICES_AT_ONCE: Final = 4
LIMIT_S: Final = 1.0
"""How long an attempt may take. Many networks do not let the API server reach the Pods."""
WEB_PORTS: Final = frozenset({80, 443, 8080, 8443})
_REFUSED: Final = "connection refused"
_NOT_HTTP: Final = ("malformed HTTP", "EOF", "connection reset")
"""What the API server reports about a server that accepts the connection, but does not speak HTTP."""
_NOT_TLS: Final = ("HTTP response to HTTPS client", "does not look like a TLS handshake")


class _Backend(NamedTuple):
    """A ready Pod behind a port of a Service."""

    port: ServicePort
    pod: str
    node: str
    address: str
    number: int


class _Reply(NamedTuple):
    """The result of a request through the API server. `status` is the Pod's own, if it has sent one."""

    attempt: Attempt
    status: int | None = None
    lacks_tls: bool = False

    @property
    def understood(self) -> bool:
        """Whether the Pod speaks the request's protocol. An HTTPS server answers plain HTTP with 400, or not at all."""
        return self.status not in {None, HTTPStatus.BAD_REQUEST}


async def read(
    client: KubeClient,
    facts: Facts,
    key: str,
    used: Collection[int | str] = (),
    *,
    web_requests: bool = True,
    with_tls: bool = False,
) -> tuple[PodPort, ...]:
    """Try the Pods behind the ports of the Service `key`, as far as the user may; return a result for each Pod and port.

    Without `web_requests`, a web port too gets a request only if localhost has refused.
    `used` has the numbers and names of the ports that routes use. If empty, all ports are tried, given an external IP.
    `with_tls` says that a route may use TLS to them, although their numbers and names do not suggest it.
    """
    service = facts.service(key)
    if service is None or not (used or service.status.load_balancer.ingress):
        return ()
    namespace = service.metadata.namespace
    ports = service.spec.ports or ()
    if used:
        ports = tuple(port for port in ports if port.port in used or port.name in used)
    ports = ports[:PORTS_MAX]
    pods_per_port = PODS_MAX * PORTS_MAX // max(1, len(ports))
    backends = [backend for port in ports for backend in _spread_over_nodes(service, port, facts)[:pods_per_port]]
    names = sorted({backend.pod for backend in backends})
    documents = await asyncio.gather(*(_pod(client, namespace, name) for name in names))
    pods = dict(zip(names, documents, strict=True))
    attempts = [
        _try(
            client, namespace, backend, pods[backend.pod], web_requests=web_requests, behind_route=bool(used), with_tls=with_tls
        )
        for backend in backends
    ]
    tried = await asyncio.gather(*attempts)
    is_refused = any(result.on_ip is Attempt.REFUSED for result in tried)
    # NetworkPolicies are read only if they may explain a refusal, or may see a node's IP in place of the client's.
    hides_clients = web_requests and not used and service.spec.external_traffic_policy != "Local"
    if not tried or not (is_refused or hides_clients):
        return tuple(tried)
    policies = await try_list(client, NETWORK_POLICIES, namespace)
    results = []
    for result in tried:
        applicable = () if at(pods[result.pod], "spec.hostNetwork", default=False) else policies or ()
        results.append(replace(result, may_be_filtered=is_refused and policies != (), policies=applicable))
    return tuple(results)


def suggests_tls(port: ServicePort) -> bool:
    """Return whether a port's number or name stands for HTTPS, which is enough for Traefik to use it."""
    return port.port == 443 or port.name.startswith("https")


def only_routed(facts: Facts) -> list[str]:
    """Return the Services that only BGP advertises."""
    routed = {announcement.service for announcement in facts.bgp or ()}
    return sorted(key for key in routed if not facts.about(key).layer2)


async def read_routed(client: KubeClient, facts: Facts) -> Mapping[str, tuple[PodPort, ...]]:
    """Try the ports of the first Services that only BGP advertises, because no speaker can probe their IPs."""
    keys = only_routed(facts)[:ROUTED_MAX]
    slots = asyncio.Semaphore(_SERVICES_AT_ONCE)

    async def in_turn(key: str) -> tuple[PodPort, ...]:
        async with slots:
            return await read(client, facts, key, web_requests=False)

    tried = await asyncio.gather(*map(in_turn, keys))
    return dict(zip(keys, tried, strict=True))


def _spread_over_nodes(service: Service, port: ServicePort, facts: Facts) -> list[_Backend]:
    """Return the port's Pods, one of each node first. A dual-stack Pod counts once."""
    by_pod: dict[str, _Backend] = {}
    for backend in _backends(service, port, facts):
        by_pod.setdefault(backend.pod, backend)
    by_node = grouped((backend.node, backend) for _, backend in sorted(by_pod.items()))
    return [backend for turn in zip_longest(*by_node.values()) for backend in turn if backend is not None]


def _backends(service: Service, port: ServicePort, facts: Facts) -> Iterator[_Backend]:
    slices = sorted(facts.about(service.key).slices, key=lambda endpoint_slice: endpoint_slice.address_type)
    for endpoint_slice in slices:
        numbers = {(entry.name or "", entry.protocol or "TCP"): entry.port for entry in endpoint_slice.ports or ()}
        number = numbers.get((port.name, port.protocol))
        if not number:
            continue
        for endpoint in endpoint_slice.endpoints or ():
            pod = endpoint.target_ref
            if pod is None or pod.kind != "Pod" or pod.namespace not in {"", service.metadata.namespace}:
                continue
            if endpoint.is_ready and endpoint.addresses:
                yield _Backend(port, pod.name, endpoint.node_name or "", endpoint.addresses[0], number)


async def _pod(client: KubeClient, namespace: str, name: str) -> Mapping[str, Any]:
    """Return a Pod; empty if it cannot be read."""
    try:
        pod = await client.get(PODS.raw(), name, namespace)
    except KubeError:
        return {}
    return pod.document


def _declared(pod: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the container ports of a Pod and its sidecars, as 53/UDP."""
    spec: Mapping[str, Any] = pod.get("spec") or {}
    ports = []
    for container in (*spec.get("containers", ()), *spec.get("initContainers", ())):
        ports += [f"{port['containerPort']}/{port.get('protocol', 'TCP')}" for port in container.get("ports", ())]
    return tuple(dict.fromkeys(ports))


async def _try(
    client: KubeClient,
    namespace: str,
    backend: _Backend,
    pod: Mapping[str, Any],
    *,
    web_requests: bool,
    behind_route: bool,
    with_tls: bool,
) -> PodPort:
    port = backend.port
    labels = at(pod, "metadata.labels", dict[str, str]())
    result = PodPort(
        f"{port.port}/{port.protocol}", backend.pod, backend.number, _declared(pod), address=backend.address, labels=labels
    )
    if port.protocol != "TCP":
        return result
    is_web_port = behind_route or port.port in WEB_PORTS or port.name.startswith("http")
    if is_web_port and web_requests:
        on_localhost = asyncio.create_task(_on_localhost(client, namespace, backend))
        plain = await _on_ip(client, namespace, backend)
        result = replace(result, on_ip=plain.attempt)
        if result.on_ip is not Attempt.ACCEPTED:
            return replace(result, on_localhost=await on_localhost)
        on_localhost.cancel()  # The port works, and the port-forward would only wait for a refusal.
        await asyncio.wait([on_localhost])
        may_get_tls = with_tls or suggests_tls(port)
        if behind_route and (may_get_tls or not plain.understood):
            secure = await _on_ip(client, namespace, backend, "https")
            return replace(result, only_https=secure.understood and not plain.understood, only_http=secure.lacks_tls)
        return result
    result = replace(result, on_localhost=await _on_localhost(client, namespace, backend))
    if result.on_localhost is Attempt.REFUSED:
        plain = await _on_ip(client, namespace, backend)
        return replace(result, on_ip=plain.attempt)
    return result


async def _on_localhost(client: KubeClient, namespace: str, backend: _Backend) -> Attempt:
    try:
        await port_forward.connect(client, namespace, backend.pod, backend.number, limit_s=LIMIT_S)
    except Forbidden:
        return Attempt.FORBIDDEN
    except KubeError as error:
        return Attempt.REFUSED if _REFUSED in error.message and not _is_about_kubelet(error) else Attempt.NO_RESULT
    return Attempt.ACCEPTED


def _is_about_kubelet(error: KubeError) -> bool:
    """Return whether the error is about the way to the kubelet, and not about the connection inside the Pod."""
    return "forward" not in error.message or "no response from" in error.message


async def _on_ip(client: KubeClient, namespace: str, backend: _Backend, scheme: str = "") -> _Reply:
    name = f"{scheme}:{backend.pod}" if scheme else backend.pod
    path = f"{PODS.path(namespace=namespace, name=name)}:{backend.number}/proxy/"
    try:
        async with asyncio.timeout(LIMIT_S), client.stream(Request("GET", path, follows_redirects=False), 2 * LIMIT_S):
            return _Reply(Attempt.ACCEPTED, HTTPStatus.OK)
    except TimeoutError:
        return _Reply(Attempt.NO_RESULT)
    except KubeError as error:
        if error.reason:  # The error is the API server's: the Pod's own error page has no reason.
            return _Reply(_from_proxy(error, backend), lacks_tls=any(words in error.message for words in _NOT_TLS))
        return _Reply(Attempt.ACCEPTED, error.status) if 300 <= error.status < 500 else _Reply(Attempt.NO_RESULT)


def _from_proxy(error: KubeError, backend: _Backend) -> Attempt:
    """Return what an error of the API server shows about the Pod's port."""
    if isinstance(error, Forbidden):
        return Attempt.FORBIDDEN
    host = f"[{backend.address}]" if ":" in backend.address else backend.address
    if _REFUSED in error.message and f" {host}:{backend.number}:" in error.message:  # The proxy may dial the other IP family.
        return Attempt.REFUSED
    connected = "dial" not in error.message and any(words in error.message for words in _NOT_HTTP)
    return Attempt.ACCEPTED if connected else Attempt.NO_RESULT
