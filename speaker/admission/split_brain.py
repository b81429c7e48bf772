"""Keeps a speaker that could not join the others from taking IPs that they answer for.

Such a speaker (TCP port 7946 is blocked, its key differs, or its node has lost its address) wins every election, and cannot tell
whether the others are dead. The network can: it probes each IP that it wins, and announces only those that nobody answers for. It
keeps probing, so it takes over when the owner dies, and yields when another speaker starts to answer. conflict_detection.py passes
each decision through it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from config.model import InterfaceName, IPAddress, NodeName, ServiceKey
from speaker.decide.plan import NAMED_MAX, Decision
from speaker.decide.reason import Reason
from speaker.decide.world import Speakers
from speaker.layer2.probe.arp_probe import ProbeResult, ProbeSchedule
from speaker.layer2.probe.prober import Prober
from speaker.timer import Timer

SPLIT_BRAIN_SCHEDULE: Final = ProbeSchedule(
    count=3, max_initial_delay_s=1.0, min_interval_s=0.5, max_interval_s=0.7, listen_s=0.7, collect_all=True
)
"""Longer than a failover among the others. The random delays let one of two such speakers go first."""
REPROBE_S: Final = 1.0
REPROBE_BATCH: Final = 20


class _Probed(msgspec.Struct):
    """An IP that this node has won. `owner` is the MAC address that answers: empty if none does, None until that is known."""

    interfaces: frozenset[InterfaceName]
    services: set[ServiceKey] = msgspec.field(default_factory=set)
    owner: bytes | None = None


class SplitBrainGuard:
    """`make_prober` takes the callback for probe results. `dirty` is set when a result changes a decision."""

    def __init__(self, make_prober: Callable[[Callable[[ProbeResult], None]], Prober], dirty: asyncio.Event) -> None:
        self._prober = make_prober(self._on_result)
        self._dirty = dirty
        self._unreached: frozenset[NodeName] = frozenset()
        self._lost_address = ""
        self._probed: dict[IPAddress, _Probed] = {}
        self._changed: set[ServiceKey] = set()
        self._timer = Timer(self._reprobe)

    def update(self, speakers: Speakers, services: Iterable[ServiceKey]) -> set[ServiceKey]:
        """Set the speakers that could not be joined; return the Services to decide again."""
        if (speakers.unreached, speakers.lost_address) != (self._unreached, self._lost_address):
            self._unreached, self._lost_address = speakers.unreached, speakers.lost_address
            self._changed.update(services if self._lost_address else (), *(one.services for one in self._probed.values()))
        changed, self._changed = self._changed, set()
        return changed

    def filter_decision(self, key: ServiceKey, before: Decision | None, decision: Decision | None) -> Decision | None:
        """Return the decision, without its announcement if another host may answer for one of its IPs."""
        announce = decision.announce if decision is not None and self._unreached else None
        for address in before.addresses if before is not None and self._probed else ():
            if announce is None or address not in announce.addresses:
                self._forget(address, key)
        if decision is None or announce is None:
            return decision
        announced = before.announce.addresses if before is not None and before.announce is not None else ()
        blocked = []
        for address in announce.addresses:
            if address not in self._probed:
                keeps = address in announced and not self._lost_address
                self._probed[address] = _Probed(announce.interfaces, owner=b"" if keeps else None)
                self._prober.probe(address, announce.interfaces)
            probed = self._probed[address]
            probed.interfaces = announce.interfaces
            probed.services.add(key)
            if probed.owner != b"":
                blocked.append(f"{probed.owner.hex(':')} answers for {address}" if probed.owner else f"probing {address} first")
        if not blocked:
            return decision
        nodes = ", ".join(sorted(self._unreached)[:NAMED_MAX])
        cause = self._lost_address or "check the memberlist TCP port and key"
        detail = f"cannot join the speakers on {nodes} ({cause}); {', '.join(blocked)}"
        return replace(decision, announce=None, reason=Reason.WAITING_FOR_MEMBERS, detail=detail)

    def close(self) -> None:
        """Stop probing."""
        self._timer.cancel()
        self._prober.close()

    def _forget(self, address: IPAddress, key: ServiceKey) -> None:
        if (probed := self._probed.get(address)) is not None:
            probed.services.discard(key)
            if not probed.services:
                del self._probed[address]
                self._prober.cancel(address)

    def _on_result(self, result: ProbeResult) -> None:
        probed, owner = self._probed[result.address], min((one.mac for one in result.replies), default=b"")
        if owner != probed.owner:
            probed.owner = owner
            self._changed |= probed.services
            self._dirty.set()
        self._timer.no_later_than(asyncio.get_running_loop().time() + REPROBE_S)

    def _reprobe(self) -> None:
        """Probe the next few IPs in rotation."""
        for address in list(islice(self._probed, REPROBE_BATCH)):
            probed = self._probed[address] = self._probed.pop(address)
            self._prober.probe(address, probed.interfaces)
