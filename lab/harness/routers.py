"""The routers of a Stage: their sessions, and the routes in their kernels over time. peering.py starts them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

from lab.cluster.handle import Cluster
from lab.paths import LabError
from lab.routers.process import Daemon
from lab.routers.watch import Table
from lab.waiting import TIMEOUT_S, until


@dataclass(frozen=True, slots=True)
class Routers:
    """The running routers, by name. `tables` has the routes in each router's kernel, and when they changed."""

    _cluster: Cluster
    daemons: Mapping[str, Daemon]
    tables: Mapping[str, Table]

    @property
    def every_node(self) -> frozenset[str]:
        """The next hops of an IP that every node advertises."""
        return frozenset(str(node.ip) for node in self._cluster.topology.nodes)

    async def established(self) -> None:
        """Wait until all BGP and BFD sessions are up."""
        try:
            await until(lambda: not self._cluster.missing_sessions(), "all BGP and BFD sessions")
        except LabError as error:
            raise LabError(f"{error}; missing: {', '.join(self._cluster.missing_sessions())}") from None

    def by_all(self, address: str) -> bool:
        """Return whether every router forwards an address to all nodes now."""
        return all(table.now(f"{address}/32") == self.every_node for table in self.tables.values())

    async def settled(self, address: str) -> None:
        """Wait until every router forwards an address to all nodes, and every session is up."""
        await self.established()
        what = f"{address} via all nodes on every router"
        await until(lambda: self.by_all(address), what)

    async def routed(self, address: str, hops: frozenset[str], *, after: float, limit_s: float = TIMEOUT_S) -> dict[str, float]:
        """Return the time after `after` at which each router installed exactly these next hops."""
        prefix = f"{address}/32"
        what = f"{prefix} via {', '.join(sorted(hops)) or 'no next hop'}"
        return {
            name: (await until(partial(table.first, prefix, hops, after=after), f"{name}: {what}", timeout_s=limit_s)).at
            for name, table in self.tables.items()
        }
