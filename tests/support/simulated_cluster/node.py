"""A node: its power, its processes, and what its kernel keeps beyond their end."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING

from metallb_py.kernel.netlink.routing import ReturnRoute
from tests.support.simulated_cluster.nftables import Packet, Table
from tests.support.simulated_cluster.plan import FIRST, Network
from tests.support.simulated_cluster.switch import Host
from tests.support.simulated_cluster.world import Process, World

if TYPE_CHECKING:
    from config.model import IPAddress
    from metallb_py.kernel.host import HostKernel
    from metallb_py.kernel.local_http import Response
    from speaker.health.service_proxy.kube_proxy import Result
    from tests.support.simulated_cluster.containers import SpeakerContainer
    from tests.support.simulated_cluster.kernel_answers import KernelAnswers
    from tests.support.simulated_cluster.kube_proxy import KubeProxy
    from tests.support.simulated_cluster.kubelet import Kubelet
    from tests.support.simulated_cluster.pods import Pod
    from tests.support.simulated_cluster.tunnel import End

LINK_DELAY_S = 0.08
BURST_BYTES = 1_500_000
BURST_INTERVAL_S = 2


@dataclass(eq=False, slots=True)
class Tracked:
    """A conntrack entry: where a flow was sent. The container is the one that had the Pod's sockets then."""

    pod: Pod
    container: object
    expires_at: float = math.inf


@dataclass
class Quirks:
    """What a test's script may change about a node. No story does."""

    holds_speaker: bool = False
    """Whether the kubelet waits with the next start of a speaker. It starts as soon as this ends."""
    flags: tuple[str, ...] = ()
    """More flags for its speakers."""
    more_gateways: tuple[IPAddress, ...] = ()
    """Default gateways on the first network, besides the router."""
    return_route: ReturnRoute = ReturnRoute.USABLE
    blocks_tunnel: bool = False
    """Whether a firewall drops what comes to the tunnel's port."""
    denies_outgoing: bool = False
    """Whether a firewall drops what the lap's rules send."""
    lacks_vxlan: bool = False
    nft_fails: bool = False
    takes_in_tc: bool = False
    """Whether a tc program takes the traces for Services before nftables, as an eBPF proxy does. Clients are not affected."""
    drops_new_flows: bool = False
    has_sidecar: bool = True
    rejected_ports: tuple[int, ...] = ()
    """The TCP ports at which its firewall answers other nodes with a reset."""
    drops_pod_pings: bool = False
    """Whether NetworkPolicies drop other nodes' pings for its Pods."""
    conntrack_entries: int = 0
    """What nf_conntrack_count says."""
    route_dump_s: float = 0
    """How long it takes to read the main routing table."""
    conntrack_dump_s: float = 0
    """How much longer a dump of conntrack takes."""
    health_check: Callable[[IPAddress], Response | Result] | None = None
    """What every healthCheckNodePort answers at one of the node's IPs, whatever kube-proxy's rules are."""
    kernel: HostKernel | None = None
    """What its speakers get instead of the models in netfilter.py."""


class Node(Host):
    """The flows in `conntrack` are known by their Packet, of which each has one."""

    kubelet: Kubelet
    kube_proxy: KubeProxy

    def __init__(self, world: World, name: str, networks: Collection[Network]) -> None:
        super().__init__(name, networks)
        self.number = int(name.removeprefix("n"))
        self.pod_networks = (f"198.18.{self.number}.0/24", f"2001:db8:198:{self.number}::/64")
        self.boots = 0
        self.booted_at = -math.inf
        """A story begins on hosts that have run for long."""
        self.without_carrier: list[Network] = []
        self.drops_addresses = False
        self.gateways = (FIRST.address("r1", 4), FIRST.address("r1", 6))
        self.tables: dict[str, Table] = {}
        """The speaker's nftables tables, by family."""
        self.guarded_until = -math.inf
        """When the lease of the guard's table ends."""
        self.tunnel: End | None = None
        self.tunnel_tests = 0
        self.conntrack: dict[Packet, Tracked] = {}
        self.conntrack_dumps = 0
        self.kernel_answers: KernelAnswers | None = None
        """The table that answers ARP and NDP between two speakers."""
        self.trace_watchers: list[Callable[[Network, Packet], None]] = []
        """The packet sockets that wait for traces."""
        self.quirks = Quirks()
        self.speaker: SpeakerContainer | None = None
        """The last one that was started."""
        self.routes_late_s = 0.0
        """For how long its next ingress controller is ready without routes."""
        self.speaker_delay_s = 0.0
        """How much longer the next start of a speaker takes."""
        self.watch_stalls = 0
        """How many reasons there are for its speaker's watches to deliver nothing."""
        self.in_maintenance = False
        self._last_start: tuple[int, str] | None = None
        self._world = world
        self._processes: list[Process] = []

    @property
    def is_up(self) -> bool:
        return self.powered and not self.kubelet.shutting_down

    def claim_first_start(self, pod_name: str) -> bool:
        is_first = self._last_start != (self.boots, pod_name)
        self._last_start = (self.boots, pod_name)
        return is_first

    def start_process(self, name: str) -> Process:
        process = Process(self._world, f"{self.name} {name}")
        self._processes.append(process)
        if self.paused:
            process.stop()
        return process

    async def starve_speaker(self, stall_s: float, seconds: float) -> None:
        """For a time, let the speaker run only a tenth as long as it waits. Each wait lasts up to `stall_s`."""
        chance = self._world.chance("starve", self.name)
        ends_at = self._world.now + seconds
        while self.speaker is not None and self._world.now < ends_at:
            process = self.speaker.process
            wait_s = stall_s * chance.uniform(0.7, 1)
            process.stop()
            await asyncio.sleep(wait_s)
            process.resume()
            await asyncio.sleep(wait_s / 10)

    async def receive_bursts(self) -> None:
        """Count the traffic of a video stream on the node's link."""
        while True:
            await asyncio.sleep(BURST_INTERVAL_S)
            self.received_bytes += BURST_BYTES

    def pause(self) -> None:
        self.paused = True
        for process in self._processes:
            process.stop()

    def resume(self) -> None:
        if self.paused:
            self.paused = False
            for process in self._processes:
                process.resume()

    def power_off(self) -> None:
        self.powered = False
        self.paused = False
        self.boots += 1
        for process in self._processes:
            process.kill()
        self._processes.clear()
        self.tables.clear()
        self.guarded_until = -math.inf
        self.tunnel = None
        self.trace_watchers.clear()
        self.kernel_answers = None
        self.conntrack.clear()
