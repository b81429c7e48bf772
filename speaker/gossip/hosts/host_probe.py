"""Finds out whether a host's kernel responds, independently of its speaker and of the memberlist port.

An ICMP echo reply counts, and so does a TCP connection to the kubelet's port, whether accepted or refused. Time is counted in
rounds of polling, so that a speaker that is short of CPU does not mistake its own delay for silence.

A kernel also responds after Kubernetes and all containers were killed, as by k3s-killall.sh. has_stopped() recognizes that.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Callable, Collection
from contextlib import closing, suppress
from typing import Final

from config.model import IPAddress
from speaker.gossip.hosts.host_sockets import OpenPings
from speaker.gossip.messages import HostState
from speaker.processes.spawner import SENTINEL_PORT

KUBELET_PORT: Final = 10250
ROUNDS: Final = 4
ROUND_S: Final = 0.075
LATE_ROUNDS: Final = 40
"""For how many rounds measure() waits for a reply."""
SLOW_S: Final = 60.0
"""How long a slow host is remembered, which is as long as memberlist backs off. Fast failover's self-check renews it."""

_IDENTIFIERS: Final = itertools.cycle(range(1, 1024))


class HostProber:
    """Tests by ICMP and TCP whether hosts are alive.

    It remembers those that replied slowly, so that their next probes wait longer.
    """

    def __init__(self, open_pings: OpenPings) -> None:
        self._open_pings = open_pings
        self._slow: dict[str, tuple[int, float]] = {}  # For each slow node: the rounds to wait, and until when that applies.

    def patience(self, *nodes: str) -> int:
        """Return the timeout for probing these nodes, in polling intervals. It is longer if one has recently been slow."""
        now = time.monotonic()
        self._slow = {node: (rounds, until) for node, (rounds, until) in self._slow.items() if until > now}
        remembered_rounds = [self._slow[node][0] for node in nodes if node in self._slow]
        return max(remembered_rounds, default=ROUNDS)

    async def measure(self, node: str, addresses: Collection[IPAddress]) -> bool:
        """Return whether a host replies to ICMP or on the kubelet's port, however late, and remember it if it is slow.

        It takes two late replies in a row to count as slow: a host that returns from a fault answers what was queued for it.
        """
        late_rounds: list[int] = []
        with suppress(OSError):  # No socket could be opened.
            while len(late_rounds) < 2:
                rounds = await self._rounds_to_reply(addresses, (KUBELET_PORT,), lambda: LATE_ROUNDS, next(_IDENTIFIERS))
                if not rounds:
                    break
                well_in_time = 2 * rounds <= ROUNDS
                if well_in_time:
                    return True
                late_rounds.append(rounds)
        if len(late_rounds) == 2:
            self._slow[node] = (2 * min(late_rounds), time.monotonic() + SLOW_S)
        return bool(late_rounds)

    async def probe(
        self,
        target: Collection[IPAddress],
        control: Collection[IPAddress],
        memberlist_port: int,
        patience: Callable[[], int] = lambda: ROUNDS,
    ) -> HostState:
        """Probe a host at all its addresses.

        Silence counts only if the live host `control` responds: a firewall may drop probes.

        `patience` returns the number of rounds to wait, which may grow during the probe.
        """
        try:
            alive, probes_pass = await asyncio.gather(
                self._rounds_to_reply(target, (KUBELET_PORT, memberlist_port), patience),
                self._rounds_to_reply(control, (KUBELET_PORT,), patience),
            )
        except OSError:  # No socket could be opened.
            await asyncio.sleep(ROUND_S)  # The caller may try again without a pause.
            return HostState.UNKNOWN
        if alive:
            return HostState.ALIVE
        return HostState.SILENT if probes_pass else HostState.UNKNOWN

    async def has_stopped(self, target: IPAddress, memberlist_port: int, control: IPAddress | None) -> bool:
        """Return whether a host refuses the ports of its speaker, of the speaker's sidecar, and of its kubelet.

        The sidecar outlasts a crash of the speaker and a restart of the kubelet or k3s, and the kubelet outlasts a Pod.
        A firewall can refuse too, so the live host `control` must accept.
        """
        expected = {(target, SENTINEL_PORT): False, (target, KUBELET_PORT): False}
        if control is not None:
            expected |= {(control, SENTINEL_PORT): True, (control, KUBELET_PORT): True}
        with suppress(OSError):  # No socket could be opened.
            if await self._accepts(target, memberlist_port) is False:
                return await asyncio.gather(*itertools.starmap(self._accepts, expected)) == list(expected.values())
        return False

    async def _accepts(self, address: IPAddress, port: int) -> bool | None:
        """Return whether a TCP port accepts a connection, or refuses it; None if there is no answer."""
        with closing(self._open_pings(0)) as pings:
            for _ in range(ROUNDS):
                pings.connect(address, (port,))
                await asyncio.sleep(ROUND_S)
                if pings.answered():
                    return pings.accepted()
        return None

    async def _rounds_to_reply(
        self, addresses: Collection[IPAddress], ports: Collection[int], patience: Callable[[], int], identifier: int = 0
    ) -> int:
        """Ping a host, and return the polling interval in which it first replied, counted from 1; 0 if it never did.

        Only the first ROUNDS intervals send requests.
        With an `identifier`, other ICMP from the host is ignored: the reply to an earlier ping would look like a quick one.
        """
        with closing(self._open_pings(identifier)) as pings:
            number = 0
            while addresses and number < patience():
                if number < ROUNDS:
                    for address in addresses:
                        # ICMP goes first, because the kubelet logs every aborted TLS handshake.
                        pings.send(address, ports if number else ())
                await asyncio.sleep(ROUND_S)
                number += 1
                if pings.answered():
                    return number
        return 0
