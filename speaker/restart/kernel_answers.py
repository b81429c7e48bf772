"""Has the kernel answer ARP and NDP for the IPs that stay on this node, from one speaker's exit until the next one answers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from typing import Final

from config.model import IPAddress
from metallb_py.kernel.host import HostKernel
from metallb_py.kernel.netfilter.ruleset import Ruleset
from metallb_py.telemetry.log import get_logger
from speaker.decide.time_limits import REPLACEMENT_S
from speaker.decide.world import Link
from speaker.restart import answer_rules

POLL_S: Final = 0.2


class KernelAnswers:
    """Owns the table of answer_rules.py. It needs NET_ADMIN.

    `publish` tells the other speakers whether this works, so that IPs may stay here in a restart (decide/postponement.py).
    """

    def __init__(self, kernel: HostKernel, publish: Callable[[bool], None]) -> None:
        self._kernel = kernel
        self._publish = publish
        self._table = kernel.open_table(answer_rules.KIND)
        self._log = get_logger("speaker")

    async def take_over(self, speaker_answers: Callable[[], bool]) -> None:
        """Remove the previous speaker's table once this one answers, or the lease has ended."""
        self._publish(True)
        loop = asyncio.get_running_loop()
        lease_ends_at = loop.time() + REPLACEMENT_S
        while not speaker_answers() and loop.time() < lease_ends_at:  # noqa: ASYNC110 - It ends within seconds of the start.
            await asyncio.sleep(POLL_S)
        self._publish(await self.remove())

    async def start(self, ips_by_link: Mapping[Link, Collection[IPAddress]], *, proxy_starting: bool) -> None:
        """Have the kernel answer for these IPs, for REPLACEMENT_S. Without any, a previous speaker's table stays."""
        if not ips_by_link:
            return
        try:
            await self._table.load(Ruleset())  # A set that exists would keep its size and its old timeouts.
            await self._table.load(answer_rules.render(ips_by_link, proxy_starting=proxy_starting))
            for link, addresses in ips_by_link.items():
                self._stay_in_groups(link, addresses)
        except OSError as error:
            self._log.warning("kernel_answers_failed", error=str(error))
        else:
            self._log.info("kernel_answers_started", ips=len(set().union(*ips_by_link.values())), seconds=REPLACEMENT_S)

    def _stay_in_groups(self, link: Link, addresses: Collection[IPAddress]) -> None:
        """Keep NICs and switches passing the solicitations for these IPs. The speaker's own memberships end with its sockets.

        The kernel joins the group of each of its addresses, and leaves it when the address expires.
        """
        anchors = {answer_rules.group_anchor(address) for address in addresses if address.version == 6}
        for anchor in sorted(anchors):
            self._kernel.add_deprecated_address(link.index, anchor, answer_rules.KIND.lease_s)

    async def remove(self) -> bool:
        """Remove the table, if there is one. Return whether nftables works."""
        try:
            await self._table.load(Ruleset())
        except OSError as error:
            self._log.warning("kernel_answers_failed", error=str(error))
            return False
        return True
