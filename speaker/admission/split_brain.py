"""Keeps a speaker that could not join the others from taking IPs that they answer for.

Such a speaker (TCP port 7946 is blocked, its key differs, or its node has lost its address) wins every election, and cannot
tell whether the others are dead. The network can: it probes each IP that it wins, and announces only those that nobody answers
for. It keeps probing, so it takes over when the owner dies, and yields when another speaker starts to answer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Final

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.timer import Timer
from speaker.decide.admission import ProbeState
from speaker.decide.plan import NAMED_MAX
from speaker.decide.world import Speakers
from speaker.layer2.probe.arp_probe import ProbeResult, ProbeSchedule
from speaker.layer2.probe.prober import AddressProber

SPLIT_BRAIN_SCHEDULE: Final = ProbeSchedule(
    count=3, max_initial_delay_s=0.3, min_interval_s=0.5, max_interval_s=0.55, listen_s=0.7
)
"""The timing of split brain probes, which outlasts a failover. The random delays let one of two such speakers go first."""
REPROBE_S: Final = 1.0
REPROBE_BATCH: Final = 20


class SplitBrainGuard:
    """Probes the IPs that this node wins while it cannot join other speakers, to find those that they announce.

    `make_prober` takes a schedule and the callback for its results. `on_change` is called with an IP that has a new result.
    """

    def __init__(self, make_prober: Callable[..., AddressProber], on_change: Callable[[IPAddress], None]) -> None:
        self.unreached = ""
        """Which speakers could not be joined, and why. While it is empty, nothing is probed."""
        self._prober = make_prober(SPLIT_BRAIN_SCHEDULE, on_result=self._on_result)
        self._on_change = on_change
        self._lost_address = ""
        self._watched: dict[IPAddress, frozenset[InterfaceName]] = {}
        self._results: dict[IPAddress, ProbeState | bytes] = {}
        """For each probed IP, the MAC address that answers for it, or FREE."""
        self._timer = Timer(self._reprobe)

    def update(self, speakers: Speakers) -> bool:
        """Set the speakers that could not be joined; return whether they have changed."""
        before = self.unreached
        self._lost_address = speakers.lost_address
        nodes = ", ".join(sorted(speakers.unreached)[:NAMED_MAX])
        cause = speakers.lost_address or "check the memberlist TCP port and key"
        self.unreached = f"cannot join the speakers on {nodes} ({cause})" if nodes else ""
        return self.unreached != before

    def result(self, address: IPAddress, *, answering: bool) -> ProbeState | bytes:
        """Return the MAC address of another host that answers for an IP, or else FREE or PENDING.

        Until the first probe result, a node keeps its IPs, unless it has lost its own address.
        """
        if not self.unreached:
            return ProbeState.FREE
        if address in self._results:
            return self._results[address]
        keeps_ip_meanwhile = answering and not self._lost_address
        return ProbeState.FREE if keeps_ip_meanwhile else ProbeState.PENDING

    def keep_probing(self, address: IPAddress, interfaces: frozenset[InterfaceName]) -> None:
        """Keep probing an IP on these interfaces; with none, stop."""
        if interfaces and self.unreached:
            if address not in self._watched:
                self._prober.probe(address, interfaces)
            self._watched[address] = interfaces
        elif address in self._watched:
            del self._watched[address]
            self._results.pop(address, None)
            self._prober.cancel(address)

    def close(self) -> None:
        """Stop probing."""
        self._timer.cancel()
        self._prober.close()

    def _on_result(self, result: ProbeResult) -> None:
        macs = [reply.mac for reply in result.replies]
        owner = min(macs, default=ProbeState.FREE)  # The lowest, so that the order of the replies changes nothing.
        if owner != self._results.get(result.address):
            self._results[result.address] = owner
            self._on_change(result.address)
        self._timer.no_later_than(asyncio.get_running_loop().time() + REPROBE_S)

    def _reprobe(self) -> None:
        """Probe the next few IPs in rotation."""
        for address in list(islice(self._watched, REPROBE_BATCH)):
            interfaces = self._watched.pop(address)
            self._watched[address] = interfaces  # Moves it to the end of the rotation.
            self._prober.probe(address, interfaces)
