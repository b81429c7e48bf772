"""What a speaker costs its node's other traffic.

A client sends to a Pod's own IP on a node with a speaker, and in turn to one on a node without. The table has the medians of
the differences in CPU time. The case `control` has no speaker on either node, and `metallb` needs METALLB_BIN.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from lab.bench.cost.packet_cost.load import Load
from lab.bench.support import arguments, table
from lab.bench.support.host_load import HostLoad
from lab.bench.support.installs import METALLB, Install, add_checkouts_option, installed, installs_of
from lab.bench.support.labs import fresh_lab
from lab.cluster import downloads
from lab.cluster.handle import SYSTEM
from lab.harness.site import usual_owner
from lab.harness.stage import BACKENDS, NAMESPACE, Stage
from lab.network.namespaces import can_connect
from lab.network.setns import inside
from lab.network.topology import CLIENT, FIRST_POOL_OFFSET
from lab.paths import LabError, Paths
from lab.waiting import until
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.steering.forwarding.lap.rules import NAME as LAP_TABLE

DOWNLOAD: Final = downloads.for_lab
MEASURED: Final = "n1"
PEER: Final = "n2"
BARE: Final = "n3"
SPEAKERS: Final = (MEASURED, PEER)
SETTLE_S: Final = 5.0
"""New speakers probe their links first."""
PAUSE_S: Final = 0.02
"""Spreads the runs over the speaker's periodic work, and keeps closed connections from filling the conntrack table."""

CASES: Final = {
    "control": "",
    "default": "default",
    "direct-return": "default",
    "after-move": "default",
    "metallb": METALLB,
}
"""The install of each case."""
FORWARDING: Final = frozenset({"direct-return", "after-move"})


class Unit(NamedTuple):
    """A column: what is timed, and in which unit it is shown."""

    title: str
    measure: Callable[[Load], float]
    symbol: str
    nanoseconds: float


UNITS: Final = (
    Unit("small packet", Load.packet_ns, "µs", 1000),
    Unit("byte", Load.byte_ns, "ps", 0.001),
    Unit("connection", Load.connection_ns, "µs", 1000),
)


def extra(unit: Unit, pairs: Sequence[tuple[float, float]]) -> str:
    """Return a cell, given the times without and with a speaker."""
    bare_ns = median(bare for bare, _ in pairs)
    extra_ns = median(loaded - bare for bare, loaded in pairs)
    return f"{extra_ns / unit.nanoseconds:+.2f} of {bare_ns / unit.nanoseconds:.1f} {unit.symbol}, {extra_ns / bare_ns:+.1%}"


def _load_on(stage: Stage, node: str, stack: ExitStack) -> Load:
    """Open sockets in the client and in the node's web server Pod."""
    (pod,) = (pod for pod in stage.pods(BACKENDS) if pod["node"] == node)
    address = stage.user.get("Pod", pod["name"], namespace=NAMESPACE)["status"]["podIP"]
    stage.execute(CLIENT, "ip", "route", "replace", address, "via", str(stage.topology.node(node).ip), check=True)
    return Load(stack, stage.topology.netns(CLIENT), f"/proc/{pod['pids']['nginx']}/ns/net", address)


def _compare(stage: Stage, seconds: float) -> list[str]:
    """Return a cell for each unit."""
    pairs: dict[Unit, list[tuple[float, float]]] = {unit: [] for unit in UNITS}
    with ExitStack() as stack:
        loads = {node: _load_on(stage, node, stack) for node in (BARE, MEASURED)}
        order = list(loads)
        ends_at = time.monotonic() + seconds
        while time.monotonic() < ends_at:
            order.reverse()
            for unit in UNITS:
                took_ns = {node: unit.measure(loads[node]) for node in order}
                pairs[unit].append((took_ns[BARE], took_ns[MEASURED]))
            time.sleep(PAUSE_S)
    return [extra(unit, pairs[unit]) for unit in UNITS]


def _forwards(stage: Stage) -> bool:
    """Return whether the measured node passes packets to another node: it has shares, or has found a connection there."""
    if "jump serve" in stage.execute(MEASURED, "nft", "--terse", "list", "table", "ip", LAP_TABLE).stdout:
        return True
    return "elements" in stage.execute(MEASURED, "nft", "list", "map", "ip", LAP_TABLE, "found").stdout


def _packet_sockets(stage: Stage) -> int:
    """Return how many packet sockets of the measured node see IPv4 traffic."""
    _, *lines = stage.run(MEASURED, "cat", "/proc/net/packet", check=False).splitlines()
    protocols = [line.split()[3] for line in lines]
    return sum(protocol in {"0003", "0800"} for protocol in protocols)  # ETH_P_ALL and ETH_P_IP.


def _announce_from(stage: Stage, nodes: Sequence[str]) -> None:
    selectors = [{"matchLabels": {"kubernetes.io/hostname": node}} for node in nodes]
    stage.user.patch("L2Advertisement", "default", {"spec": {"nodeSelectors": selectors}}, namespace=SYSTEM)


@asynccontextmanager
async def _service_of(stage: Stage, case: str) -> AsyncIterator[None]:
    """Have a Service within the context. The measured node announces it, and a client has an idle connection to it."""
    pool = (str(stage.topology.network[offset]) for offset in range(FIRST_POOL_OFFSET, 255))
    address = next(address for address in pool if usual_owner(address, SPEAKERS) == MEASURED)
    annotations = {"metallb.io/loadBalancerIPs": address}
    if case == "direct-return":
        annotations[DIRECT_RETURN] = "true"
    await stage.add_pool()
    _announce_from(stage, [PEER] if case == "after-move" else SPEAKERS)
    await stage.create_service("web", annotations, externalTrafficPolicy="Local")
    client = stage.topology.netns(CLIENT)
    stage.execute(CLIENT, "ip", "neighbor", "flush", "to", address, check=True)
    await until(lambda: can_connect(client, address, 80), f"an answer from {address}")
    await asyncio.sleep(SETTLE_S)
    with inside(client):
        connection = socket.socket()
    with connection:
        connection.connect((address, 80))
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # Only a packet makes a node look for a connection.
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
        if case == "after-move":
            _announce_from(stage, [MEASURED])  # The peer drains for as long as it has the connection.
        await until(lambda: _forwards(stage) == (case in FORWARDING), f"the rules of the case {case}")
        yield
    await stage.delete_service("web")


async def _measure(stage: Stage, case: str, install: Install, seconds: float) -> None:
    async with installed(stage, install, SPEAKERS), _service_of(stage, case):
        cells = _compare(stage, seconds)
        if _forwards(stage) != (case in FORWARDING):
            raise LabError(f"{case}: the node's rules changed during the measurement; repeat it with fewer --seconds")
        print(table.line(case, install.folder.name, *cells, str(_packet_sockets(stage))), flush=True)


async def _print_table(where: Paths, cases: Sequence[str], checkouts: Sequence[Path], seconds: float) -> None:
    """Print the table."""
    columns = ["case", "daemons", *(f"extra CPU per {unit.title}" for unit in UNITS), "packet sockets that see it"]
    print(table.head(*columns), flush=True)
    async with Stage.opened(where) as stage:
        await stage.deploy_backends()
        for case in cases:
            if case == "control":
                print(table.line(case, "none", *_compare(stage, seconds), str(_packet_sockets(stage))), flush=True)
                continue
            for install in installs_of(CASES[case], checkouts):
                await _measure(stage, case, install, seconds)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    arguments.add_selection(parser, "--cases", CASES)
    parser.add_argument("--seconds", type=float, default=10, help="of traffic for each row")
    add_checkouts_option(parser)


async def run(options: argparse.Namespace) -> None:
    """Measure the cases in one lab."""
    if not 1 <= options.seconds <= 45:
        raise argparse.ArgumentTypeError(
            "--seconds must be from 1 to 45, because the web server closes an idle connection after a minute"
        )
    if options.cases == ["metallb"] and not installs_of(METALLB, ()):
        raise argparse.ArgumentTypeError("the case metallb needs METALLB_BIN")
    host_load = HostLoad()
    with fresh_lab("packet-cost") as where:
        await _print_table(where, options.cases, options.checkouts, options.seconds)
    print(f"\n{host_load}")
