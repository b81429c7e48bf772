"""A node with one interface and a ready kube-proxy, on which whatever a speaker sends goes nowhere."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Collection, Container, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, cast

from config.model import InterfaceName, IPAddress
from lab.bench.scale.dimensions.inputs import ME, ROUTER, interface_of
from metallb_py.kernel.host import LINUX, Routing
from metallb_py.kernel.local_http import Response
from metallb_py.kernel.netfilter import ruleset
from metallb_py.kernel.netfilter.flows import Flow, FlowGroup, Translation
from metallb_py.kernel.netfilter.ruleset import Kind, Outline, Ruleset
from metallb_py.kernel.netlink.routing import ReturnRoute
from metallb_py.kube.client import KubeClient
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide.world import Link
from speaker.edges import Edges, linux_edges
from speaker.health.service_proxy.proxy_client import ProxyClient
from speaker.layer2.host.link_reader import LinkListener
from speaker.settings import Settings
from speaker.steering.forwarding.tunnel.layout import Layout

_ETH0: Final = Link(2, InterfaceName("eth0"), mac=bytes.fromhex("020000000001"))


class _Links:
    async def run(self, listener: LinkListener, log: Logger) -> None:
        listener.set_links({_ETH0.index: _ETH0})
        listener.set_addresses({_ETH0.index: (interface_of(ME),)}, frozenset(), frozenset())
        listener.set_gateways(frozenset({(_ETH0.index, ROUTER)}))


class _PacketSocket:
    def __init__(self, *_: object) -> None:
        self._ends = socket.socketpair()

    def fileno(self) -> int:
        return self._ends[0].fileno()

    def set_targets(self, targets: Sequence[bytes], *, coarse: bool = False) -> None:
        pass

    def frames(self) -> Iterator[bytes]:
        return iter(())

    def send(self, frame: bytes) -> None:
        pass

    def close(self) -> None:
        for end in self._ends:
            end.close()


class _Table:
    """Writes the script for nft, which is the speaker's part of the work."""

    def __init__(self, kind: Kind) -> None:
        self.loaded = False
        self._kind = kind

    async def check(self, rules: Ruleset) -> None:
        pass

    async def load(self, rules: Ruleset) -> None:
        ruleset.script(self._kind, Outline(), rules)
        await asyncio.sleep(0)
        self.loaded = bool(rules.chains)

    def renew(self) -> bool:
        return True

    def send(self, payload: bytes) -> None:
        pass

    async def listing(self) -> str:
        return ""

    def contains(self, name: str, number: int) -> bool:
        return False

    async def add(self, name: str, elements: Collection[object]) -> None:
        pass

    async def discard(self, name: str, elements: Collection[object]) -> None:
        pass

    def close(self) -> None:
        pass


class _Conntrack:
    async def check(self) -> None:
        pass

    async def flows_to(self, addresses: Collection[IPAddress]) -> AsyncIterator[list[Flow]]:
        yield []

    async def translations(self) -> set[Translation]:
        return set()

    async def delete_flows(self, doomed: Collection[FlowGroup]) -> None:
        pass


class _Routing:
    async def return_route(self, client: IPAddress, *, in_doubt: bool = False) -> ReturnRoute:
        return ReturnRoute.USABLE


class _Tunnel:
    """Every other end passes its test at once, unless it is among the `dead_ends`."""

    def __init__(self, dead_ends: Container[bytes], answered: Callable[[bytes], None]) -> None:
        self._dead_ends = dead_ends
        self._answered = answered

    async def configure(self, layout: Layout) -> int:
        return _ETH0.index + 1

    def renew(self) -> bool:
        return True

    def ask(self, peer: bytes) -> None:
        if peer not in self._dead_ends:
            asyncio.get_running_loop().call_soon(self._answered, peer)

    async def close(self, *, remove: bool) -> None:
        pass


async def _ask_kube_proxy(*_: object) -> Response:
    return Response(200, b'{"nodeEligible": true, "masqueradeAll": false, "clusterCIDR": "10.244.0.0/16"}')


def edges_without_io(settings: Settings, client: KubeClient, dead_ends: Container[bytes]) -> Edges:
    """Replace the edges that the reconcile loop and traffic steering use. Tasks that need others must not run."""
    routing = cast("Routing", _Routing())
    kernel = replace(LINUX, open_table=_Table, conntrack=_Conntrack(), routing=routing, interfaces=list)
    return replace(
        linux_edges(settings, client),
        kube_proxy=ProxyClient(_ask_kube_proxy),
        links=_Links(),
        kernel=kernel,
        packet_socket=_PacketSocket,
        tunnel=partial(_Tunnel, dead_ends),
    )
