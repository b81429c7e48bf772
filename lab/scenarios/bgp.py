"""BGP scenarios with FRR and BIRD as routers: route convergence time, and its effect on a client.

The client sends every connection to one of the routers, and the router forwards it to one of the nodes that announce the
address. lab.routers.watch shows when a router's kernel changed its route, the client's program shows the results of its
requests. All times are CLOCK_MONOTONIC.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

import msgspec

from lab.harness import events
from lab.harness.peering import FAST_BFD, FROM_POOL, peered
from lab.harness.stage import NAMESPACE, Stage
from lab.harness.traffic import Attempt
from lab.observation import capture
from lab.observation.connections import Connection, forwarded
from lab.observation.timeline import TimelineEvent
from lab.routers.model import Bfd
from lab.scenarios.planned_moves import EVERY_S, GRACEFUL, LIMIT_S, SLOW_S, add_graceful, remove_graceful
from lab.waiting import until

AFTER_S: Final = 1.0
CONNECTIONS: Final = 600


class _Run(msgspec.Struct, frozen=True, kw_only=True):
    """The common part of all results: the address, and when each router's kernel had the expected route."""

    run: int
    address: str
    began: float
    ended: float
    routed: dict[str, float]

    @property
    def span(self) -> tuple[float, float]:
        """The time from the cause to the end."""
        return (self.began, self.ended)

    @property
    def seconds(self) -> float:
        """The time until the last router had the route."""
        return max(self.routed.values())

    def seen(self) -> list[TimelineEvent]:
        """Return the changes in the routers' kernels."""
        return [
            TimelineEvent(at=self.began + after, where=name, kind="route", what=f"kernel route to {self.address} converged")
            for name, after in self.routed.items()
        ]

    def _routed(self) -> str:
        return ", ".join(f"{name} after {1000 * after:.0f} ms" for name, after in self.routed.items())


class FirstRoute(_Run, frozen=True, kw_only=True):
    """After a Service is created: seconds until every router forwards to all nodes, and until the first response."""

    first_good_s: float

    def __str__(self) -> str:
        return (
            f"run {self.run}: {self.address} routed via all nodes: {self._routed()}; "
            f"first response after {1000 * self.first_good_s:.0f} ms"
        )


class NodeDeath(_Run, frozen=True, kw_only=True):
    """After a power-off: seconds until no router forwards to the node. `failed_until_s` is when the last failure began."""

    node: str
    requests: int
    failed: int
    failed_until_s: float

    def __str__(self) -> str:
        return (
            f"run {self.run}: {self.node} powered off; route removed: {self._routed()}; "
            f"{self.failed} of {self.requests} requests failed, the last at +{1000 * self.failed_until_s:.0f} ms"
        )


class RollingUpdate(_Run, frozen=True, kw_only=True):
    """A rolling update of the speakers, or of a Service's Pods.

    `cut` counts requests that ECMP rehashing moved to another node in mid-connection.
    """

    what: str
    requests: int
    cut: int
    failed: tuple[str, ...]

    def __str__(self) -> str:
        failed = "".join(f"\n  {one}" for one in self.failed)
        return (
            f"run {self.run}: {self.what} in {self.ended - self.began:.1f} s; "
            f"{self.requests} requests, {len(self.failed)} failed, {self.cut} reset by ECMP rehashing{failed}"
        )


class EcmpDistribution(_Run, frozen=True, kw_only=True):
    """How many of the connections each router forwarded, and each node answered."""

    by_router: dict[str, int]
    by_node: dict[str, int]

    @property
    def seconds(self) -> float:
        """The time for all connections."""
        return self.ended - self.began

    def __str__(self) -> str:
        def shares(of: Mapping[str, int]) -> str:
            return ", ".join(f"{name} {count}" for name, count in sorted(of.items()))

        return (
            f"run {self.run}: {sum(self.by_node.values())} connections to {self.address}: {shares(self.by_router)}; "
            f"{shares(self.by_node)}"
        )


def _after(moments: Mapping[str, float], began: float) -> dict[str, float]:
    return {name: round(at - began, 4) for name, at in moments.items()}


async def first_route(stage: Stage, runs: int, *, bfd: Bfd | None = FAST_BFD) -> AsyncIterator[FirstRoute]:
    """Create and delete a Service several times."""
    async with peered(stage, bfd=bfd):
        for index in range(1, runs + 1):
            name = f"first-route-{index}"
            await stage.delete_service(name)
            stage.client.clear()
            began = time.monotonic()
            await stage.create_service(name, FROM_POOL)
            try:
                address = await stage.until_external_ip(name)
                routed = await stage.routers.routed(address, stage.routers.every_node, after=began)
                stage.client.start(address, good=1)
                good = await stage.client.first_good(after=began)
            finally:
                await stage.delete_service(name)
                stage.client.stop()
            yield FirstRoute(
                run=index,
                address=address,
                began=began,
                ended=good.end,
                routed=_after(routed, began),
                first_good_s=round(good.end - began, 4),
            )
            await stage.routers.routed(address, frozenset(), after=began)


async def node_death(stage: Stage, runs: int) -> AsyncIterator[NodeDeath]:
    """Power off each node in turn, restoring it before the next."""
    async with peered(stage), service_under_load(stage, "bgp-node-death") as address:
        for index in range(1, runs + 1):
            yield await kill_node(stage, address, index)


async def kill_node(stage: Stage, address: str, index: int) -> NodeDeath:
    """Power off a node while the client sends requests, then restore it."""
    node = stage.topology.nodes[(index - 1) % len(stage.topology.nodes)]
    stage.client.clear()
    with events.reboot(stage, node.name) as began:
        routed = await stage.routers.routed(address, stage.routers.every_node - {str(node.ip)}, after=began)
        attempts = await _attempts(stage, began)
    await stage.routers.settled(address)
    bad = [one for one in attempts if not one.good]
    return NodeDeath(
        run=index,
        address=address,
        node=node.name,
        began=began,
        ended=attempts[-1].end,
        routed=_after(routed, began),
        requests=len(attempts),
        failed=len(bad),
        failed_until_s=round(max((one.start for one in bad), default=began) - began, 4),
    )


async def rolling_restart(stage: Stage, runs: int) -> AsyncIterator[RollingUpdate]:
    """Restart every speaker, one after the other, like an update of their DaemonSet."""
    async with peered(stage), service_under_load(stage, "bgp-rolling-restart") as address:
        for index in range(1, runs + 1):
            yield await restart_speakers(stage, address, index)


async def restart_speakers(stage: Stage, address: str, index: int) -> RollingUpdate:
    """Restart all speakers while the client sends requests."""

    async def restart() -> None:
        for node, pid in sorted(stage.speakers().items()):
            await asyncio.to_thread(events.stop_speaker, stage, node)
            await restarted(stage, address, node, pid)

    return await _rolling(stage, address, index, "all speakers restarted", restart)


async def rollout(stage: Stage, runs: int) -> AsyncIterator[RollingUpdate]:
    """Roll out new Pods for a Service with externalTrafficPolicy Local and a Pod on every node."""
    async with _local_service(stage, "bgp-rollout") as address:
        for index in range(1, runs + 1):
            yield await replace_pods(stage, address, index)


async def replace_pods(stage: Stage, address: str, index: int) -> RollingUpdate:
    """Change the Pod template and wait for the rollout while the client sends requests."""

    async def replace() -> None:
        events.update(stage, GRACEFUL, namespace=NAMESPACE)
        await stage.until_rolled_out(NAMESPACE)

    return await _rolling(stage, address, index, "all Pods replaced", replace)


async def _rolling(stage: Stage, address: str, index: int, what: str, act: Callable[[], Awaitable[None]]) -> RollingUpdate:
    """Run `act` and classify the client's requests during it."""
    async with _forwarding(stage, address) as connections:
        stage.client.clear()
        began = time.monotonic()
        await act()
        attempts = await _attempts(stage, began)
    names = {node.mac: node.name for node in stage.topology.nodes}
    bad = {one: [names[hop] for hop in _next_hops(one, connections)] for one in attempts if not (one.good or one.late)}
    failed = {one: hops for one, hops in bad.items() if len(hops) < 2}  # With two next hops, a rehash has cut it.
    return RollingUpdate(
        run=index,
        what=what,
        address=address,
        began=began,
        ended=attempts[-1].end,
        routed=_after({name: max(began, table.changes[-1].at) for name, table in stage.routers.tables.items()}, began),
        requests=len(attempts),
        cut=len(bad) - len(failed),
        failed=tuple(
            f"{one.start - began:.3f} s: {one.detail}; forwarded to {''.join(hops) or 'no node'}"
            for one, hops in failed.items()
        ),
    )


@asynccontextmanager
async def _forwarding(stage: Stage, address: str) -> AsyncIterator[list[Connection]]:
    """Record how the routers forward the client's connections to an address within the context.

    The list is filled afterwards.
    """
    topology, connections = stage.topology, list[Connection]()
    files = {name: stage.paths.logs / f"{address}-{name}.pcap" for name in stage.routers.daemons}
    async with AsyncExitStack() as captures:
        for name, file in files.items():
            capture_filter = (
                f"tcp and ether src {topology.machine(name).mac} and src host {topology.client.ip} and dst host {address}"
            )
            await captures.enter_async_context(capture.capturing(topology, name, file, only=capture_filter))
        yield connections
    for file in files.values():
        connections += forwarded(capture.contents(file))


def _next_hops(attempt: Attempt, connections: Sequence[Connection]) -> list[str]:
    """Return the MAC addresses to which a request was forwarded, in order."""
    around = (attempt.start - SLOW_S, attempt.end + SLOW_S)
    return next((one.hops for one in connections if one.port == attempt.port and around[0] <= one.at <= around[1]), [])


async def ecmp(stage: Stage, runs: int) -> AsyncIterator[EcmpDistribution]:
    """Count which nodes get the connections to a Service with a Pod on every node."""
    async with _local_service(stage, "bgp-ecmp") as address:
        stage.client.stop()
        nodes = {pod["name"]: pod["node"] for pod in stage.pods(GRACEFUL)}
        for index in range(1, runs + 1):
            began = time.monotonic()
            before = {name: _forwarded(stage, name) for name in stage.routers.daemons}
            urls = f"http://{address}/hostname?[1-{CONNECTIONS}]"
            output = stage.run("client", "curl", "-s", "-H", "Connection: close", urls, "-w", "\\n", check=False)
            packets = {name: _forwarded(stage, name) - before[name] for name in stage.routers.daemons}
            yield EcmpDistribution(
                run=index,
                address=address,
                began=began,
                ended=time.monotonic(),
                routed={},
                by_router={name: round(CONNECTIONS * count / sum(packets.values())) for name, count in packets.items()},
                by_node=dict(Counter(nodes[word] for word in output.split() if word in nodes)),
            )


@asynccontextmanager
async def _local_service(stage: Stage, name: str) -> AsyncIterator[str]:
    """Run the routers, and yield the IP of a Service under load, with externalTrafficPolicy Local and a Pod on every node."""
    await add_graceful(stage)
    spec = {"selector": {"app": GRACEFUL}, "externalTrafficPolicy": "Local"}
    try:
        async with peered(stage), service_under_load(stage, name, **spec) as address:
            yield address
    finally:
        await remove_graceful(stage)


@asynccontextmanager
async def service_under_load(stage: Stage, name: str, **spec: object) -> AsyncIterator[str]:
    """Create a routed Service, send requests to it within the context, and yield its IP."""
    async with stage.service(name, FROM_POOL, **spec) as address, under_load(stage, address):
        yield address


@asynccontextmanager
async def under_load(stage: Stage, address: str) -> AsyncIterator[None]:
    """Once all nodes serve the IP, send 200 requests per second within the context."""
    await stage.routers.settled(address)
    stage.client.start(address, every_s=EVERY_S, limit_s=LIMIT_S)
    try:
        await stage.client.steady()
        yield
    finally:
        stage.client.stop()


async def _attempts(stage: Stage, began: float) -> Sequence[Attempt]:
    """Return the requests from `began` until AFTER_S from now."""
    quiet = time.monotonic() + AFTER_S
    await stage.client.first_good(after=quiet + LIMIT_S)
    return sorted((one for one in stage.client.attempts if began <= one.start <= quiet), key=lambda one: one.start)


async def restarted(stage: Stage, address: str, node: str, pid: int) -> None:
    """Wait until a node has a new speaker process with all its sessions, and the routers forward to it again."""

    async def back() -> bool:
        if stage.speakers().get(node, pid) == pid:
            return False
        status = (await stage.speaker_statuses()).get(node)
        up = [peer["up"] for peer in status["bgp"]["peers"].values()] if status else []
        return len(up) == len(stage.routers.daemons) and all(up) and stage.routers.by_all(address)

    await until(back, f"both routers to forward to {node} again")


def _forwarded(stage: Stage, router: str) -> int:
    """Return how many packets a host has forwarded (RFC 4293, ipSystemStatsOutForwDatagrams)."""
    snmp = stage.run(router, "cat", "/proc/net/snmp", check=False)
    names, values = [line.split() for line in snmp.splitlines() if line.startswith("Ip:")]
    return int(values[names.index("ForwDatagrams")])
