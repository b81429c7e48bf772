"""Keeps this node's end of the tunnel set up, tests it, and sums up what is known in a TunnelState."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from config.model import NodeName
from metallb_py.kernel.timer import wait_until
from speaker.decide.steering_facts import SteeringFacts
from speaker.decide.world import World
from speaker.steering.forwarding.tunnel.device import OpenTunnel
from speaker.steering.forwarding.tunnel.layout import Layout, layout_of, unplugged_subnets
from speaker.steering.forwarding.tunnel.peer_tests import PERIOD_S, PeerTests, TunnelVerdict
from speaker.steering.forwarding.tunnel.return_routes import ReturnRoutes
from speaker.steering.forwarding.tunnel.state import DEVICE, PORT, TunnelState, has_tunnel, mac_of
from speaker.steering.rule_loading.environment import Environment

STARTING: Final = "it is starting"
BLOCKED: Final = (
    f"no other node answers through the tunnel; open UDP port {PORT} between the nodes, and allow outgoing packets on {DEVICE}"
)


class Tunnel:
    """This node's end of the tunnel. It calls `changed` whenever its `state` changes.

    Keep run() running, call follow() with each snapshot, and close `device` at the end.
    The start-up check ends with the first tests, after half a second at most. They need no memberlist, so a speaker knows
    which nodes it reaches before it joins. `connect_rules` fits the lap's rules, which answer tests, to a layout and a device.
    """

    def __init__(
        self,
        world: World,
        changed: Callable[[], None],
        environment: Environment,
        open_tunnel: OpenTunnel,
        connect_rules: Callable[[Layout, int], Awaitable[None]],
    ) -> None:
        self._connect_rules = connect_rules
        self._watched: Collection[NodeName] = ()
        self.state = TunnelState(problem=STARTING)
        self._check_done = environment.checks.register("the tunnel")
        self._world = world
        self._changed = changed
        self.device = open_tunnel(self._answered)
        self._now = asyncio.get_running_loop().time
        self._started = asyncio.Event()
        self._wake = asyncio.Event()
        self._tests = PeerTests()
        self._return_routes = ReturnRoutes(environment.host, gateway_in_doubt=self._has_lost_routers)
        self._inputs: tuple[object, ...] = ()
        """The parts of the snapshot from which the layout was computed."""
        self._layout: Layout | None = None
        self._nodes_by_mac: dict[bytes, NodeName] = {}
        self._configure_at = 0.0
        """When to compare the kernel with the layout again. That also notices a new MTU."""
        self._is_set_up = False
        self.error = STARTING
        """Why the last attempt to set it up has failed."""

    def follow(self, world: World) -> None:
        """Store a new snapshot. Call it once the caches have synced."""
        before = self._world
        self._world = world
        self._started.set()
        if world.cluster.config.broken_pools:  # An invalid pool's IPs come from the Services, which `_inputs` lacks.
            self._inputs = ()
        if not self._inputs or world.cluster is not before.cluster or world.links is not before.links:
            self._wake.set()

    def watch(self, nodes: Collection[NodeName]) -> None:
        """Set the nodes whose speaker is silent or gone while their host answers."""
        if nodes != self._watched:
            self._watched = nodes
            self._wake.set()

    def test(self, nodes: Collection[NodeName]) -> None:
        """Test these nodes at once, because new flows are about to depend on them."""
        self._tests.repeat(nodes, self._now())
        self._wake.set()

    def restore(self) -> None:
        """Check at once whether the tunnel's tables are still there."""
        self._return_routes.due_at = 0.0
        self._wake.set()

    async def run(self) -> None:
        """Keep the tunnel set up and tested until cancelled."""
        try:
            await self._started.wait()
            while True:
                self._wake.clear()
                self._update_layout()
                self._tests.follow(self._nodes_by_mac.values(), self._world.cluster.members or (), self._watched, self._now())
                if self._return_routes.due_at <= self._now():
                    await self._check()
                if self._configure_at <= self._now():
                    await self._configure()
                next_test_at = self._test() if self._is_set_up else math.inf
                self._update_state()
                if self.error or self._tests.is_settled:
                    self._check_done()
                await wait_until(self._wake, min(self._return_routes.due_at, next_test_at))
        finally:
            self._check_done()  # An error here must not keep the speaker from joining.

    def _update_layout(self) -> None:
        world = self._world
        inputs = (world.cluster.config, world.cluster.nodes, world.links)
        if inputs == self._inputs:
            return
        self._inputs = inputs
        self._nodes_by_mac = {mac_of(node): name for name, node in world.cluster.nodes.items() if name != world.me}
        layout = layout_of(world)
        if layout is not None and self._layout is not None and layout.versions - self._layout.versions:
            self._tests.repeat(layout.macs, self._now())  # A firewall may treat the new IP version differently.
        if layout != self._layout:
            self._layout = layout
            self._configure_at = 0.0

    async def _check(self) -> None:
        """Check the routes to the clients, and renew the lease. A failed set-up is retried here too."""
        layout = self._layout
        versions = {span.first.version for span, _ in layout.arrivals} if layout is not None and layout.peers else set()
        await self._return_routes.check(versions, self._now())
        try:
            is_intact = self.device.renew()
        except OSError:  # configure() names the cause.
            is_intact = False
        if self.error or not is_intact:
            self._configure_at = 0.0

    async def _configure(self) -> None:
        self._configure_at = self._now() + PERIOD_S
        if self._layout is None:
            self.error = f"the Node {self._world.me} has no IP address, which the tunnel needs"
            return
        try:
            await self._connect_rules(self._layout, await self.device.configure(self._layout))
            self._is_set_up = True
            self.error = ""
        except OSError as error:
            self.error = str(error)

    def _test(self) -> float:
        """Ask the nodes that are due, and return when the next one is."""
        cluster = self._world.cluster
        for node in self._tests.take_due(self._now(), lambda node: has_tunnel(node, cluster)):
            if node in cluster.nodes:
                self.device.ask(mac_of(cluster.nodes[node]))
        return self._tests.wake_at

    def _answered(self, mac: bytes) -> None:
        node = self._nodes_by_mac.get(mac)
        if node is not None and self._tests.answered(node, self._now()):
            self._wake.set()

    def _has_lost_routers(self) -> bool:
        """Return whether all this node's BGP sessions are down. Its gateway may then be gone too."""
        health = self._world.cluster.health.get(self._world.me)
        return health is not None and bool(health.peers_down) and not health.bgp

    def _update_state(self) -> None:
        world = self._world
        open_to = self._tests.having(TunnelVerdict.OPEN, TunnelVerdict.MISSING)
        is_blocked = not open_to and self._tests.having(TunnelVerdict.BLOCKED)
        steering_facts = SteeringFacts(
            has_tunnel=self._is_set_up,
            unnumbered=() if self._layout is None else self._layout.unnumbered,
            unrouted=self._return_routes.lacking,
            unplugged=unplugged_subnets(world),
        )
        closed_to = self._tests.having(TunnelVerdict.BLOCKED, TunnelVerdict.ABSENT)
        missing = self._tests.having(TunnelVerdict.MISSING)
        state = TunnelState(open_to, closed_to, missing, self.error or (BLOCKED if is_blocked else ""), steering_facts)
        if state != self.state:
            self.state = state
            self._changed()
