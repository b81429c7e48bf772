"""A speaker's CPU time for one new Service among many.

The API server is real, and so is one speaker of each checkout, and of MetalLB if METALLB_BIN is set. They see the same
Services. Each is another node of the cluster, sees stubs in place of the others, and announces an equal share. The idle rate
is subtracted.
"""

from __future__ import annotations

import argparse
import asyncio
import uuid
from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Address
from typing import Final

from lab.bench.support import documents, large_site, table
from lab.bench.support.crowd import POD_IPS, POOL, Crowd, address_of, name_of
from lab.bench.support.installs import METALLB, add_checkouts_option, installs_of
from lab.bench.support.large_site import LargeSite, Speaker
from lab.bench.support.speaker_meter import Meter
from lab.cluster import downloads
from lab.scenarios.many_services import for_each
from lab.waiting import until
from speaker.decide.election import elect

DOWNLOAD: Final = downloads.for_api_server
prepare: Final = large_site.enter_own_namespaces
FIRST_REAL: Final = 1
"""The number of the first node with a real speaker. Node 0 has none, because the stubs send their gossip in its name."""
SERVICES_MAX: Final = 5000
"""With more Services, a node would run out of pool IPs whose election it wins."""
METALLB_SERVICES_MAX: Final = 1000
"""With more, MetalLB needs minutes to write its first status objects."""
QUIET_S: Final = 3.0
ROUNDS: Final = 8
"""Each speaker wins this many of the new Services."""
PAUSE_S: Final = 0.25
"""Between two new Services, so that no speaker handles them together."""
IDLE_S: Final = 10.0


class Services:
    """Creates Services with one endpoint, whose IPs the nodes with a real speaker win in turn."""

    def __init__(self, lab: LargeSite, nodes: int) -> None:
        self.created = 0
        self._lab = lab
        self._nodes = [name_of(number) for number in range(nodes)]
        self.winners = self._nodes[FIRST_REAL:]
        self._addresses = {node: self._won_by(node) for node in self.winners}

    def _won_by(self, node: str) -> Iterator[IPv4Address]:
        return (address for address in POOL.hosts() if node in elect(address, self._nodes, {}, 1))

    async def add_nodes(self) -> None:
        """Create the Nodes, and their speakers' Pods."""
        for number, node in enumerate(self._nodes):
            await self._lab.add_node(node, str(address_of(number)))

    async def add(self, pause_s: float = 0) -> None:
        """Create one more Service, and then pause."""
        number = self.created
        self.created += 1
        node = self.winners[number % len(self.winners)]
        endpoint = documents.endpoint(str(POD_IPS[1 + number]), node, f"web-{number}", str(uuid.uuid4()))
        await self._lab.add_service("default", f"web-{number}", [endpoint], str(next(self._addresses[node])), "Cluster")
        await asyncio.sleep(pause_s)


async def run(options: argparse.Namespace) -> None:
    """Print a table for each size.

    The speakers start before the Services exist. Otherwise they would take their IPs from the stubs, and keep forwarding rules
    for all of them, because a stub never says that it has drained.
    """
    installs = [install for kind in (*large_site.FLAGS, METALLB) for install in installs_of(kind, options.checkouts)]
    nodes = FIRST_REAL + len(installs)
    lab = LargeSite(None, "new-service", nodes)
    services = Services(lab, nodes)
    async with lab.running(str(POOL), services.add_nodes):
        hosts = [host.name for host in lab.topology.nodes]
        for number, install in enumerate(installs, FIRST_REAL):
            await Crowd(lab, lab.topology.netns(hosts[number]), number, nodes, install.kind).start()
        meter = Meter(lab)
        async with asyncio.TaskGroup() as starting:
            for number, install in enumerate(installs, FIRST_REAL):
                address = str(address_of(number))
                speaker = Speaker(lab, install.kind, hosts[number], name_of(number), address, install.folder)
                starting.create_task(meter.start(str(install), speaker))
        for size in sorted(options.services):
            for install in installs:
                is_too_many = install.kind == METALLB and size > METALLB_SERVICES_MAX
                if is_too_many and str(install) in meter.speakers:
                    meter.drop(str(install))
            await for_each(range(services.created, size), lambda _: services.add())
            columns = await _columns(lab, meter, services)
            print(table.by_column(f"{size} Services, of which each speaker announces 1/{len(installs)}", columns), flush=True)
        meter.end()


async def _writes_have_ended(lab: LargeSite) -> bool:
    async def resource_version() -> str:
        listed = await lab.call("GET", f"{large_site.CUSTOM}/servicel2statuses?limit=1")
        return str(listed["metadata"]["resourceVersion"])

    before = await resource_version()
    await asyncio.sleep(QUIET_S)
    return await resource_version() == before


async def _columns(lab: LargeSite, meter: Meter, services: Services) -> dict[str, dict[str, object]]:
    """Measure the speakers, once they have caught up."""
    for column in meter.columns.values():
        column.clear()
    await until(partial(_writes_have_ended, lab), "the speakers' status objects and Events", timeout_s=900)
    for speaker in meter.speakers.values():
        speaker.new_lines()
    await meter.idle(IDLE_S)
    await meter.events("a new Service", partial(services.add, PAUSE_S), ROUNDS * len(services.winners))
    columns = {}
    for name, speaker in meter.speakers.items():
        # On a busy host the stubs answer late, and the reaction to that would count as well.
        suspicions = sum(line.get("msg") == "member_suspected" for line in speaker.new_lines())
        columns[name] = meter.columns[name] | {"false suspicions, which spoil the result": suspicions}
    return columns


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    sizes = range(SERVICES_MAX + 1)
    parser.add_argument(
        "--services", nargs="+", type=int, choices=sizes, metavar=f"..{SERVICES_MAX}", default=[100, 1000, 5000]
    )
    add_checkouts_option(parser)
