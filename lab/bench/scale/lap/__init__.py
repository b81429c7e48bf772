"""What stray packets cost the lap among many nodes, and whether connections work under a flood of them.

Each node is a network namespace with the real tunnel and rules, but without a speaker. An IP moves from the node that is asked
last to the first, which gets the whole flood. All nodes share this host's CPUs, so a packet's time is the sum of all nodes'
work and of the sender's. A host whose cores cannot keep up sends less, and the table has the rates that it reached.
It exits with 1 if a new connection fails, or a moved one breaks.
"""

from __future__ import annotations

import argparse
import asyncio
import math
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack
from ipaddress import IPv4Address
from itertools import count
from statistics import median
from typing import Final, NamedTuple

from lab.bench.scale.lap import flood
from lab.bench.scale.lap.network import POOL, Connection, Network
from lab.bench.support import arguments, table
from lab.bench.support.host_load import HostLoad
from speaker.steering.forwarding.lap.ips import History
from speaker.steering.forwarding.lap.nodes import NODES_MAX
from speaker.steering.forwarding.lap.rules import STEPS_PER_S

MODES: Final = ("layer 2", "plain BGP")
MOVED: Final = 20
SAMPLES: Final = STEPS_PER_S // NODES_MAX // 2
"""How many packets are timed. The limit on searches lets them all pass."""
REFILL_S: Final = 1.0
"""After this time without a search, that limit has its whole burst again."""
CONNECT_PAUSE_S: Final = 0.05


class Outcome(NamedTuple):
    """How long each connection took to get its node's answer; infinite if it got none."""

    new_s: list[float]
    moved_s: list[float]


async def _microseconds(network: Network, frames: Iterator[bytes]) -> str:
    """Return the median CPU time of a frame. The kernel takes it through all nodes before send() returns."""
    await asyncio.sleep(REFILL_S)
    network.renew()
    took_s = []
    for _ in range(SAMPLES):
        frame = next(frames)
        began_at = time.thread_time()
        network.wire.send(frame)
        took_s.append(time.thread_time() - began_at)
    return f"{1e6 * median(took_s):.0f}"


async def _answer_s(connection: Connection, node: str, timeout_s: float) -> float:
    began_at = time.monotonic()
    try:
        async with asyncio.timeout(timeout_s):
            answer = await connection.ask()
    except OSError:
        return math.inf
    return time.monotonic() - began_at if answer == node else math.inf


async def _use(network: Network, address: IPv4Address, moved: list[Connection], flooding: asyncio.Future[float]) -> Outcome:
    """Once the flood has used up the limit's burst, ask on the moved connections, and open new ones until it ends."""
    await asyncio.sleep(REFILL_S)
    asking = [asyncio.create_task(_answer_s(connection, network.previous, timeout_s=30)) for connection in moved]
    opening: list[asyncio.Task[float]] = []
    while not opening or not flooding.done():
        network.renew()
        opening.append(asyncio.create_task(_answer_s(network.connection(address), network.hub, timeout_s=5)))
        await asyncio.sleep(CONNECT_PAUSE_S)
    moved_s = [task.result() if task.done() else math.inf for task in asking]  # An answer after the flood does not count.
    for task in asking:
        task.cancel()
    return Outcome(await asyncio.gather(*opening), moved_s)


def _summary(times_s: list[float]) -> str:
    answered = list(filter(math.isfinite, times_s))
    slowest = f", within {1000 * max(answered):.0f} ms" if answered else ""
    return f"{len(answered)} of {len(times_s)}{slowest}"


async def _measure(network: Network, mode: str, address: IPv4Address, options: argparse.Namespace) -> bool:
    """Print one row; return whether all connections have worked."""
    if mode == "layer 2":
        await network.steer(address, History((network.previous,)), asked_for_udp=(network.previous,))
    else:
        await network.steer(address, History(), asked_for_udp=network.others)
    network.route(address, network.previous)
    moved = [network.connection(address) for _ in range(MOVED)]
    for connection in moved:
        await asyncio.wait_for(connection.ask(), 30)
    network.route(address, network.hub)

    numbers = count()
    acks = (flood.stray_ack(network.to_hub, address, number) for number in numbers)
    datagrams = (flood.new_flow(network.to_hub, address, number) for number in numbers)
    settled_us = await _microseconds(network, datagrams)
    network.unsettle(address)
    unsettled_us = await _microseconds(network, datagrams)
    ack_us = await _microseconds(network, acks)

    batches = flood.batches(((acks, options.acks), (datagrams, options.flows)), options.seconds)
    network.renew()
    flooding = asyncio.create_task(asyncio.to_thread(flood.send, network.wire, batches))
    outcome = await _use(network, address, moved, flooding)
    pace = await flooding
    sent = f"{pace * options.acks:,.0f} and {pace * options.flows:,.0f}"
    print(table.line(mode, ack_us, unsettled_us, settled_us, sent, *map(_summary, outcome)), flush=True)
    return all(map(math.isfinite, outcome.new_s + outcome.moved_s))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("--nodes", type=int, choices=range(2, NODES_MAX + 2), metavar="2..65", default=50, help="in the lap")
    parser.add_argument("--seconds", type=int, choices=range(2, 21), metavar="2..20", default=10, help="of each flood")
    parser.add_argument("--acks", type=arguments.positive, default=50_000, help="stray ACKs in a second")
    parser.add_argument("--flows", type=arguments.positive, default=5_000, help="new UDP flows in a second")


async def run(options: argparse.Namespace) -> bool:
    """Print the table; return whether all connections have worked."""
    load = HostLoad()
    async with AsyncExitStack() as stack:
        network = Network(stack, options.nodes)
        await network.build()
        costs = ("stray ACK, µs", "new UDP flow after a move, µs", "new UDP flow otherwise, µs")
        print(table.head("mode", *costs, "ACKs and flows a second", "new connections", "moved connections"), flush=True)
        results = [await _measure(network, mode, POOL[1 + number], options) for number, mode in enumerate(MODES)]
    print(f"\n{options.nodes} nodes, {load}")
    return all(results)
