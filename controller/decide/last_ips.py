"""Remembers the last IPs of deleted Services, because DNS records, port forwards and clients may still lead there. Pure.

Unlike a retained IP (retention.py), a last IP is free, and nobody has to ask for it to be remembered. A Service of the same
name prefers it, and the ledger hands it to others only when the pool has no other. It is forgotten when a Service takes it,
when no pool contains it, or when MAX_SERVICES newer ones are remembered.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

import msgspec

from config.model import IPAddress, ServiceKey
from controller.decide.ipam.ledger import Ledger
from controller.decide.world import Service

MAX_SERVICES: Final = 1000
"""With this limit, last IPs usually take at most an eighth of the retention ConfigMap."""


class Last(msgspec.Struct, frozen=True):
    """The IPs of a deleted Service, and since when they are free, in Unix seconds."""

    addresses: tuple[IPAddress, ...]
    since: float


class LastIPs:
    """The last IPs by Service, oldest first. It adds each Service whose entry changes to `changed`."""

    def __init__(self, changed: set[ServiceKey]) -> None:
        self._entries: dict[ServiceKey, Last] = {}
        self._services: dict[IPAddress, set[ServiceKey]] = {}
        """The Services that had each IP: several if they shared it."""
        self._changed = changed

    @property
    def entries(self) -> Mapping[ServiceKey, Last]:
        """All entries, oldest first."""
        return MappingProxyType(self._entries)

    def of(self, service: ServiceKey) -> tuple[IPAddress, ...]:
        """Return the IPs that a deleted Service of this name had."""
        last = self._entries.get(service)
        return () if last is None else last.addresses

    def remember(self, service: ServiceKey, last: Last, ledger: Ledger) -> None:
        """Add the newest entry, and forget the oldest if there are too many."""
        self._forget(service, ledger)
        self._entries[service] = last
        self._changed.add(service)
        for address in last.addresses:
            self._services.setdefault(address, set()).add(service)
            ledger.defer(address)
        if len(self._entries) > MAX_SERVICES:
            oldest = next(iter(self._entries))
            self._forget(oldest, ledger)

    def note_user(self, service: Service, held: tuple[IPAddress, ...], ledger: Ledger) -> None:
        """Forget the entry of a Service that holds IPs. Unless it may share them, remove them from the other entries too."""
        if not held or not self._entries:
            return
        self._forget(service.key, ledger)
        if service.sharing.key:
            return
        for address in held:
            for former_user in sorted(self._services.get(address, ())):
                self._drop_address(former_user, address, ledger)

    def reapply(self, ledger: Ledger) -> None:
        """Defer the IPs in a rebuilt ledger, and forget those that are in none of its pools."""
        for service, last in list(self._entries.items()):
            for address in last.addresses:
                if ledger.pool_of(address) is None:
                    self._drop_address(service, address, ledger)
                else:
                    ledger.defer(address)

    def _forget(self, service: ServiceKey, ledger: Ledger) -> None:
        for address in self.of(service):
            self._drop_address(service, address, ledger)

    def _drop_address(self, service: ServiceKey, address: IPAddress, ledger: Ledger) -> None:
        last = self._entries[service]
        remaining = tuple(other for other in last.addresses if other != address)
        if remaining:
            self._entries[service] = Last(remaining, last.since)
        else:
            del self._entries[service]
        self._changed.add(service)
        self._services[address].remove(service)
        if not self._services[address]:
            del self._services[address]
            ledger.end_deferral(address)
