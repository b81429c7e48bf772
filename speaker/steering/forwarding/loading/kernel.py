"""Opens the nftables table of connection forwarding, and starts loader.py once the kernel has proved to support the rules."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from config.model import InterfaceName
from metallb_py.kernel.host import Conntrack, NftTable
from speaker.decide.buckets import BucketSet
from speaker.steering.forwarding.loading.loader import Loader
from speaker.steering.forwarding.model import loader_requests
from speaker.steering.forwarding.model.next_hops import Device, NextHops, Policy, RingHop
from speaker.steering.forwarding.model.tunnel import TunnelEnd
from speaker.steering.forwarding.rules import forward_rules
from speaker.steering.rule_loading.environment import Environment
from speaker.steering.rule_loading.job import LONGEST_RETRY_S
from speaker.steering.rule_loading.kernel_support import SAMPLE_IP, close_table, find_obstacle


class ForwardingKernel:
    """Owns the nftables table that passes packets to other nodes.

    Keep run() running. Requests for rules go to `loader`, which passes each result to `report`.
    """

    def __init__(self, environment: Environment, report: Callable[[loader_requests.LoaderResult], None]) -> None:
        self.problem = "it is starting"
        """Why this node cannot load forwarding rules; empty if it can."""
        self._changed = environment.changed
        self._check_done = environment.checks.register("connection forwarding")
        self._all_checks_done = environment.checks.done
        self._conntrack = environment.host.conntrack
        self._table = environment.host.open_table(forward_rules.KIND)
        self.loader = Loader(self._table, self._conntrack, environment.pod_routes, report, self._changed)

    async def run(self) -> None:
        """Wait until this node can forward, and then keep the forwarding table up to date until cancelled."""
        while True:
            problem = await forwarding_obstacle(self._table, self._conntrack)
            try:
                if not problem:  # Take over the table that a previous speaker on this node may have left.
                    await self.loader.inherit()
            except OSError as error:
                problem = str(error)
            self.problem = problem
            # Endpoint avoidance checks the kernel too. Publish both results together, so that the start is reported once.
            self._check_done()
            await self._all_checks_done.wait()
            self._changed()
            if problem:
                await asyncio.sleep(LONGEST_RETRY_S)
            else:
                await self.loader.run()

    async def stop(self, *, replaced: bool) -> None:
        """Delete the table, unless this speaker is being `replaced`. Then the rules work on until the next one takes over."""
        await close_table(self._table, remove=not replaced)


async def forwarding_obstacle(table: NftTable, conntrack: Conntrack) -> str:
    """Return why packets cannot be passed to other nodes, or an empty string."""
    # A sample that uses every kernel module that the rules need.
    loopback = Device(InterfaceName("lo"), bytes(6), ((1, InterfaceName("lo")),), tunnel=TunnelEnd(1, name=InterfaceName("lo")))
    hops = (NextHops(BucketSet(1), bytes(6), RingHop(bytes(6), 3, bytes(6))),)
    policy = Policy(((loopback, hops),), has_shares=True, udp=True, nodes=frozenset({SAMPLE_IP}))
    rules = forward_rules.render({SAMPLE_IP: policy})
    return await find_obstacle(table, conntrack, rules, "the netdev family, nft_fwd_netdev and nft_hash")
