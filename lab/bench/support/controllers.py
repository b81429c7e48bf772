"""Controllers as plain processes, beside an API server that has our CRDs and a pool."""

from __future__ import annotations

import os
import sys
import tempfile
from asyncio.subprocess import Process
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Final

import yaml

from config import crd
from lab.bench.support.api_server import ApiServer, api_server, child
from lab.clients.kubectl import custom_resource
from lab.cluster.handle import SYSTEM
from lab.harness.site import load_balancer
from lab.waiting import until
from metallb_py.kube import objects
from metallb_py.kube.errors import KubeError
from metallb_py.kube.resources import IP_ADDRESS_POOLS, NAMESPACES, SERVICES, Resource

POOL: Final = "10.0.0.0/16"
_CUSTOM_RESOURCES: Final = Resource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", objects.RawObject, namespaced=False
)
_ACCOUNT: Final = "/run/secrets/kubernetes.io/serviceaccount"
"""/var/run, where clients look, is a symlink to /run."""
_MOUNT: Final = (
    f'mount -t tmpfs none /run && mkdir -p {_ACCOUNT} && cp "$0" {_ACCOUNT}/ca.crt && printf %s "$TOKEN" > {_ACCOUNT}/token'
)


class Lab:
    """An API server, and a folder for the controllers' status sockets."""

    def __init__(self, server: ApiServer, path: Path) -> None:
        self.server = server
        self.client = server.client
        self.path = path

    def controller(self, name: str, *flags: str, as_in_pod: bool = False) -> AbstractAsyncContextManager[Process]:
        """Run a controller, with a kubeconfig or else with a ServiceAccount's files. Its status socket has its name."""
        served = self.server.served
        command = [sys.executable, "-m", "controller", f"--namespace={SYSTEM}", f"--pod-name={name}", "--port=0", *flags]
        command += [
            "--health-probe-port=0",
            "--webhook-mode=disabled",
            "--log-level=error",
            f"--status-socket={self.path / name}",
        ]
        if not as_in_pod:
            return child(*command, env=os.environ | {"KUBECONFIG": served["kubeconfig"]})
        host, _, port = served["url"].removeprefix("https://").rpartition(":")
        environment = os.environ | {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port, "TOKEN": served["token"]}
        script = f'{_MOUNT} && unset TOKEN KUBECONFIG && exec "$@"'  # With exec, the PID is the controller's own.
        return child("unshare", "--mount", "sh", "-c", script, served["ca"], *command, env=environment)

    async def create(self, name: str) -> None:
        """Create a Service. It has no node port, because there are only 2,768 of them."""
        await self.client.create(
            SERVICES, load_balancer(name, name, {}, allocateLoadBalancerNodePorts=False), namespace="default"
        )


@asynccontextmanager
async def lab() -> AsyncIterator[Lab]:
    """Yield a new Lab, whose API server has our CRDs, their namespace and a pool."""
    with tempfile.TemporaryDirectory() as folder:
        async with api_server(Path(folder, "api")) as server:
            for text in crd.files().values():
                await server.client.create(_CUSTOM_RESOURCES, yaml.safe_load(text))
            await server.client.create(NAMESPACES, {"metadata": {"name": SYSTEM}})
            pool = custom_resource("IPAddressPool", "default", addresses=[POOL])
            await until(lambda: server.client.create(IP_ADDRESS_POOLS, pool, namespace=SYSTEM), "the CRDs", retry=KubeError)
            yield Lab(server, Path(folder))
