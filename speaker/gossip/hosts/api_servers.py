"""Makes the speaker's client leave an API server whose node has died, instead of waiting for its connections to time out.

Behind the `kubernetes` Service, a load balancer or a proxy, nobody can tell which server a connection leads to. So all of them
are replaced, but only if the node runs an API server. A false alarm costs one TLS handshake for each watch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from config.model import NodeName
from metallb_py.kernel.timer import wait_until
from metallb_py.kube.client import KubeClient
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide.peer_table import Host, PeerTable
from speaker.gossip.hosts.host_watch import CHECKERS
from speaker.inputs.stores import Stores

DELAY_S: Final = 0.5
"""The delay before reconnecting.

Announcements and rules come first. They need no API server, and would have to share the CPU with the handshakes.
"""
SPEAKERS_PER_SECOND: Final = 50
"""The cluster-wide rate of reconnections.

The speakers reconnect in the order of their names, to spare the remaining servers. Those that mark Pods come first.
"""


class DeadApiServers:
    """Reconnects the Kubernetes client when a node that runs an API server dies.

    Keep run() running, and call wake() when `peers` has changed. A node counts as dead when its host is silent or,
    without `hosts_are_watched`, when its speaker is declared dead.
    """

    def __init__(self, client: KubeClient, peers: PeerTable, stores: Stores, log: Logger, *, hosts_are_watched: bool) -> None:
        self._client = client
        self._peers = peers
        self._stores = stores
        self._log = log
        self._hosts_are_watched = hosts_are_watched
        self._wake = asyncio.Event()

    def wake(self) -> None:
        """Make run() check for newly dead nodes."""
        self._wake.set()

    async def run(self) -> None:
        """Reconnect to the API once for each API server's node that dies, until cancelled.

        Speakers reconnect one after another, and skip it if the node is back by then.
        """
        loop = asyncio.get_running_loop()
        handled: dict[NodeName, float] = {}
        while True:
            self._wake.clear()
            deaths = self._deaths()
            handled = {node: died_at for node, died_at in handled.items() if deaths.get(node) == died_at}
            new = [node for node in deaths if node not in handled]
            servers = [node for node in new if self._stores.runs_api_server(node)]
            due_at = None
            if servers:
                due_at = min(deaths[node] for node in servers) + DELAY_S + self._turn_s()
            if due_at is not None and loop.time() >= due_at:
                self._log.info("api_server_lost", nodes=sorted(servers), consequence="all API connections are replaced")
                self._client.reconnect()
                due_at = None
            if due_at is None:
                handled = dict(deaths)
            await wait_until(self._wake, due_at)

    def _deaths(self) -> Mapping[NodeName, float]:
        """Return since when each dead node has counted as dead."""
        if not self._hosts_are_watched:
            return self._peers.deaths()
        if self._peers.is_alone():  # This node is probably cut off, and its connections will work again when that ends.
            return {}
        return {node: self._peers[node].silent_at for node in self._peers.with_host(Host.SILENT)}

    def _turn_s(self) -> float:
        """Return how long this speaker waits for those before it by name to reconnect."""
        rank = sum(name < self._peers.me for name in self._peers.members)
        return 0.0 if rank <= CHECKERS else rank / SPEAKERS_PER_SECOND
