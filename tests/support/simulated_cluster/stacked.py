"""A stacked control plane: API servers that die with their nodes, the connections to them, and the controllers' leader.

Each of these nodes has an API server, a member of etcd and a kube-controller-manager. All servers show the same objects.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.story import Layout
from tests.support.simulated_cluster.switch import FIRST_RETRANSMISSION_S, LONGEST_WAIT_S, Host, Switch, loss_between
from tests.support.simulated_cluster.world import World

QUICKEST_START_S: Final = 4.0
START_S: Final = 30.0
"""The range of the time from a boot until the node's etcd and API server answer."""
DIAL_S: Final = 3.0
"""How long it takes until a connection to a silent server has failed."""
RENEW_S: Final = 10.0
LEASE_S: Final = (15.0, 17.0)
"""A leader gives up if it cannot renew its lease for RENEW_S. Another takes over when the lease has run out."""
ENDPOINT_S: Final = (15.0, 25.0)
"""How long a silent server stays an endpoint of the Service `kubernetes`."""


@dataclass(eq=False)
class Connection:
    """A TCP connection to the API server of a node. Its client gives up when it has been silent for `hang_s`."""

    client: Host
    server: Node
    boots: int
    hang_s: float
    silent_since: float | None = None
    has_ended: bool = False
    on_end: list[Callable[[], object]] = field(default_factory=list)


class StackedControlPlane:
    """`endpoints` are those of the Service `kubernetes`. `on_endpoints` and `on_new_leader` are called after a change."""

    def __init__(self, world: World, switch: Switch, nodes: Mapping[str, Node], layout: Layout) -> None:
        self.members = [nodes[name] for name in layout.control_plane]
        self.endpoints = tuple(self.members)
        self.on_endpoints: Callable[[], None] = lambda: None
        self.on_new_leader: Callable[[], None] = lambda: None
        self._world = world
        self._switch = switch
        self._leader: Node | None = self.members[0]
        self._first_choice = nodes.get(layout.watched)
        self._running = list(self.members)
        self._serving = list(self.members)
        """Those that reach a majority of etcd."""
        self._connections: list[Connection] = []
        switch.listeners.append(self._follow)
        world.spawn(self._elect())
        for member in self.members:
            world.spawn(self._keep_endpoint(member))

    @property
    def is_available(self) -> bool:
        return bool(self._serving)

    @property
    def is_running(self) -> bool:
        """Whether a majority of the servers runs, even if nobody reaches them."""
        return 2 * len(self._running) > len(self.members)

    @property
    def has_leader(self) -> bool:
        return self._leader in self._serving

    @property
    def is_settled(self) -> bool:
        """Whether there is a leader, and no connection of a running node hangs."""
        hanging = [connection for connection in self._connections if connection.silent_since is not None]
        return self.has_leader and not any(connection.client.powered for connection in hanging)

    # The servers.

    def boot(self, node: Node) -> None:
        if node in self.members and node not in self._running:
            start_s = self._world.chance("API server start", node.name).uniform(QUICKEST_START_S, START_S)
            self._world.after(start_s, self._start, node, node.boots)

    def _start(self, node: Node, boots: int) -> None:
        if boots == node.boots:
            self._running.append(node)
            self._follow()

    def shut_down(self, node: Node) -> None:
        """Stop a node's control plane. Its API server closes its connections on SIGTERM."""
        for connection in list(self._connections):
            if connection.server is node:
                self.close(connection)
        if node in self._running:
            self._running.remove(node)
            self._follow()

    def _follow(self) -> None:
        self._running = [node for node in self._running if node.powered]
        serving = [node for node in self._running if self._has_quorum(node)]
        if serving != self._serving:
            self._serving = serving
            self._first_choice = None
            self._world.note("API server", f"answers on {', '.join(map(str, serving)) or 'no node'}")
        for connection in self._connections:
            if self._carries(connection):
                connection.silent_since = None
            elif connection.silent_since is None:
                connection.silent_since = self._world.now
                self._world.after(connection.hang_s, self._give_up, connection, self._world.now)

    def _has_quorum(self, node: Node) -> bool:
        reached = [other for other in self._running if self._are_linked(node, other)]
        return 2 * len(reached) > len(self.members)

    def _are_linked(self, host: Host, other: Host) -> bool:
        is_one_way = 1 in {loss_between(host, other), loss_between(other, host)}
        return self._switch.passes(host, other) and not is_one_way

    def _answers(self, server: Node, client: Host) -> bool:
        return server in self._serving and self._are_linked(client, server)

    async def _keep_endpoint(self, node: Node) -> None:
        """The servers themselves write these endpoints, so that needs no leader."""
        world = self._world
        while True:
            await world.until(lambda: node not in self._serving)
            if await world.until(lambda: node in self._serving, world.chance("endpoint", node.name).uniform(*ENDPOINT_S)):
                continue
            await world.until(lambda: self.is_available)
            self._set_endpoints([other for other in self.endpoints if other is not node])
            await world.until(lambda: node in self._serving)
            self._set_endpoints([*self.endpoints, node])

    def _set_endpoints(self, nodes: Sequence[Node]) -> None:
        self.endpoints = tuple(nodes)
        self.on_endpoints()
        self._world.changed()

    async def _elect(self) -> None:
        world = self._world
        chance = world.chance("leader")
        while True:
            boots = self._leader.boots
            await world.until(lambda: not self.has_leader)
            expires_at = world.now + chance.uniform(*LEASE_S)
            is_back = await world.until(lambda: self.has_leader, RENEW_S)
            if is_back and boots == self._leader.boots:
                continue
            self._leader = None
            await asyncio.sleep(expires_at - world.now)
            await world.until(lambda: self.is_available)
            self._leader = chance.choice(self._serving)
            self.on_new_leader()
            world.note(self._leader.name, "leads kube-controller-manager")

    # Connections.

    def behind_load_balancer(self) -> Sequence[Node]:
        """Return the servers to which a load balancer with health checks leads."""
        return self._serving

    async def connect(self, client: Host, servers: Sequence[Node], hang_s: float) -> Connection | None:
        """Connect to any of some servers. Return None if that one is silent."""
        if self._first_choice in servers:
            servers = [self._first_choice]
        server = self._world.chance("API server", client.name).choice(servers) if servers else None
        if not await self._world.until(lambda: self._answers(server, client), DIAL_S):
            return None
        connection = Connection(client, server, server.boots, hang_s)
        self._connections.append(connection)
        return connection

    async def exchange(self, connection: Connection) -> bool:
        """Wait until a segment has got through, and return True; or until the connection has ended."""
        client = connection.client
        server = connection.server
        wait_s = FIRST_RETRANSMISSION_S
        while not connection.has_ended:
            if self._carries(connection) and not self._switch.loses_exchange(client, server):
                return True
            await self._world.until(lambda: connection.has_ended, wait_s)
            wait_s = min(2 * wait_s, LONGEST_WAIT_S)
        return False

    def close(self, connection: Connection) -> None:
        if connection.has_ended:
            return
        connection.has_ended = True
        self._connections.remove(connection)
        for action in connection.on_end:
            action()
        if connection.silent_since is not None or not connection.server.is_up:
            self._world.wake()

    def _carries(self, connection: Connection) -> bool:
        return connection.boots == connection.server.boots and self._answers(connection.server, connection.client)

    def _give_up(self, connection: Connection, silent_since: float) -> None:
        if connection.silent_since == silent_since:
            self.close(connection)
