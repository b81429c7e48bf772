"""A node's netfilter, routing and settings as interfaces. LINUX is the real kernel, whose modules document each method."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Container
from dataclasses import dataclass
from ipaddress import IPv6Address
from typing import Final, Protocol

from config.model import IPAddress
from metallb_py.kernel import sysctl
from metallb_py.kernel.netfilter import conntrack
from metallb_py.kernel.netfilter.flows import Flow, FlowGroup, Translation
from metallb_py.kernel.netfilter.ruleset import Kind, Ruleset
from metallb_py.kernel.netfilter.table import Table
from metallb_py.kernel.netlink import addresses, gateways, routing, survey
from metallb_py.kernel.netlink.model import Route, Rule, Survey
from metallb_py.kernel.netlink.routing import ReturnRoute


class NftTable(Protocol):
    """One nftables table, as in netfilter/table.py."""

    loaded: bool

    async def check(self, rules: Ruleset) -> None:
        """Verify rules without committing them."""

    async def load(self, rules: Ruleset) -> None:
        """Replace the table's content."""

    def renew(self) -> bool:
        """Renew the lease; return False if the table is gone."""

    def send(self, payload: bytes) -> None:
        """Send a datagram to the rules."""

    async def listing(self) -> str:
        """Return the table as text."""

    def contains(self, name: str, number: int) -> bool:
        """Return whether a set has this number."""

    async def add(self, name: str, elements: Collection[object]) -> None:
        """Add elements to a set."""

    async def discard(self, name: str, elements: Collection[object]) -> None:
        """Remove elements from a set."""

    def close(self) -> None:
        """Stop renewing the lease."""


class Conntrack(Protocol):
    """The connection tracking table, as in netfilter/conntrack.py."""

    async def check(self) -> None:
        """Raise OSError if it cannot be read."""

    def flows_to(self, addresses: Collection[IPAddress]) -> AsyncIterator[list[Flow]]:
        """Yield batches of the flows to these IPs."""

    async def translations(self) -> set[Translation]:
        """Return the destination NATs of the open TCP connections."""

    async def delete_flows(self, doomed: Collection[FlowGroup]) -> None:
        """Delete these flows."""


class Routing(Protocol):
    """Routing rules and routes, as in netlink/routing.py."""

    def rules(self) -> AsyncIterator[Rule]:
        """Yield all rules."""

    def routes(self, table: int) -> AsyncIterator[Route]:
        """Yield the routes of a table."""

    async def add(self, entry: Rule | Route) -> None:
        """Add a rule or a route."""

    async def delete(self, entry: Rule | Route) -> None:
        """Delete a rule or a route."""

    async def look_up(self, client: IPAddress, mark: int = 0) -> tuple[int, IPAddress | None] | None:
        """Return the interface index and the gateway of the route to a client."""

    async def return_route(self, client: IPAddress, *, in_doubt: bool = False) -> ReturnRoute:
        """Return whether this node could reply to a client."""

    def set_src_valid_mark(self, interface: str, *, on: bool) -> None:
        """Let reverse path filtering on an interface see the mark."""


@dataclass(frozen=True, kw_only=True)
class HostKernel:
    """What traffic steering and the return path need from the kernel, apart from packet sockets."""

    open_table: Callable[[Kind], NftTable]
    conntrack: Conntrack
    routing: Routing
    routes_through: Callable[[Container[int], int], AsyncIterator[Route]]
    """Yields the routes of an IP version that have a gateway behind one of these interfaces."""
    main_routes: Callable[[], AsyncIterator[Route]]
    """Yields the unicast routes of the main table."""
    interfaces: Callable[[], list[tuple[int, str]]]
    """Returns the index and name of every interface."""
    add_deprecated_address: Callable[[int, IPv6Address, int], None]
    """Gives the interface with this index an address for so many seconds."""
    read_sysctl: sysctl.ReadSysctl
    survey: Callable[[], Awaitable[Survey | None]]
    """Returns the routes and links for /status, if they can be read."""


LINUX: Final = HostKernel(
    open_table=Table,
    conntrack=conntrack,
    routing=routing,
    routes_through=gateways.routes_through,
    main_routes=gateways.main_routes,
    interfaces=socket.if_nameindex,
    add_deprecated_address=addresses.add_deprecated,
    read_sysctl=sysctl.read,
    survey=survey.read,
)
