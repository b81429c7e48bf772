"""What 30 real speakers do together: false verdicts, packets and failover time.

All start at once; then one node loses power, one speaker is stopped for 3 s, or a third of the nodes lose power. Owners are
read from ARP on the wire. Judge times by the last row: the speakers share this host's CPU.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import re
import signal
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from lab.bench.support import arp, documents, large_site, table
from lab.bench.support.host_load import HostLoad
from lab.bench.support.large_site import LargeSite, Speaker
from lab.cluster import downloads
from lab.network import netns
from lab.network.topology import CLIENT, Node
from lab.scenarios.many_services import for_each
from metallb_py.kernel.packets.arp import ETHERTYPE_ARP, request

DOWNLOAD: Final = downloads.for_api_server
prepare: Final = large_site.enter_own_namespaces
POOL: Final = IPv4Network("198.19.128.0/20")
_ETH_P_ALL: Final = 0x0003
_METALLB_DEATH: Final = re.compile(r"Marking (\S+) as failed")


class Client:
    """A host on the switch. It sees announcements, and the frames that the switch floods."""

    def __init__(self, lab: LargeSite, services: int) -> None:
        self.ips = [POOL[1 + number].packed for number in range(services)]
        self.owner: dict[bytes, str] = {}
        self.moves: list[tuple[float, bytes]] = []
        """The time and the IP of each announcement that came from another node than before."""
        self.flooded = 0
        """How many frames for a node's MAC address have arrived here, which only flooding causes."""
        self._node_of = {bytes.fromhex(one.mac.replace(":", "")): one.name for one in lab.topology.nodes}
        self._replies: defaultdict[bytes, set[str]] = defaultdict(set)
        self._ip = lab.topology.client.ip
        self._socket = arp.open_socket(lab.topology.netns(CLIENT), netns.NODE_LINK, _ETH_P_ALL)
        self._mac = self._socket.getsockname()[4]
        asyncio.get_running_loop().add_reader(self._socket, self._receive)

    def _receive(self) -> None:
        frame, at = arp.receive(self._socket)
        self.flooded += frame[:6] in self._node_of
        node, ip = self._node_of.get(frame[22:28]), frame[28:32]  # ARP's sender MAC address and sender IP.
        if int.from_bytes(frame[12:14]) != ETHERTYPE_ARP or node is None:
            return
        if frame[:6] == self._mac:
            self._replies[ip].add(node)
        elif ip == frame[38:42] and self.owner.get(ip) != node:  # Gratuitous ARP: the target IP is the sender's.
            self.owner[ip] = node
            self.moves.append((at, ip))

    async def count_owners(self) -> Counter[int]:
        """Send an ARP request for every IP; return how many IPs have no owner, one, and so on."""
        self._replies.clear()
        for ip in self.ips:
            self._socket.send(request(self._mac, self._ip, IPv4Address(ip)))
            await asyncio.sleep(0.003)
        await asyncio.sleep(1)
        return Counter(len(self._replies[ip]) for ip in self.ips)


class Run:
    """The speakers of one product, and a column of results for each phase."""

    def __init__(self, lab: LargeSite, client: Client, product: str) -> None:
        self.columns: dict[str, dict[str, object]] = {}
        self._lab, self._client = lab, client
        self._speakers = {one.name: Speaker(lab, product, one.name, one.name, str(one.ip)) for one in lab.topology.nodes}
        self._on: set[str] = set()
        self._slowed: set[str] = set()
        client.owner.clear()

    async def play(self, phases: Sequence[str]) -> None:
        """Start all speakers, go through the phases, and stop them."""
        names = list(self._speakers)
        await self._phase("all start", partial(self._power_on, names), 10)
        for number, phase in enumerate(phases, start=1):
            if phase == "pause":
                await self._phase("one pauses", partial(self._pause, names[0]), 2, watched=names[0])
                continue
            lost = names[-(len(names) // 3 if phase == "rack" else 1) :]
            await self._phase(f"{len(lost)} off", partial(self._power_off, lost), 15)
            if number < len(phases):
                await self._phase(f"{len(lost)} back", partial(self._power_on, lost), 8)
        for name in names:
            await netns.plug(self._lab.topology, name)
            if name in self._on:
                self._speakers[name].kill()

    async def _power_on(self, names: Sequence[str]) -> None:
        for name in names:
            await netns.plug(self._lab.topology, name)
        for pod in (await self._lab.call("GET", "/api/v1/pods?labelSelector=!app"))["items"]:  # As their kubelets would.
            if any(one["status"] == "False" for one in pod["status"]["conditions"]):
                path = "/api/v1/namespaces/{namespace}/pods/{name}/status".format(**pod["metadata"])
                await self._lab.call("PATCH", path, {"status": documents.running(pod["status"]["podIP"])})
        for name in names:
            self._speakers[name].start()
        self._on.update(names)
        for name in names:
            await self._speakers[name].until_ready()

    async def _power_off(self, names: Sequence[str]) -> None:
        for name in names:
            await netns.unplug(self._lab.topology, name)
            self._speakers[name].kill()
        self._on.difference_update(names)

    async def _pause(self, name: str) -> None:
        os.kill(self._speakers[name].pid, signal.SIGSTOP)
        await asyncio.sleep(3)
        os.kill(self._speakers[name].pid, signal.SIGCONT)

    def _read_logs(self) -> tuple[set[str], int]:
        """Return the nodes that were declared dead since the last call, and how many Pods were marked."""
        dead, marked = set(), 0
        for name, speaker in self._speakers.items():
            for line in speaker.new_lines():
                message = str(line.get("msg"))
                dead.update([line["node"]] if message == "member_dead" else _METALLB_DEATH.findall(message))
                marked += len(line["pods"]) if message == "pods_marked_not_ready" else 0
                if message == "gossip_profile_changed":
                    (self._slowed.discard if line["profile"] == line["configured"] else self._slowed.add)(name)
        return dead, marked

    async def _phase(self, title: str, action: Callable[[], Awaitable[None]], then_s: float, watched: str = "") -> None:
        """Run the action, wait `then_s`, and record a column. `watched` names the node whose packet rate is shown."""
        client, was_on = self._client, set(self._on)
        self._read_logs()
        client.moves.clear()
        cpu = {name: self._speakers[name].cpu_s() for name in was_on}
        owners, ports, flooded, slowed = dict(client.owner), self._lab.ports(), client.flooded, len(self._slowed & was_on)
        host, began = HostLoad(), time.time()
        await action()
        await asyncio.sleep(then_s)
        took_s, ports_after, (dead, marked) = time.time() - began, self._lab.ports(), self._read_logs()
        received = {name: (ports_after[name][1] - ports[name][1]) / took_s for name in self._on}
        # An IP has to move if it had no owner, or if its old or new owner went on or off in this phase.
        due = {ip for ip in client.ips if ip not in owners or {owners[ip], client.owner[ip]} & (self._on ^ was_on)}
        moved = {ip: at - began for at, ip in reversed(client.moves) if ip in due}
        used_s = statistics.mean(self._speakers[name].cpu_s() - cpu.get(name, 0) for name in self._on)
        column = self.columns[title] = {
            "seconds measured": took_s,
            "speakers on a slower profile before": slowed,
            "IPs that had to move": len(due),
            "the last of them announced, s": f"{max(moved.values()):.2f}" if moved else "",
            "needless changes of owner": len(client.moves) - len(moved),
            "live nodes declared dead": len(dead & self._on),
            "Pods marked not ready": marked,
            "packets/s at each node": statistics.mean(received.values()),
            "packets/s at the busiest or paused node": received[watched] if watched else max(received.values()),
            "of those, flooded by the switch": (client.flooded - flooded) / took_s,
            "millicores per speaker": 1000 * used_s / took_s,
        }
        busy, _ = host.percents()
        answers = await client.count_owners()
        column["IPs with no owner or several"] = answers.total() - answers[1]
        column["host, % busy"] = busy


async def run(options: argparse.Namespace) -> None:
    """Print a table for each product. Every Service has three Pods, which use their node's address."""
    nodes, services = options.nodes, options.services
    lab = LargeSite(options.state, f"{nodes}-speakers-{services}", nodes)

    async def add_service(number: int) -> None:
        async def endpoint(node: Node) -> documents.Document:
            name, path = f"web-{node.name}", f"/api/v1/namespaces/team-{number}/pods"
            pod = await lab.create(path, documents.pod(name, node.name), documents.running(str(node.ip)))
            return documents.endpoint(str(node.ip), node.name, name, pod["metadata"]["uid"])

        await lab.create("/api/v1/namespaces", {"metadata": {"name": f"team-{number}"}})
        hosts = random.Random(number).sample(lab.topology.nodes, 3)  # noqa: S311
        await lab.add_service(f"team-{number}", "web", [await endpoint(one) for one in hosts], str(POOL[1 + number]), "Cluster")

    async def fill() -> None:
        for node in lab.topology.nodes:
            await lab.add_node(node.name, str(node.ip))
        await for_each(range(services), add_service)

    async with lab.running(str(POOL), fill):
        for node in lab.topology.nodes:
            await large_site.imitate_kube_proxy(lab.topology.netns(node.name), str(POOL))
        client = Client(lab, services)
        for product in options.products:
            speakers = Run(lab, client, product)
            await speakers.play(options.phases)
            print(table.by_column(f"{nodes} speakers ({product}), {services} Services", speakers.columns))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    large_site.add_arguments(parser)
    parser.add_argument("--nodes", type=int, choices=range(3, 201), metavar="3..200", default=30)
    parser.add_argument("--services", type=int, choices=range(1, 4001), metavar="1..4000", default=150)
    parser.add_argument("--phases", nargs="*", choices=["pause", "off", "rack"], default=["pause", "off"])
