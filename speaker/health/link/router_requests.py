"""Tests this node's link with ARP or NDP requests to its routers, at the rate that own_link.py sets.

A socket is open only during a test.
"""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

from config.model import InterfaceName, IPAddress
from metallb_py.telemetry.log import get_logger
from speaker.decide.peer_table import PeerTable
from speaker.health.forwarding_check.paced_sending import send_round
from speaker.health.forwarding_check.probe_sockets import ForwardingCheckSockets
from speaker.health.forwarding_check.probes import Resolve
from speaker.health.forwarding_check.targets import ProbeGroup
from speaker.health.link.link_load import LinkLoad
from speaker.health.link.own_link import OwnLink, RouterPace
from speaker.health.link.routers import Router
from speaker.layer2.arp_budget import ArpBudget

FULL_PACE_NODES: Final = 20
"""The largest cluster in which routers are probed at the full rate.

In a larger cluster each speaker asks less often, so that a router never gets more than 100 requests a second.
"""
RETRY_S: Final = 1.0


class RouterRequests:
    """The task that sends ARP and NDP requests to this node's routers, to test its link.

    Keep run() running. The results go to `own_link`, and `on_round` is called after each round.
    """

    def __init__(
        self,
        own_link: OwnLink,
        peers: PeerTable,
        open_sockets: Callable[[], ForwardingCheckSockets],
        budget: ArpBudget,
        on_round: Callable[[], None],
    ) -> None:
        self.routers: Sequence[Router] = ()
        self._own_link = own_link
        self._peers = peers
        self._open_sockets = open_sockets
        self._budget = budget
        self._on_round = on_round
        self._now = asyncio.get_running_loop().time
        self._must_ask = asyncio.Event()

    def follow_pace(self, now: float) -> None:
        """Wake run() if the routers should be probed now."""
        if self.routers and self._own_link.pace(now) is not RouterPace.RESTING:
            self._must_ask.set()

    async def run(self) -> None:
        """Probe the routers whenever the link is in doubt, until cancelled."""
        logged_error = ""
        while True:
            await self._must_ask.wait()
            try:
                with closing(self._open_sockets()) as sockets:
                    await self._ask_until_resting(sockets)
                self._must_ask.clear()
            except OSError as error:  # As without CAP_NET_RAW, or while the interface is down.
                if logged_error != str(error):
                    logged_error = str(error)
                    get_logger("health").info("witnesses_not_asked", error=logged_error)
                await asyncio.sleep(RETRY_S)
            self._own_link.log.interrupt()
            self._on_round()

    async def _ask_until_resting(self, sockets: ForwardingCheckSockets) -> None:
        log = self._own_link.log
        macs: dict[IPAddress, bytes] = {}
        loads: defaultdict[InterfaceName, LinkLoad] = defaultdict(LinkLoad)
        while asked := self.routers:
            due_at = self._now()
            pace = self._own_link.pace(due_at)
            if pace is RouterPace.RESTING:
                return
            for link in {router.link for router in asked}:
                loads[link.name].observe(sockets.counters(link), due_at)

            # After a miss, the request is a broadcast: the router may have another MAC address now.
            requests = [_request(router, macs.get(router.address)) for router in asked]
            await send_round(sockets, requests, self._budget)
            sent_at = self._now()
            log.held_back(sent_at - due_at)
            await asyncio.sleep(self._interval_s(pace))
            replies = sockets.collect()
            macs = replies.macs

            for address, link, _ in asked:
                busy = loads[link.name].is_busy
                log.record(address, sent_at, answered=address in macs, counts_loss=pace is RouterPace.COUNTING, busy=busy)
            for address in replies.repeated:
                log.record_late_answer(address)
            self._on_round()

    def _interval_s(self, pace: RouterPace) -> float:
        """Return the time until the next round, which is longer in a large cluster.

        It has jitter, because otherwise a router's rate limit could drop the same node's request in every round.
        """
        nodes = 1 + len(self._peers.members)
        slowdown = max(1.0, nodes / FULL_PACE_NODES)
        return pace.value * slowdown * random.uniform(0.5, 1.5)  # noqa: S311 - No secret.


def _request(router: Router, mac: bytes | None) -> Resolve:
    group = ProbeGroup("", router.link, router.source, peers={}, faulty=frozenset())
    return Resolve(group, router.address, mac)
