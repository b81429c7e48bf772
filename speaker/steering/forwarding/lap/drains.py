"""Counts the connections that this node still serves, although their new ones go elsewhere. That is its *drain*.

Operators see the counts before they reboot a node. The other speakers learn only whether it drains at all: their new UDP flows
then visit it.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from ipaddress import ip_network
from typing import Final

from config.model import IPAddress
from speaker.decide.buckets import ALL, NONE, BucketSet
from speaker.steering.forwarding.lap.ips import SETTLE_S, IpHistories
from speaker.steering.rule_loading.environment import Environment
from speaker.steering.rule_loading.job import Job
from speaker.steering.rule_loading.pod_networks import NetworkSet

SHORTEST_PAUSE_S: Final = 2.0
LONGEST_PAUSE_S: Final = 60.0
PAUSE_FACTOR: Final = 20
"""Counting reads the whole conntrack table, and is followed by a pause this many times as long."""
AGE_FACTOR: Final = 60
"""The pause also grows with the time since the last move, by a second in a minute."""
IPS_PER_TURN: Final = 200


class Drains:
    """Keep `job` running, and pass the IPs that may have moved to review().

    `own_ips` returns the nodes' addresses, whose connections, like those of this node's Pods, need no forwarding.
    """

    def __init__(self, ips: IpHistories, environment: Environment, own_ips: Callable[[], Iterable[IPAddress]]) -> None:
        self.counts: dict[IPAddress, int | None] = {}
        """The connections to each IP that this node drains; None until they are counted."""
        self.job = Job("count the connections that drain", self._work, environment.changed)
        self._ips = ips
        self._environment = environment
        self._own_ips = own_ips
        self._now = asyncio.get_running_loop().time
        self._to_review: dict[IPAddress, BucketSet] = {}
        """Each has the buckets to assume for an IP that is not in `_served` yet."""
        self._served: dict[IPAddress, BucketSet] = {}
        self._stays_until: dict[IPAddress, float] = {}
        """Until when a drain lasts even without connections: closed ones stay in conntrack, and late clients may open more."""
        self._began_at = 0.0
        self._may_count_at = 0.0

    @property
    def has_served(self) -> bool:
        """Whether this node may have connections to any IP."""
        return bool(self.counts or self._to_review or any(self._served.values()))

    def review(self, addresses: Iterable[IPAddress], *, from_before_start: bool = False) -> None:
        """Have it checked whether this node has lost any buckets of these IPs. Before its start, it may have had all."""
        for address in addresses:
            self._to_review.setdefault(address, ALL if from_before_start else NONE)
        if self._to_review:
            self.job.wake.set()

    async def _work(self) -> float | None:
        await self._find_new_drains()
        if not self.counts:
            return None
        if self._now() >= self._may_count_at:
            await self._count()
        if None in self.counts.values():
            return self._may_count_at
        return max(self._may_count_at, self._now() + min((self._now() - self._began_at) / AGE_FACTOR, LONGEST_PAUSE_S))

    async def _find_new_drains(self) -> None:
        before = dict(self.counts)
        for number, address in enumerate(list(self._to_review), 1):
            assumed = self._to_review.pop(address)
            served = self._ips.served_here(address) if address in self._ips.by_ip else NONE
            if self._served.get(address, assumed) - served:
                self.counts[address] = None
                self._began_at = self._now()
                if address in self._served:
                    self._stays_until[address] = self._now() + SETTLE_S
            self._served[address] = served
            if address not in self._ips.by_ip or served == ALL:
                self._end(address)
            if address not in self._ips.by_ip:
                del self._served[address]
            if number % IPS_PER_TURN == 0:
                await asyncio.sleep(0)
        if self.counts != before:
            self._environment.changed()

    async def _count(self) -> None:
        began_at = self._now()
        pod_networks = await self._environment.pod_routes.networks()
        own_clients = NetworkSet([*map(ip_network, self._own_ips()), *pod_networks])
        counts: Counter[IPAddress] = Counter()
        async for flows in self._environment.host.conntrack.flows_to(self.counts):
            for flow in flows:
                history = self._ips.by_ip.get(flow.address)
                is_own = flow.client in own_clients or flow.client == flow.address  # With IPVS, the node has the IP.
                if history is not None and not flow.ended and not is_own:
                    counts[flow.address] += flow.bucket(by_client=history.by_client) not in self._served[flow.address]
        now = self._now()
        self._may_count_at = now + min(max(SHORTEST_PAUSE_S, PAUSE_FACTOR * (now - began_at)), LONGEST_PAUSE_S)
        for address in list(self.counts):
            self.counts[address] = counts[address]
            if not counts[address] and now >= self._stays_until.get(address, 0.0):
                self._end(address)
        self._environment.changed()

    def _end(self, address: IPAddress) -> None:
        self.counts.pop(address, None)
        self._stays_until.pop(address, None)
