"""Takes a daemon through the phases of one dimension at one size."""

from __future__ import annotations

import asyncio
import gc
import tracemalloc
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from itertools import count
from statistics import median
from typing import Final, NamedTuple

import msgspec

from config.model import NodeName
from lab.bench.scale.dimensions import inputs
from lab.bench.scale.dimensions.daemons import Controller, Daemon, Speaker
from lab.bench.scale.dimensions.inputs import NODES, SURVIVORS, Burst, Dimension
from lab.bench.scale.dimensions.loop import Meter, MeteredLoop
from metallb_py.kube.auth import Access, Credentials
from metallb_py.kube.client import KubeClient
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.resources import ENDPOINT_SLICES

SETTLE_S: Final = 10.0
"""In virtual time, long enough for repeated announcements and for a dead node's connections to be given up."""
SMALL_CHANGES: Final = 7


class Phase(StrEnum):
    """What is measured, in this order."""

    ARRIVAL = "arrival"
    REST = "at rest"
    UNRELATED = "unrelated change"
    NODE_DEATH = "a node dies"
    UNRELATED_AFTER_DEATH = "unrelated, node dead"
    RULE_CHANGE = "Pod change, node dead"
    """A small Service with a Pod on the dead node changes. Traffic steering then rewrites the rules of all such Services."""
    DELETION = "deletion"


class Cost(NamedTuple):
    """The work of a phase, and of its longest turn of the event loop, in the unit of the meter."""

    total: float
    longest_turn: float


@dataclass(frozen=True)
class Setup:
    """A daemon in one mode. The controller allocates alike in all modes and installs, and has more to validate with BGP."""

    name: str
    bgp: bool
    create: Callable[[KubeClient], Daemon]
    route_failover: bool = False


SETUPS: Final = (
    Setup("controller", True, Controller),
    Setup("basic, layer 2", False, lambda client: Speaker(client, recommended=False)),
    Setup("basic, BGP", True, lambda client: Speaker(client, recommended=False)),
    Setup("default, layer 2", False, lambda client: Speaker(client, recommended=True)),
    Setup("default, BGP", True, lambda client: Speaker(client, recommended=True)),
    Setup("default, route failover", True, lambda client: Speaker(client, recommended=True), route_failover=True),
)


class Run:
    """A running daemon. Each method returns the cost of each turn of its loop."""

    def __init__(self, loop: MeteredLoop, daemon: Daemon) -> None:
        self.daemon = daemon
        self._loop = loop
        self._versions = count(10, 10)  # The controller's writes get the versions in between.

    def wait(self, seconds: float = SETTLE_S) -> list[float]:
        """Let virtual time pass."""
        turns = self._loop.run_for(seconds)
        assert not self.daemon.failures.report().total, self.daemon.failures.report()
        return turns

    def put(self, burst: Burst) -> list[float]:
        """Deliver each object in a turn of its own, and let the daemon react to all of them at once."""
        turns = []
        for document in burst:
            if document["kind"] in self.daemon.watches:
                version = next(self._versions)
                metadata = document["metadata"] | {"resourceVersion": str(version), "generation": version}
                encoded = msgspec.json.encode(document | {"metadata": metadata})
                self._loop.call_soon(self._decode, document["kind"], encoded)
                turns.append(self._loop.run_for(0)[0])
        if nodes := [document["metadata"]["name"] for document in burst if document["kind"] == "Node"]:
            self.daemon.join(nodes)
        self._loop.call_soon(self.daemon.dirty.set)
        return turns + self.wait(0)

    def _decode(self, kind: str, encoded: bytes) -> None:
        resource, store, fingerprint = self.daemon.watches[kind]
        store.put(resource.decode(encoded), fingerprint)

    def delete(self, burst: Burst) -> list[float]:
        """Delete these objects at once."""
        for document in burst:
            if watch := self.daemon.watches.get(document["kind"]):
                watch.store.delete(ObjectKey("{namespace}/{name}".format_map(document["metadata"])))
        self._loop.call_soon(self.daemon.dirty.set)
        return self.wait()

    def lose_node(self, burst: Burst) -> list[float]:
        """Let a node die. Fast failover then gets the slices among these objects from the API server."""
        self._loop.call_soon(self.daemon.lose_node)
        turns = self.wait()
        slices = [ENDPOINT_SLICES.from_mapping(document) for document in burst if document["kind"] == ENDPOINT_SLICES.kind]
        choosing = self._loop.create_task(self.daemon.choose_pods(slices), name="choose Pods")
        turns += self.wait(0)
        choosing.result()
        return turns


@contextmanager
def running(setup: Setup, meter: Meter) -> Iterator[Run]:
    """Run a daemon in a small cluster. An exception in one of its tasks is raised at the end."""

    async def start() -> tuple[KubeClient, Daemon]:
        client = await KubeClient.connect(Credentials(lambda: Access("https://127.0.0.1:1")))  # It is never used.
        return client, setup.create(client)

    loop = MeteredLoop(meter)
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        client, daemon = runner.run(start())
        tasks = [asyncio.ensure_future(task(), loop=loop) for task in daemon.tasks]
        try:
            run = Run(loop, daemon)
            run.put(inputs.cluster(bgp=setup.bgp, route_failover=setup.route_failover))
            run.wait()
            yield run
            for task in tasks:
                if task.done():
                    task.result()
        finally:
            loop.call_soon(daemon.close)
            runner.run(client.close())
            gc.unfreeze()  # The daemons freeze what they have at their start.


def _cost(turns: list[float]) -> Cost:
    return Cost(sum(turns), max(turns))


def _small_changes(run: Run, pods_on: Sequence[NodeName]) -> Cost:
    """Change a small Service several times."""
    run.put(inputs.small_service(0, pods_on))
    costs = [_cost(run.put(inputs.small_service(1 + version, pods_on))) for version in range(SMALL_CHANGES)]
    return Cost(median(cost.total for cost in costs), max(cost.longest_turn for cost in costs))


def costs(setup: Setup, dimension: Dimension, size: int, meter: Meter) -> dict[Phase, Cost]:
    """Return the cost of each phase."""
    bursts = dimension.bursts(size, setup.bgp)
    with running(setup, meter) as run:
        arrival = [turn for burst in bursts for turn in run.put(burst)]
        return {
            Phase.ARRIVAL: _cost(arrival + run.wait()),
            Phase.REST: _cost(run.wait()),
            Phase.UNRELATED: _small_changes(run, SURVIVORS),
            Phase.NODE_DEATH: _cost(run.lose_node(bursts[-1])),
            Phase.UNRELATED_AFTER_DEATH: _small_changes(run, SURVIVORS),
            Phase.RULE_CHANGE: _small_changes(run, NODES),
            Phase.DELETION: _cost(run.delete(bursts[-1])),
        }


class Memory(NamedTuple):
    """The bytes that Python has allocated since before the input arrived: while it is there, and after its deletion."""

    held: int
    left: int


def memory(setup: Setup, dimension: Dimension, size: int) -> Memory:
    """Return the memory that an input takes."""
    bursts = dimension.bursts(size, setup.bgp)
    with running(setup, lambda: 0) as run:
        tracemalloc.start()
        try:
            for burst in bursts:
                run.put(burst)
            run.lose_node(bursts[-1])
            held = _allocated()
            run.delete(bursts[-1])
            return Memory(held, _allocated())
        finally:
            tracemalloc.stop()


def _allocated() -> int:
    gc.collect()
    return tracemalloc.get_traced_memory()[0]
