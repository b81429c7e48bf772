"""The state machine of IP conflict detection. No I/O; conflict_detection.py drives it.

Only IPs that no node has announced yet are held back. An IP that exists when this speaker starts, or that another node owned,
is announced immediately, unless the Service's conditions show that it was never announced (speaker/inputs/conditions.py). An IP
in use by a foreign host is reprobed periodically until it is free.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

import msgspec

from config.model import Config, InterfaceName, IPAddress, NodeName, Pool, PoolName, ServiceKey
from speaker.decide.admission import ProbeState
from speaker.decide.world import Service
from speaker.layer2.probe.arp_probe import CONFLICT_DETECTION_SCHEDULE, ProbeResult

REPROBE_AFTER_S: Final = 10.0
"""The interval of probes for an IP in use by a foreign host. A Service that is to replace that host waits for the next one.

It is multiplied by the number of such IPs, so that more of them cost no more frames.
"""
REPROBE_AFTER_MAX_S: Final = 300.0
REUSE_WINDOW_S: Final = 600.0
"""How long a released IP still counts as ours, so that a recreated Service does not wait for probes."""


class _CheckedAddress(msgspec.Struct):
    """An IP under conflict detection. `announced_at` is from when some node may have announced it; infinite if none has."""

    announced_at: float = math.inf
    verified: bool = False
    """Whether this node probed or announced it, or saw it in use by a Service. If not, `announced_at` is only assumed."""

    @property
    def cleared(self) -> bool:
        """Whether it may be announced without probing."""
        return self.announced_at < math.inf


class ForeignOwner(msgspec.Struct, frozen=True):
    """The foreign host that uses an IP: its MAC address (6 bytes), and where and when to reprobe."""

    mac: bytes
    interfaces: frozenset[InterfaceName]
    reprobe_at: float


class ConflictState:
    """The state machine that tracks which IPs need a conflict probe. Times are seconds on a monotonic clock.

    `taken` holds the IPs in use by foreign hosts.
    """

    def __init__(self, me: NodeName) -> None:
        self._me = me
        self._config: Config | None = None
        self._services: Mapping[ServiceKey, Service] = {}
        self._pools: Mapping[PoolName, Pool] = {}
        self._addresses: dict[IPAddress, _CheckedAddress] = {}
        self._probes: dict[IPAddress, frozenset[InterfaceName]] = {}
        self._changed: set[IPAddress] = set()
        self._released_at: dict[IPAddress, float] = {}  # When announced IPs lost their last Service, oldest first.
        self.taken: dict[IPAddress, ForeignOwner] = {}

    def covers(self, address: IPAddress) -> bool:
        """Return whether an IP is in a pool with conflict detection."""
        return self.pool_of(address) is not None

    def pool_of(self, address: IPAddress) -> Pool | None:
        """Return an IP's pool, if that has conflict detection."""
        return next((pool for pool in self._pools.values() if address in pool), None)

    def result(self, address: IPAddress) -> ProbeState | bytes:
        """Return the MAC address of the foreign host that uses an IP; else FREE if it may be announced, or PENDING a probe."""
        if address not in self._addresses or self._addresses[address].cleared:
            return ProbeState.FREE
        return self.taken[address].mac if address in self.taken else ProbeState.PENDING

    def take_probe_changes(self) -> Mapping[IPAddress, frozenset[InterfaceName]]:
        """Return and clear the changed probes: the interfaces for each IP. An empty set cancels its probe."""
        changes, self._changed = {address: self._probes.get(address, frozenset()) for address in self._changed}, set()
        return changes

    def sync(self, config: Config, services: Mapping[ServiceKey, Service]) -> None:
        """Apply the pools and Services, before any decision about them.

        The IPs found at startup count as announced. So do those that a Service had before a pool with conflict detection
        contained them, as when the pool is recreated.
        """
        old_config, old_services = self._config, self._services
        self._config, self._services = config, services
        if config is old_config:
            return
        self._pools = {name: pool for name, pool in config.pools.items() if pool.conflict_detection}
        for address in [tracked for tracked in {**self._addresses, **self.taken} if not self.covers(tracked)]:
            self._forget(address)
            self.taken.pop(address, None)
        for service in (services if old_config is None else old_services).values():
            for address in service.addresses:
                if address not in self._addresses and self.covers(address):
                    self._addresses[address] = _CheckedAddress(announced_at=-math.inf)

    def follow(self, address: IPAddress, winner: NodeName | None, now: float, *, answering: bool, unused: bool) -> None:
        """Update whether an IP needs a conflict probe before this node announces it, given the winner of its election.

        It needs none once another node has won it. `answering` says that this node already announces it. `unused` says that its
        Services' conditions show no announcement yet, which overrides the assumption that an IP found at start-up or won by
        another node is in use.
        """
        if address not in self._addresses:
            reused = now - self._released_at.pop(address, -math.inf) <= REUSE_WINDOW_S
            self._addresses[address] = _CheckedAddress(announced_at=-math.inf if reused else math.inf, verified=reused)
        checked = self._addresses[address]
        if winner == self._me and answering:
            checked.verified = True
            self.clear(address, now)
        elif winner == self._me:
            if unused and not checked.verified:
                checked.announced_at = math.inf
        elif winner is not None:  # Another node announces it, now or after its own probes.
            checked.verified |= not unused
            self.clear(address, now + CONFLICT_DETECTION_SCHEDULE.max_duration_s)

    def clear(self, address: IPAddress, announced_at: float) -> None:
        """Let an IP be announced without a probe."""
        checked = self._addresses[address]
        checked.announced_at = min(checked.announced_at, announced_at)
        self.set_probe(address, frozenset())

    def handle(self, result: ProbeResult, now: float) -> None:
        """Record a probe result."""
        interfaces = self._probes.pop(result.address, frozenset())
        checked = self._addresses.get(result.address, _CheckedAddress())
        if result.replies:
            taken_count = len(self.taken.keys() | {result.address})
            wait_s = min(REPROBE_AFTER_S * taken_count, REPROBE_AFTER_MAX_S)
            self.taken[result.address] = ForeignOwner(result.replies[0].mac, interfaces, now + wait_s)
        else:
            self.taken.pop(result.address, None)
            checked.announced_at, checked.verified = now, True

    def tick(self, now: float) -> None:
        """Reprobe the IPs in use by foreign hosts."""
        for address, owner in self.taken.items():
            if owner.reprobe_at <= now:
                self.set_probe(address, owner.interfaces)

    def wake_at(self) -> float | None:
        """When tick() is due next; None if there is no conflict."""
        return min((owner.reprobe_at for address, owner in self.taken.items() if address not in self._probes), default=None)

    def set_probe(self, address: IPAddress, on: frozenset[InterfaceName]) -> None:
        """Set the interfaces on which an IP is probed; none cancels probing."""
        if on != self._probes.get(address, frozenset()):
            self._changed.add(address)
            self._probes[address] = on
            if not on:
                del self._probes[address]

    def release(self, address: IPAddress, now: float, *, revoked: bool) -> None:
        """Record that an IP has lost its last Service. If it was announced, it needs no probe for REUSE_WINDOW_S.

        `revoked` says that the Service's conditions show no announcement. The IP may then belong to a foreign host.
        """
        checked = self._addresses.get(address, _CheckedAddress())
        if checked.announced_at <= now and (checked.verified or not revoked):
            self._released_at[address] = now
        self._forget(address)
        while now - next(iter(self._released_at.values()), now) > REUSE_WINDOW_S:
            del self._released_at[next(iter(self._released_at))]

    def _forget(self, address: IPAddress) -> None:
        """Forget an IP. A conflict stays recorded, so that the next Service does not get the IP either."""
        if self._addresses.pop(address, None) is not None:
            self.set_probe(address, frozenset())
