"""What runs in the Pods: a server, or a whole speaker. Also the controller, which runs on no node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from controller import run as controller
from controller import settings as controller_settings
from speaker import settings as speaker_settings
from speaker.edges import Edges
from speaker.health.service_proxy.proxy_client import ProxyClient
from speaker.processes.spawner import SENTINEL_PORT
from speaker.run import Speaker
from tests.support.simulated_cluster import netfilter, sockets, tunnel
from tests.support.simulated_cluster.api import ApiServer
from tests.support.simulated_cluster.gossip import Gossip, GossipSockets
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import FIRST, PRE_STOP_S
from tests.support.simulated_cluster.pods import SPEAKER_LABELS, SYSTEM, Pod
from tests.support.simulated_cluster.programs import Sidecar
from tests.support.simulated_cluster.switch import Host
from tests.support.simulated_cluster.world import Process, World

RECOMMENDED_FLAGS: Final = ("--fast-failover", "--fast-failover-scope=All", "--traffic-steering")
CONTROLLER_FLAGS: Final = ("--port=0", "--health-probe-port=0", "--status-socket=", "--webhook-mode=disabled")


class ServerContainer:
    """It serves from its start until PRE_STOP_S after it is told to stop."""

    def __init__(self, world: World, pod: Pod) -> None:
        self._process = pod.node.start_process(pod.name)
        self._process.at_exit.append(partial(world.note, "Pod", f"{pod} stops listening"))
        self._process.at_exit.append(partial(self._close_sockets, pod.node))
        self.has_closed_sockets = False
        """Whether its peers were told of its exit, as they are unless the node was off or cut off."""
        world.note("Pod", f"{pod} listens")

    def _close_sockets(self, node: Node) -> None:
        self.has_closed_sockets = node.powered and not node.dead_links

    @property
    def exited(self) -> bool:
        return self._process.exited

    def is_ready(self) -> bool:
        return True

    def terminate(self) -> None:
        self._process.after(PRE_STOP_S, self.kill)

    def kill(self) -> None:
        self._process.kill()


class SpeakerContainer:
    """A speaker as it is shipped, with the simulation's edges. It is also their HTTP server, for the kubelet and scripts."""

    def __init__(self, pod: Pod, sidecar: Sidecar, api: ApiServer, gossip: Gossip, flags: Sequence[str]) -> None:
        place = sidecar.place
        self.pod = pod
        self.process = place.process
        self.sidecar = sidecar
        self.terminated = False
        self.speaker: Speaker | None = None
        self._world = place.world
        self._stop = asyncio.Event()
        self._not_ready: Callable[[], str] = lambda: "it is starting"
        own_flags = [
            f"--node-name={pod.node.name}",
            f"--pod-name={pod.name}",
            f"--ml-bindaddr={FIRST.address(pod.node.name, 4)}",
            f"--ml-labels={','.join(map('='.join, SPEAKER_LABELS.items()))}",
        ]
        settings = speaker_settings.read([*own_flags, *flags, *pod.node.quirks.flags], {})
        self.process.at_exit.append(partial(self._world.note, self.process.name, "has exited"))
        self.process.spawn(self._run(settings, self._edges(sidecar, api, gossip)))
        self._world.note(self.process.name, "starts")

    def _edges(self, sidecar: Sidecar, api: ApiServer, gossip: Gossip) -> Edges:
        place = sidecar.place
        node = place.node
        return Edges(
            api=api.client(place.process, node, lambda: node.watch_stalls),
            kube_proxy=ProxyClient(node.kube_proxy.get),
            gossip=partial(GossipSockets, gossip, node, place.process),
            http_server=self._http_server,
            links=netfilter.Links(place.world, node),
            kernel=node.quirks.kernel or netfilter.host_kernel(place.world, place.switch, node),
            uptime_s=lambda: place.world.now - node.booted_at,
            claim_first_start=lambda: node.claim_first_start(self.pod.name),
            packet_socket=partial(sockets.NeighborSocket, place),
            request_tap=sockets.EmptyTap,
            forwarding_check_sockets=partial(sockets.ForwardingCheckProbes, place),
            tunnel=partial(tunnel.Device, place),
            host_probes=partial(sockets.HostPings, place),
            ping_pod=partial(sockets.PodPing, place),
            ping_bridge=partial(sockets.BridgePing, place),
            programs=sidecar,
            programs_can_bind_to_device=lambda: True,
            router_probes=sidecar.connect,
            source_towards=lambda *_: None,
        )

    async def _run(self, settings: speaker_settings.Settings, edges: Edges) -> None:
        try:
            self.speaker = Speaker(settings, edges, SYSTEM)
            await self.speaker.serve(self._stop)
        finally:
            self.process.kill()

    def _http_server(self, *_: object, not_ready: Callable[[], str], status: Callable[[], Any], **__: Any) -> SpeakerContainer:
        self._not_ready = not_ready
        self.get_status = status
        return self

    async def run(self) -> None:
        """Serve HTTP."""

    @property
    def exited(self) -> bool:
        return self.process.exited

    def why_not_ready(self) -> str:
        return self._not_ready()

    def is_ready(self) -> bool:
        return not self.process.closed and not self._not_ready()

    def accepts(self, port: int) -> bool:
        """Return whether one of the Pod's containers listens on a TCP port."""
        if port == SENTINEL_PORT:
            has_booted_since = self.pod.sandbox_boot != self.pod.node.boots
            return self.sidecar.has_sidecar() and not (has_booted_since or self.sidecar.is_stopping)
        return not self.exited

    def terminate(self) -> None:
        """Stop the Pod as its kubelet does."""
        self.sidecar.has_socket = False
        self.terminate_with_host()

    def terminate_with_host(self) -> None:
        """Send SIGTERM to both containers."""
        self.sidecar.is_stopping = True
        self.terminate_alone()

    def terminate_alone(self) -> None:
        self.terminated = True
        self._world.note(self.process.name, "gets SIGTERM")
        self._stop.set()

    def kill(self) -> None:
        """Kill both containers. `process.kill()` is a crash of the speaker alone."""
        self.sidecar.is_stopping = True
        self.process.kill()


def start_controller(world: World, api: ApiServer, host: Host) -> Process:
    process = Process(world, "controller")
    settings = controller_settings.settings([*CONTROLLER_FLAGS, f"--namespace={SYSTEM}", "--pod-name=controller"], {})
    process.spawn(controller.serve(settings, api.client(process, host), asyncio.Event()))
    return process
