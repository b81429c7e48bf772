"""Assembles BFD (speaker/bgp/sessions/bfd_watch.py) when the first BGPPeer of this node has a BFDProfile."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from config.model import PeerName
from metallb_py.status.bgp import BfdStatus
from speaker import optional
from speaker.bgp.exabgp.supervisor import Supervisor
from speaker.bgp.peers.model import Peering
from speaker.subsystems.context import Context


class BfdSubsystem:
    """Loads and runs BFD once a BGPPeer needs it.

    Keep run() running, and call want() with the peerings. `watch` is None until one of them asks for BFD.
    """

    def __init__(self, context: Context, supervisor: Supervisor, on_down: Callable[[PeerName, str], None]) -> None:
        self.watch: optional.PathWatch | None = None
        self._context = context
        self._supervisor = supervisor
        self._on_down = on_down
        self._started_at = asyncio.get_running_loop().time()
        self._loaded = asyncio.Event()

    def want(self, peerings: Sequence[Peering]) -> None:
        """Configure a BFD session for each of these BGP peers that has a BFDProfile, loading BFD at the first."""
        if self.watch is None:
            if all(peering.bfd is None for peering in peerings):
                return
            self.watch = self._new_watch()
            self._loaded.set()
        self.watch.want(peerings)

    def _new_watch(self) -> optional.PathWatch:
        edges = self._context.edges
        return optional.PathWatch(
            self._context.log,
            self._supervisor,
            edges.programs,
            self._on_down,
            edges.router_probes,
            started_at=self._started_at,
            on_change=self._context.dirty.set,
        )

    def is_up(self, peer: PeerName) -> bool:
        """Return whether the BFD session with a peer is up."""
        return self.watch is not None and peer in self.watch.peers_up

    async def run(self) -> None:
        """Wait until a peer needs BFD, and then run it until cancelled."""
        await self._loaded.wait()
        assert self.watch is not None
        await self.watch.run()

    async def leave(self) -> None:
        """Send AdminDown to all routers. Call this after the BGP sessions have ended."""
        if self.watch is not None:
            await self.watch.leave()

    def report(self) -> BfdStatus:
        """Return the state for /status."""
        return BfdStatus() if self.watch is None else self.watch.report()
