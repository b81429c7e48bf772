"""Sends a round of probes within the budget of ARP frames."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from speaker.health.forwarding_check.probe_sockets import ForwardingCheckSockets
from speaker.health.forwarding_check.probes import Resolve, Syn, Trace
from speaker.layer2.arp_budget import RETRY_S, ArpBudget


async def send_round(sockets: ForwardingCheckSockets, probes: Iterable[Syn | Resolve | Trace], budget: ArpBudget) -> None:
    """Send all probes in order, and return after the last. The wait for replies must begin only then."""
    now = asyncio.get_running_loop().time
    allowed: list[Syn | Resolve | Trace] = []
    for probe in probes:
        is_arp = isinstance(probe, Resolve) and probe.address.version == 4
        while is_arp and not budget.take_in_turn(sockets, [probe.group.link.name], now()):
            sockets.send(allowed)
            allowed = []
            await asyncio.sleep(RETRY_S)
        allowed.append(probe)
    sockets.send(allowed)
