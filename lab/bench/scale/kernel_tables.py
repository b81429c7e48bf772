"""How long many addresses or routes keep a speaker's event loop busy.

"burst" adds them with `ip -batch` while the speaker's tasks watch; "start" reads them as a starting speaker does. "longest
step" is the most CPU time between two turns of the event loop, which is how long an ARP reply can be delayed. The addresses are
on kube-ipvs0. With the routes, one VLAN has a gateway annotation and one has none.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import time
from collections.abc import Callable, Coroutine
from ipaddress import IPv4Address
from typing import Any, Final

from config.compile import compile_config
from config.cross_validation import ValidationContext
from config.gateway import GATEWAY
from config.model import InterfaceName
from lab.bench.support import wire
from lab.bench.support.table import Report
from lab.clients.kubectl import custom_resource
from lab.network.setns import inside
from metallb_py.kernel.host import LINUX
from metallb_py.status.host import AsymmetricRange
from metallb_py.telemetry.log import get_logger
from speaker import settings
from speaker.decide.world import Cluster, Node, World
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.host import asymmetry
from speaker.layer2.host.links import LinkWatch
from speaker.return_path.runner import ReturnPaths

IPVS: Final = InterfaceName("kube-ipvs0")
NETWORKS: Final = {"eth0": "192.168.20", "eth1": "192.0.2", "eth2": "198.51.100"}
COUNTS: Final = {"addresses": (1000, 10_000), "routes": (50_000,)}
ROUTES_S: Final = 6
TIMEOUT_S: Final = 300


async def _measure(commands: str, is_done: Callable[[], bool], *work: Coroutine[Any, Any, object]) -> str:
    """Run the speaker's tasks until `ip` has run the commands and `is_done()` holds; return their CPU time as text."""
    adding = await asyncio.create_subprocess_exec("ip", "-batch", "-", stdin=subprocess.PIPE)
    began, longest_s = time.process_time(), 0.0
    async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as group:
        tasks = [group.create_task(coroutine) for coroutine in work]
        added = group.create_task(adding.communicate(commands.encode()))
        while not (is_done() and added.done()):
            before = time.process_time()
            await asyncio.sleep(0.005)
            longest_s = max(longest_s, time.process_time() - before)
        for task in tasks:
            task.cancel()
    return f"{time.process_time() - began:.3f} s of CPU, longest step {longest_s * 1000:.0f} ms"


async def _addresses(count: int, *, burst: bool) -> str:
    commands = "".join(f"address add {IPv4Address('10.96.0.1') + n}/32 dev {IPVS}\n" for n in range(count))
    watch = LinkWatch(asyncio.Event(), get_logger("bench"))
    return await _measure(commands if burst else "", lambda: len(watch.addresses.get(IPVS, ())) >= count, watch.run())


async def _routes(count: int, *, burst: bool) -> str:
    commands = "".join(f"route add {IPv4Address('198.18.0.0') + n} via 192.168.20.1\n" for n in range(count))
    resources = []
    for name, gateway in (("eth1", {GATEWAY: "192.0.2.1"}), ("eth2", {})):
        advertisement = custom_resource("L2Advertisement", name, ipAddressPools=[name])
        advertisement["metadata"]["annotations"] = gateway
        resources += [custom_resource("IPAddressPool", name, addresses=[f"{NETWORKS[name]}.128/28"]), advertisement]
    options = settings.read(["--node-name=a"], {})
    me, watch = options.node_name, LinkWatch(asyncio.Event(), get_logger("bench"))
    cluster = Cluster(compile_config(resources, {}, {}, ValidationContext()).config, {me: Node(me)})

    def world() -> World:
        return World(me, cluster, links=watch.links)

    async def find_asymmetric_routes() -> list[AsymmetricRange]:
        await paths.settled.wait()
        return await asymmetry.find(world(), LINUX)

    paths = ReturnPaths(world, options.return_path, print, lambda _: (), lambda _: None, LINUX, asyncio.Event(), ArpBudget())
    asymmetric = asyncio.create_task(find_asymmetric_routes())
    ends_at = time.monotonic() + ROUTES_S
    result = await _measure(
        commands if burst else "", lambda: time.monotonic() >= ends_at, watch.run(), paths.run(watch.changed)
    )
    assert paths.report().paths
    assert await asymmetric
    await paths.stop(replaced=False)
    return result


def _add_interfaces(namespace: str) -> None:
    wire.ip(namespace, f"link add {IPVS} arp off type bridge")  # Not every kernel has dummy devices.
    for name, network in NETWORKS.items():
        wire.ip(namespace, f"link add {name} up type veth peer name to-{name}", f"link set to-{name} arp off up")
        wire.ip(
            namespace, f"address add {network}.2/24 dev {name}", f"neighbor add {network}.1 dev {name} lladdr 02:00:00:00:00:01"
        )
    wire.ip(namespace, "route add default via 192.168.20.1")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("table", nargs="?", choices=COUNTS, help="only this one")
    parser.add_argument("counts", nargs="*", type=int, metavar="COUNT", help=f"instead of {COUNTS}")


def run(options: argparse.Namespace) -> None:
    """Measure each size in a new namespace."""
    report = Report()
    for name in [options.table] if options.table else COUNTS:
        measure = _addresses if name == "addresses" else _routes
        for count in options.counts or COUNTS[name]:
            with wire.namespace() as namespace, inside(namespace):
                _add_interfaces(namespace)
                report.add(f"{count:,} {name}: burst", asyncio.run(measure(count, burst=True)))
                report.add(f"{count:,} {name}: start", asyncio.run(measure(count, burst=False)))
