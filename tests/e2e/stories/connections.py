"""Opens connections by the rules of the model's clients, and notes those that break.

A connection that ends with its Pod's container, with the node that it came through, or with its IP is excused.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from ipaddress import ip_address
from typing import Final

from lab.harness.connections import Connection, Connections
from lab.harness.overlap import has_exited
from lab.harness.traffic import INTERVAL_S, Protocol
from tests.e2e.stories.network import source_for
from tests.e2e.stories.site import Service, Site
from tests.support.simulated_cluster.clients import DNS_PORT, GIVE_UP_S, OPEN_EVERY, OPEN_FOR_GOOD, OPEN_MAX, SEND_EVERY

OPEN_S: Final = 0.9
"""Less than the second after which a SYN is repeated."""
EXIT_S: Final = 0.5
"""A process closes its sockets a moment before it is gone."""
SEND_EVERY_S: Final = SEND_EVERY * INTERVAL_S


class StoryConnections:
    def __init__(self, site: Site) -> None:
        self.broken: dict[Service, list[Connection]] = {service: [] for service in site.services}
        self.open: dict[Service, list[Connection]] = {service: [] for service in site.services}
        self._site = site
        self._server_pids: dict[tuple[str, str], int] = {}

    async def run(self) -> None:
        """Run until cancelled."""
        with Connections(self._site.topology, every_s=SEND_EVERY_S, open_s=OPEN_S, give_up_s=GIVE_UP_S, reopen=False) as held:
            async with asyncio.TaskGroup() as group:
                for family, protocol in itertools.cycle(itertools.product((0, 1), (Protocol.TCP, Protocol.UDP))):
                    for service in self.open:
                        address = service.addresses[family]
                        is_dns = service.workload.port == DNS_PORT  # Any Pod can answer a query, so steering keeps no flows.
                        connection = Connection(
                            service.target, address, Protocol.TCP if is_dns else protocol, source_for(address)
                        )
                        held.add(connection)
                        group.create_task(self._follow(service, connection))
                    await asyncio.sleep(OPEN_EVERY * INTERVAL_S)

    async def _follow(self, service: Service, connection: Connection) -> None:
        while not (connection.answered_at or connection.is_over):  # noqa: ASYNC110 - Another thread sets these.
            await asyncio.sleep(INTERVAL_S)
        pids = await self._processes_behind(connection.first_answer)

        def is_excused() -> bool:
            return not pids or connection.ip not in service.addresses or any(map(has_exited, pids))

        others = self.open[service]
        if pids and len(others) >= OPEN_MAX:
            random.choice(others[OPEN_FOR_GOOD:]).closing = True  # noqa: S311 - No secret.
        others.append(connection)
        while not (connection.is_over or is_excused()):  # noqa: ASYNC110 - As above.
            await asyncio.sleep(SEND_EVERY_S)
        others.remove(connection)
        connection.closing = True
        await asyncio.sleep(EXIT_S)
        if connection.is_broken and not is_excused():
            self.broken[service].append(connection)

    async def _processes_behind(self, greeting: str) -> list[int]:
        """Return the PID of the server, and that of the node which has masqueraded the client. Return none if one is gone."""
        if not greeting:
            return []
        pod_name, started_at, source_ip, _ = greeting.split()
        server = pod_name, started_at
        if server not in self._server_pids:
            for pod in await asyncio.to_thread(self._site.pods, pod_name):
                for pid in pod["pids"].values():
                    self._server_pids[server] = pid
        try:
            pids = [self._server_pids[server]]
            for node in self._site.topology.nodes:
                if ip_address(source_ip) in {node.ip, node.ip6}:
                    pid_file = self._site.hosts[node.name].disk / "pid"
                    pids.append(int(pid_file.read_text()))
        except KeyError, FileNotFoundError:
            return []
        return pids
