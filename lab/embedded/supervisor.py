"""The embedded cluster's main process: runs the API server, the controller manager, the kubelets and kube-proxy.

`python -m lab up` starts it in the background (lab.supervision.lifecycle) and talks to it through a Unix socket (lab.supervision.control). When it
ends, it removes everything it made; when it is killed, lab.supervision.guardian does that.

A failure of one part of the cluster must not end the lab: telemetry.tasks.supervise restarts the parts.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

from kube.errors import KubeError
from lab.clients.kubeconfig import admin_credentials
from lab.embedded.api_process import ApiServer
from lab.embedded.controllers.manager import Manager
from lab.embedded.kube_proxy.proxier import Proxier
from lab.faults.injector import Injector
from lab.network.topology import Topology
from lab.paths import LabError, Paths
from lab.pods.cache import Cache
from lab.pods.client import LabClient
from lab.pods.kinds import is_ready, node_is_ready
from lab.pods.kubelet import Kubelet, KubeletConfig
from lab.pods.node_status import NodeStatusReporter
from lab.supervision import control
from lab.supervision.base_supervisor import BaseSupervisor
from telemetry.log import get_logger
from telemetry.tasks import supervise

READY_S: Final = 60.0
SLOW_SYNC_S: Final = 0.05
SYNC_BACKOFF: Final = 3.0
"""Once a sync of all nodes' Service rules takes longer than SLOW_SYNC_S, syncs use at most a quarter of the time."""

log = get_logger(__name__)


class Supervisor(BaseSupervisor):
    """A lab with the embedded imitation of Kubernetes."""

    def __init__(self, paths: Paths, plan: Topology, *, api: str, proxy_mode: str) -> None:
        super().__init__(paths, plan)
        self._api = ApiServer(paths, plan, api)
        self._proxies = Proxier(plan, proxy_mode)
        self._kubelets: dict[str, Kubelet] = {}

    async def _run(self, on_ready: Callable[[], None]) -> None:
        try:
            await self._api.start()
            assert self._api.ready is not None
            client = await LabClient.connect(admin_credentials(self._api.ready.kubeconfig), user_agent="lab")
            try:
                await self._run_cluster(client, on_ready)
            finally:
                await client.close()
        finally:
            await self._proxies.close()
            for kubelet in self._kubelets.values():
                await kubelet.power_off()
            if self._api.running is not None:
                await self._api.running.stop(grace_s=2.0)

    async def _run_cluster(self, client: LabClient, on_ready: Callable[[], None]) -> None:
        ready = self._api.ready
        assert ready is not None
        reports = NodeStatusReporter(client, self._topology)
        await reports.register()
        cache = Cache(client)
        config = KubeletConfig(
            self._topology, self._paths.root, self._paths.pods, self._paths.logs, ca=lambda: Path(ready.ca).read_bytes()
        )
        self._kubelets = {node.name: Kubelet(node, config, client) for node in self._topology.nodes}
        self._faults = Injector(
            self._topology,
            self._paths.root,
            self._kubelets,
            self._api,
            lost=self._proxies.forget,
            revived=lambda node: self._revive(node, reports, cache),
        )
        async with self._faults.ready(), asyncio.TaskGroup() as group:
            parts: dict[str, Callable[[], Awaitable[object]]] = {
                "api server": self._api.keep_running,
                "mirror": cache.run,
                "controller manager": Manager(client, cache).run,
                "proxies": lambda: self._write_rules(cache),
                "kubelets look": lambda: self._sync_kubelets(cache),
                "heartbeats": lambda: reports.run(cache.nodes, lambda: self._kubelets.keys() - self._faults.silent()),
                **{f"kubelet {name}": kubelet.run for name, kubelet in self._kubelets.items()},
            }
            tasks = [supervise(group, name, part) for name, part in parts.items()]
            async with control.serving(self._paths, self._handler(lambda: self._status(cache))):
                await self._until_ready(cache)
                log.info("lab_ready", nodes=len(self._topology.nodes), kubeconfig=str(self._paths.kubeconfig))
                on_ready()
                await self._ended.wait()
            for kubelet in self._kubelets.values():
                await kubelet.power_off()
            for task in tasks:
                task.cancel()

    async def _until_ready(self, cache: Cache) -> None:
        changed = cache.listen()
        try:
            async with asyncio.timeout(READY_S):
                while not (cache.synced and len(cache.nodes) >= len(self._topology.nodes)):
                    await changed.wait()
                    changed.clear()
        except TimeoutError:
            raise LabError(f"the API server did not become ready; see {self._paths.supervisor_log}") from None

    # Reactions to changes in the cache.

    async def _sync_kubelets(self, cache: Cache) -> None:
        changed = cache.listen()
        while True:
            await changed.wait()
            changed.clear()
            if cache.pods.synced:
                for kubelet in self._kubelets.values():
                    kubelet.sync_pods(cache.pods.snapshot())

    async def _write_rules(self, cache: Cache) -> None:
        changed = cache.listen()
        written: tuple[object, object] = (None, None)
        while True:
            await changed.wait()
            changed.clear()
            if cache.services.synced and cache.slices.synced:
                services, slices = cache.services.snapshot(), cache.slices.snapshot()
                powered = [name for name, kubelet in self._kubelets.items() if kubelet.powered]
                if written[0] is services and written[1] is slices and self._proxies.are_written(powered):
                    continue
                began = time.monotonic()
                await self._proxies.write(services.values(), slices.values(), powered)
                written = services, slices
                if (
                    took := time.monotonic() - began
                ) > SLOW_SYNC_S:  # There are many Services; leave time for the rest of the cluster.
                    await asyncio.sleep(SYNC_BACKOFF * took)

    # Control requests.

    async def _revive(self, node: str, reports: NodeStatusReporter, cache: Cache) -> None:
        """Bring a node back: report its state, start its Pods, write its Service rules."""
        if node not in self._faults.silent():
            with contextlib.suppress(KubeError):  # The heartbeat repeats it until the API server answers.
                await reports.renew(node)
                await reports.report(self._topology.node(node))
            await self._kubelets[node].report()
        cache.wake()

    def _status(self, cache: Cache) -> dict[str, Any]:
        pids = {key: names for kubelet in self._kubelets.values() for key, names in kubelet.pids().items()}
        api = self._api.ready
        nodes = cache.nodes.snapshot()
        return {
            "api": {"url": api.url if api else "", "pid": self._api.running.pid if self._api.running else None},
            "nodes": {
                name: {
                    "powered": kubelet.powered,
                    "ready": any(node.metadata.name == name and node_is_ready(node) for node in nodes.values()),
                }
                for name, kubelet in self._kubelets.items()
            },
            "pods": [
                {
                    "namespace": pod.metadata.namespace,
                    "name": pod.metadata.name,
                    "node": pod.spec.node_name,
                    "ip": pod.status.pod_ip,
                    "phase": pod.status.phase,
                    "ready": is_ready(pod),
                    "pids": pids.get(pod.key, {}),
                    "directory": str(self._paths.pods / pod.metadata.uid),
                }
                for pod in sorted(cache.pods.snapshot().values(), key=lambda pod: pod.key)
            ],
            "services": [
                {
                    "namespace": service.metadata.namespace,
                    "name": service.metadata.name,
                    "type": service.spec.type,
                    "cluster_ip": service.spec.cluster_ip,
                    "addresses": [each.ip for each in service.status.load_balancer.ingress or ()],
                }
                for service in sorted(cache.services.snapshot().values(), key=lambda service: service.key)
            ],
        }
