"""A speaker's edges to its node's kernel: nft, conntrack, routing, sysctls and the list of interfaces."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Collection
from functools import partial
from ipaddress import ip_interface, ip_network
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from config.model import IPAddress
from metallb_py.kernel.host import HostKernel
from metallb_py.kernel.netfilter.flows import Client, Flow, FlowGroup, Frontend, Translation
from metallb_py.kernel.netfilter.ruleset import Kind, Ruleset
from metallb_py.kernel.netlink.gateways import RT_TABLE_MAIN
from metallb_py.kernel.netlink.model import Route
from metallb_py.kernel.netlink.routing import ReturnRoute
from speaker.decide.world import Link
from speaker.layer2.host.link_reader import LinkListener
from speaker.restart import answer_rules
from speaker.steering import guard_rules
from tests.support.simulated_cluster.kernel_answers import AnswerTable
from tests.support.simulated_cluster.nftables import Table
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import FIRST, Network
from tests.support.simulated_cluster.switch import Switch
from tests.support.simulated_cluster.world import World

BUSY_HOST_FACTOR: Final = 10
"""How much longer nft takes while all containers of its host are stopping."""
PROGRAM_S: Final = (0.01, 0.06)
"""How long one run of nft or conntrack takes."""
CONNTRACK_MAX: Final = 131072
POD_BRIDGE: Final = 100
"""The index of cni0."""


def host_kernel(world: World, switch: Switch, node: Node) -> HostKernel:
    return HostKernel(
        open_table=partial(_open_table, world, switch, node),
        conntrack=Conntrack(world, node),
        routing=Routing(node),
        routes_through=_nothing,
        main_routes=partial(_main_routes, node),
        interfaces=partial(_interfaces, node),
        add_deprecated_address=lambda *_: None,  # The switch floods multicast.
        read_sysctl=partial(_read_sysctl, node),
        survey=lambda: asyncio.sleep(0),
    )


def _open_table(world: World, switch: Switch, node: Node, kind: Kind) -> Nft | AnswerTable | GuardNft:
    if kind == guard_rules.KIND:
        return GuardNft(world, node)
    if kind == answer_rules.KIND:
        return AnswerTable(world, switch, node, partial(_run_program, world, node, "nft", kind.name))
    return Nft(world, node, kind)


def index_of(network: Network) -> int:
    return 2 + network.number - FIRST.number


def _interfaces(node: Node) -> list[tuple[int, str]]:
    uplinks = [(index_of(network), network.interface) for network in node.networks]
    return [*uplinks, (POD_BRIDGE, "cni0")]


async def _main_routes(node: Node) -> AsyncIterator[Route]:
    """The default routes, and those to the node's Pods."""
    if dump_s := node.quirks.route_dump_s:
        await asyncio.sleep(dump_s)
    for default in map(ip_network, ("0.0.0.0/0", "::/0")):
        yield Route(RT_TABLE_MAIN, default, index_of(FIRST), FIRST.address("r1", default.version))
    for pods in map(ip_network, node.pod_networks):
        yield Route(RT_TABLE_MAIN, pods, POD_BRIDGE)


def _read_sysctl(node: Node, setting: Path) -> int:
    """The kernel's defaults, with forwarding on."""
    if setting.name == "nf_conntrack_count":
        return node.quirks.conntrack_entries
    if setting.name == "nf_conntrack_max":
        return CONNTRACK_MAX
    return int("forwarding" in setting.name)


async def _nothing(*_: object) -> AsyncIterator[object]:
    for entry in ():
        yield entry


async def _run_program(world: World, node: Node, *name: str) -> None:
    await asyncio.sleep(world.chance(node.name, *name).uniform(*PROGRAM_S))


class Nft:
    """An NftTable. A commit that has begun happens even if the speaker stalls meanwhile, but its exit kills nft."""

    def __init__(self, world: World, node: Node, kind: Kind) -> None:
        self.loaded = False
        self._world = world
        self._node = node
        self._kind = kind
        self._writing = asyncio.Lock()

    @property
    def _table(self) -> Table | None:
        return self._node.tables.get(self._kind.family)

    async def check(self, _rules: Ruleset) -> None:
        await self._run_nft()

    async def load(self, rules: Ruleset) -> None:
        async with self._writing:
            if self._node.quirks.nft_fails:
                await self._run_nft()
            took_s = self._world.chance(self._node.name, "commit", self._kind.family).uniform(*PROGRAM_S)
            if self._node.kubelet.shutting_down:
                took_s *= BUSY_HOST_FACTOR
            commit = self._world.after(took_s, self._commit, rules, self._node.boots)
            try:
                await asyncio.sleep(took_s)
            except asyncio.CancelledError:
                commit.cancel()
                raise
            self.loaded = bool(rules.chains)

    def _commit(self, rules: Ruleset, boots: int) -> None:
        node = self._node
        family = self._kind.family
        if boots != node.boots:
            return
        if not rules.chains:
            if node.tables.pop(family, None):
                self._world.note(f"{node} nft", f"deletes the {family} table")
            return
        if self._table is None:
            node.tables[family] = Table(self._kind, self._world, self._world.chance(node.name, "numgen"))
        self._table.commit(rules)
        self._world.note(f"{node} nft", f"loads the {family} table")

    def renew(self) -> bool:
        if self.loaded and self._table is not None:
            self._table.renew()
        return not self.loaded or self._table is not None

    def send(self, payload: bytes) -> None:
        """Only the lap has rules for a datagram."""
        if self._table is not None:
            self._table.update("unsettled", int.from_bytes(payload))

    async def listing(self) -> str:
        await self._run_nft()
        return "" if self._table is None else self._table.listing()

    def contains(self, name: str, number: int) -> bool:
        table = self._table
        return table is not None and table.contains(name, number)

    def close(self) -> None:
        self.loaded = False

    async def _run_nft(self) -> None:
        await _run_program(self._world, self._node, "nft", self._kind.family)
        if self._node.quirks.nft_fails:
            raise OSError("cannot run nft")


class GuardNft:
    """The NftTable of the guard, of which only the lease is modelled. tests/interop/test_guard.py runs its rules."""

    def __init__(self, world: World, node: Node) -> None:
        self.loaded = False
        self._world = world
        self._node = node

    async def check(self, _rules: Ruleset) -> None:
        await self._run_nft()

    async def load(self, rules: Ruleset) -> None:
        await self._run_nft()
        self.loaded = bool(rules.chains)
        self._node.guarded_until = self._world.now + guard_rules.KIND.lease_s if self.loaded else -math.inf

    def renew(self) -> bool:
        has_table = self._node.guarded_until > -math.inf
        if self.loaded and has_table:
            self._node.guarded_until = self._world.now + guard_rules.KIND.lease_s
        return has_table or not self.loaded

    async def add(self, _name: str, elements: Collection[IPAddress]) -> None:
        if elements:
            await self._run_nft()

    discard = add

    def close(self) -> None:
        self.loaded = False

    async def _run_nft(self) -> None:
        await _run_program(self._world, self._node, "nft", "guard")
        if self._node.quirks.nft_fails:
            raise OSError("cannot run nft")


class Conntrack:
    """It has only the flows that clients keep open."""

    def __init__(self, world: World, node: Node) -> None:
        self._world = world
        self._node = node

    async def check(self) -> None:
        await _run_program(self._world, self._node, "conntrack")

    async def flows_to(self, addresses: Collection[IPAddress]) -> AsyncIterator[list[Flow]]:
        self._node.conntrack_dumps += 1
        if dump_s := self._node.quirks.conntrack_dump_s:
            await asyncio.sleep(dump_s)
        await self.check()
        flows = []
        for packet, tracked in self._node.conntrack.items():
            if tracked.expires_at > self._world.now and packet.flow.address in addresses:
                flows.append(replace(packet.flow, endpoint=str(tracked.pod.ips[packet.version])))
        yield flows

    async def translations(self) -> set[Translation]:
        await _run_program(self._world, self._node, "conntrack", "translations")
        translations = set()
        for packet, tracked in self._node.conntrack.items():
            flow = packet.flow
            endpoint = tracked.pod.ips[packet.version]
            if flow.protocol == "tcp" and endpoint != flow.address:
                translations.add(Translation(str(flow.address), flow.port, str(endpoint)))
        return translations

    async def delete_flows(self, doomed: Collection[FlowGroup]) -> None:
        await self.check()
        conntrack = self._node.conntrack
        before = len(conntrack)
        for packet, tracked in list(conntrack.items()):
            flow = packet.flow
            origins = (Frontend(flow.address, flow.protocol, flow.port), Client(flow.client, flow.protocol, flow.port))
            if any((origin, tracked.pod.ips[flow.address.version]) in doomed for origin in origins):
                del conntrack[packet]
        if len(conntrack) < before:
            self._world.note(f"{self._node} conntrack", f"deletes {before - len(conntrack)} flows")


class Routing:
    """A default route through r1, and no policy routing."""

    rules = staticmethod(_nothing)
    routes = staticmethod(_nothing)

    def __init__(self, node: Node) -> None:
        self._node = node

    async def look_up(self, client: IPAddress, _mark: int = 0) -> tuple[int, IPAddress]:
        return index_of(FIRST), FIRST.address("r1", client.version)

    async def return_route(self, _client: IPAddress, *, in_doubt: bool = False) -> ReturnRoute:
        return self._node.quirks.return_route


class Links:
    """A LinkSource."""

    def __init__(self, world: World, node: Node) -> None:
        self._world = world
        self._node = node

    async def run(self, listener: LinkListener, _log: object) -> None:
        node = self._node
        self._report_addresses(listener)
        gateways = (*node.gateways, *node.quirks.more_gateways)
        listener.set_gateways(frozenset((index_of(FIRST), gateway) for gateway in gateways))
        while True:
            without_carrier = list(node.without_carrier)
            listener.set_links({index_of(network): self._link(network) for network in node.networks})
            if node.drops_addresses:
                self._report_addresses(listener)
            await self._world.until(lambda reported=without_carrier: node.without_carrier != reported)

    def _report_addresses(self, listener: LinkListener) -> None:
        addresses = {index_of(network): self._addresses(network) for network in self._node.networks}
        listener.set_addresses(addresses, frozenset(), frozenset())

    def _link(self, network: Network) -> Link:
        has_carrier = network not in self._node.without_carrier
        return Link(index_of(network), network.interface, self._node.macs[network], carrier=has_carrier)

    def _addresses(self, network: Network) -> tuple[object, ...]:
        name = self._node.name
        link_local = f"fe80::{network.number}:{self._node.number}/64"
        if self._node.drops_addresses and network in self._node.without_carrier:
            return (ip_interface(link_local),)
        return tuple(map(ip_interface, (f"{network.address(name, 4)}/24", f"{network.address(name, 6)}/64", link_local)))
