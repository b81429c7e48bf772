"""Pings the old Pod IPs that are still redirected, to end each redirect as soon as a Pod has its IP.

Node c has booted, and an ingress controller still connects to 10.0.3.7 there, which a redirect sends to a Pod of `shop`. Now a
Pod of `blog` gets 10.0.3.7, and connections that are meant for it must not reach `shop`. Its EndpointSlice shows that too. But
the ingress controller's watch may be ahead of ours, and a Pod need not have a Service. A Pod answers pings before it is ready.

The Pods of a node that was only paused or partitioned answer the first ping, so they get their clients back at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import ExitStack, closing
from typing import Final

from config.model import IPAddress, NodeName
from metallb_py.telemetry.log import get_logger
from speaker.decide.peer_table import PeerTable
from speaker.health.pod_pings import SendPodPing
from speaker.steering.avoidance.ending.pod_bridges import PodBridges

READ_S: Final = 0.1
READS_PER_PING: Final = 4
"""With the ping for the bridge, a round takes half a second."""
PINGS_MAX: Final = 500
"""The IPs that all speakers together may ping at a time. Each ping takes an entry in the conntrack table of their node."""


class OldIpPings:
    """Finds out which old Pod IPs are in use. Keep run() running; it is idle unless follow() has been given some.

    `changed` is called when `in_use` has grown. An IP is not pinged, and counts as silent, until its node has a Pod bridge.
    """

    def __init__(self, ping: SendPodPing, peers: PeerTable, changed: Callable[[], None], bridges: PodBridges) -> None:
        self.in_use: AbstractSet[IPAddress] = frozenset()
        """The IPs that have answered, or cannot be pinged. It is replaced by a new object whenever it changes."""
        self.abandoned: set[IPAddress] = set()
        """The IPs that have left a ping unanswered. If one answers later, that is a new Pod."""
        self._ping = ping
        self._peers = peers
        self._changed = changed
        self._bridges = bridges
        self._redirected: Mapping[IPAddress, NodeName] = {}
        self._wake = asyncio.Event()
        self._has_warned = False

    def follow(self, redirected: Mapping[IPAddress, NodeName], old_ips: AbstractSet[str]) -> None:
        """Set the IPs to ping, each with its former node. What is known of an IP lasts while it is one of `old_ips`."""
        self._redirected = redirected
        if outdated := {ip for ip in (*self.in_use, *self.abandoned) if str(ip) not in old_ips}:
            self.abandoned -= outdated
            self.in_use -= outdated
        if redirected:
            self._wake.set()

    async def run(self) -> None:
        """Ping the redirected IPs until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while addresses := sorted(self._redirected.keys() - self.in_use, key=int):
                await self._ping_once(addresses)

    async def _ping_once(self, addresses: list[IPAddress]) -> None:
        limit = PINGS_MAX // max(len(self._peers.names), 2)
        self._add_in_use(set(addresses[limit:]))  # An IP that cannot be watched must not stay redirected.
        addresses = addresses[:limit]
        with ExitStack() as opened:
            try:
                pingable = await self._bridges.ips_behind_one({address: self._redirected[address] for address in addresses})
                pings = {address: opened.enter_context(closing(self._ping(address))) for address in pingable}
            except OSError as error:  # As without CAP_NET_RAW.
                self._warn_once(error)
                self._add_in_use(set(addresses))
                return
            self._add_abandoned(set(addresses) - pings.keys())
            for _ in range(READS_PER_PING):
                await asyncio.sleep(READ_S)
                self._add_in_use({address for address, ping in pings.items() if ping.answered()})
                # New IPs mean that another node has booted. Ping them at once: only those found silent count as `abandoned`.
                has_new_ips = bool(self._redirected.keys() - self.in_use - set(addresses))
                if has_new_ips:
                    return
        self._add_abandoned(set(addresses))

    def _add_abandoned(self, silent: AbstractSet[IPAddress]) -> None:
        still_redirected = self._redirected.keys() & silent
        self.abandoned.update(still_redirected - self.in_use)

    def _add_in_use(self, addresses: AbstractSet[IPAddress]) -> None:
        if not addresses <= self.in_use:
            self.in_use = frozenset(self.in_use | addresses)
            self._changed()

    def _warn_once(self, error: OSError) -> None:
        if not self._has_warned:
            self._has_warned = True
            consequence = "the redirects of Pod IPs end when their node's host is back"
            get_logger("steering").warning("old_pod_ips_not_pinged", error=str(error), consequence=consequence)
