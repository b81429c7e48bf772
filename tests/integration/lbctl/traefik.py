"""Runs the real Traefik on loopback, against the tests' API server. Each backend answers with its own name."""

from __future__ import annotations

import asyncio
import os
import re
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial

import trustme

from lab.cluster import binaries
from lbctl.routes.url import Url
from metallb_py.kube.objects import SERVICE_NAME_LABEL, RawObject
from metallb_py.kube.resources import INGRESS_CLASSES, PODS, SECRETS, SERVICES, Resource
from tests.support.api_servers import SERVICE_ACCOUNTS, define
from tests.support.controller.cluster import Cluster
from tests.support.ports import free_port
from tests.support.programs import skip_if_missing

LOOPBACK = "127.0.0.1"
GATEWAY_API = "gateway.networking.k8s.io"
DEFAULT = {"namespace": "default"}
_TRAEFIK_KINDS = "IngressRoute IngressRouteTCP IngressRouteUDP Middleware MiddlewareTCP ServersTransport ServersTransportTCP"
KINDS = {
    resource.kind: resource
    for resource in (
        *(
            Resource("traefik.io", "v1alpha1", f"{kind.lower()}s", kind, RawObject)
            for kind in (*_TRAEFIK_KINDS.split(), "TLSOption", "TLSStore", "TraefikService")
        ),
        *(
            Resource(GATEWAY_API, "v1", f"{kind.lower()}s", kind, RawObject)
            for kind in ("Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute")
        ),
        Resource(GATEWAY_API, "v1beta1", "referencegrants", "ReferenceGrant", RawObject),
        Resource(GATEWAY_API, "v1", "backendtlspolicies", "BackendTLSPolicy", RawObject),
        Resource(GATEWAY_API, "v1", "gatewayclasses", "GatewayClass", RawObject, namespaced=False),
    )
}
"""What Traefik watches."""
_TRUSTING = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_TRUSTING.check_hostname = False
_TRUSTING.verify_mode = ssl.CERT_NONE


def definition(resource: Resource[RawObject]) -> dict[str, object]:
    """Return a CRD without a schema, so its objects have to spell out the defaults."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": resource.version, "served": True, "storage": True, "schema": schema, "subresources": {"status": {}}}
    annotations = {"api-approved.kubernetes.io": "unapproved, for a test"}
    return {
        "metadata": {"name": f"{resource.plural}.{resource.group}", "annotations": annotations},
        "spec": {
            "group": resource.group,
            "scope": "Namespaced" if resource.namespaced else "Cluster",
            "names": {"kind": resource.kind, "plural": resource.plural},
            "versions": [version],
        },
    }


class Traefik:
    """Its objects and its process. `ports` are those of its entry points, which are named after their schemes."""

    def __init__(self, cluster: Cluster, stack: AsyncExitStack) -> None:
        self.cluster = cluster
        self.ports = {"http": free_port(), "https": free_port()}
        self._stack = stack

    async def install(self) -> None:
        """Create the CRDs, the classes, the Service, and a Secret for HTTPS listeners."""
        cluster = self.cluster
        await define(cluster.client, *map(definition, KINDS.values()))
        await cluster.add(SERVICE_ACCOUNTS, "default", DEFAULT)
        await cluster.add(INGRESS_CLASSES, "traefik", spec={"controller": "traefik.io/ingress-controller"})
        await cluster.add(KINDS["GatewayClass"], "traefik", spec={"controllerName": "traefik.io/gateway-controller"})
        await cluster.service("traefik", ports=[{"name": name, "port": port} for name, port in self.ports.items()])
        await cluster.write_status("traefik", {"ip": LOOPBACK})
        issued = trustme.CA().issue_cert("*.example.com")
        pair = {"tls.crt": issued.cert_chain_pems[0].bytes().decode(), "tls.key": issued.private_key_pem.bytes().decode()}
        await cluster.add(SECRETS, "certificate", DEFAULT, stringData=pair)

    async def backend(self, name: str) -> str:
        """Start a backend, and return its name. The API server rejects endpoints on loopback, so they go straight to etcd."""
        server = await self._stack.enter_async_context(await asyncio.start_server(partial(_answer, name), LOOPBACK))
        await self.cluster.add(SERVICES, name, DEFAULT, spec={"clusterIP": "None", "ports": [{"name": "http", "port": 80}]})
        endpoint_slice = {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": name, "labels": {SERVICE_NAME_LABEL: name}} | DEFAULT,
            "addressType": "IPv4",
            "endpoints": [{"addresses": [LOOPBACK], "conditions": {"ready": True, "serving": True}}],
            "ports": [{"name": "http", "port": server.sockets[0].getsockname()[1]}],
        }
        await self.cluster.server.store(f"/registry/endpointslices/default/{name}", endpoint_slice)
        return name

    @asynccontextmanager
    async def running(self, *flags: str) -> AsyncIterator[None]:
        """Run the program, and show it as a Pod with the same flags."""
        with skip_if_missing():
            program = binaries.traefik()
        arguments = [
            "--global.checknewversion=false",
            "--global.sendanonymoususage=false",
            "--providers.providersthrottleduration=10ms",
            "--providers.kubernetescrd",
            "--providers.kubernetesgateway",
            "--providers.kubernetesingress.ingressendpoint.publishedservice=default/traefik",
            *(f"--entrypoints.{name}.address={LOOPBACK}:{port}" for name, port in self.ports.items()),
            *flags,
        ]
        spec = {"containers": [{"name": "traefik", "image": "traefik:v3", "args": arguments}]}
        await self.cluster.add(PODS, "traefik", DEFAULT | {"labels": {"app": "traefik"}}, spec=spec)
        environment = {"KUBECONFIG": str(self.cluster.server.kubeconfig), "PATH": os.environ["PATH"]}
        process = await asyncio.create_subprocess_exec(program, *arguments, env=environment, cwd=self.cluster.path)
        try:
            yield
        finally:
            process.kill()
            await process.wait()
        await self.cluster.client.delete(PODS, "traefik", namespace="default")

    async def backend_for(self, url: Url) -> str | None:
        """Return the backend that answers a request, or an empty name for Traefik's own 404. None is anything else."""
        tls = {"ssl": _TRUSTING, "server_hostname": url.host} if url.scheme == "https" else {}
        reader, writer = await asyncio.open_connection(LOOPBACK, url.port, **tls)
        writer.write(f"GET {url.target} HTTP/1.1\r\nHost: {url.authority}\r\n\r\n".encode())
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        writer.transport.abort()
        if head.startswith("HTTP/1.1 404"):
            return ""
        named = re.search(r"Backend: (\S+)", head)
        return named[1] if named else None


async def _answer(name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):  # A route may wrongly send TLS here.
        await reader.readuntil(b"\r\n\r\n")
        writer.write(f"HTTP/1.1 200 OK\r\nBackend: {name}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
