"""The order in which Services that need an IP are served. Pure.

Services with a claim to particular IPs go first, so that a Service which accepts any IP does not
take those. A claim comes from requesting an IP, or from having had it. After a change of the IPv6
prefix, a Service has a claim to its old host part (the low 64 bits) under the new prefix.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum, auto

from config.model import IPAddress, ServiceKey
from controller.decide import host_parts
from controller.decide.ipam.ledger import Ledger
from controller.decide.ipam.own_ips import own_ips
from controller.decide.ipam.renumbering import had_requested_host_part, orphaned_host_part
from controller.decide.ipam.request import Request
from controller.decide.retention import RetentionTable
from controller.decide.world import Service, family_of


class Turn(IntEnum):
    """The groups of Services, from the strongest claim to none."""

    CURRENT_USER = auto()
    """Its status has an IP that it can keep, and only the other family changes."""
    REQUEST = auto()
    """It requests particular IPs."""
    HAD_ALL = auto()
    """It can get back all the IPs that it needs, or its host part in its own pool."""
    RETAINED_HOST_PART = auto()
    """It requests the host part of an IP that was retained for it under an old prefix, perhaps that of another pool."""
    HAD_ONE = auto()
    """It can get back one IP of a dual-stack pair, or its host part in another pool."""
    HOST_PART_REQUEST = auto()
    """It requests a bare host part, such as ::80, that it did not have in that pool. A Service that had it goes first."""
    RECREATED = auto()
    """A Service of its name has given up IPs, which it prefers."""
    REST = auto()
    """It has no claim, and takes any free IP."""


@dataclass(frozen=True, slots=True)
class AllocationOrder:
    """Orders Services for the planner (planning/serve.py).

    Attributes:
        ledger: which Service holds which IP.
        retention: the IPs that Services had before they lost them or were deleted.
        displaced: the IPs in the status of each Service that cannot keep them as they are.
        request_of: builds a Service's allocation request.
    """

    ledger: Ledger
    retention: RetentionTable
    displaced: Mapping[ServiceKey, tuple[IPAddress, ...]]
    request_of: Callable[[Service], Request]

    def in_turn(self, services: Iterable[Service]) -> Iterator[Service]:
        """Yield the Services by turn, oldest first. The caller serves each before taking the next."""
        queues: defaultdict[Turn, list[Service]] = defaultdict(list)
        for service in services:
            queues[self._turn(service)].append(service)
        while queues:
            turn = min(queues)
            for service in sorted(queues.pop(turn), key=lambda service: service.age):
                # Its previous IP may just have gone to another Service, which ends its claim.
                # The last turn has no claim to lose, so it needs no second look.
                turn_now = Turn.REST if turn is Turn.REST else self._turn(service)
                if turn_now > turn:
                    queues[turn_now].append(service)
                else:
                    yield service

    def _turn(self, service: Service) -> Turn:
        in_status = self.displaced.get(service.key, ())
        if service.wanted_addresses:
            return self._turn_by_requested_ips(service, in_status)
        had_ips = bool(in_status or service.recorded.noted_ips) or service.key in self.retention.entries
        without_claim = Turn.RECREATED if self.retention.last.of(service.key).addresses else Turn.REST
        if not had_ips:
            return without_claim
        request = self.request_of(service)
        recoverable = self._recoverable_ips(request)
        if not recoverable:
            return min(self._turn_by_host_part(request), without_claim)
        keeps_current_ip = recoverable[0] in in_status
        if keeps_current_ip:
            return Turn.CURRENT_USER
        if family_of(recoverable) is request.family:
            return Turn.HAD_ALL
        return Turn.HAD_ONE

    def _recoverable_ips(self, request: Request) -> tuple[IPAddress, ...]:
        """Return the latest IPs that the Service had and can get back."""
        try:
            by_pool = own_ips(request, self.ledger)
        except Exception:  # noqa: BLE001
            # The allocation will meet the same error, and report it for this Service alone.
            return ()
        # The first pool is that of the most recent IP.
        return next(iter(by_pool.values()), ())

    def _turn_by_requested_ips(self, service: Service, in_status: tuple[IPAddress, ...]) -> Turn:
        if any(address in service.wanted_addresses for address in in_status):
            return Turn.CURRENT_USER
        if not service.wanted_host_part:
            return Turn.REQUEST
        request = self.request_of(service)
        if not had_requested_host_part(request, self.ledger):
            return Turn.HOST_PART_REQUEST
        if any(map(service.requests, in_status)):
            return Turn.CURRENT_USER
        if any(map(self.ledger.is_orphaned, request.retained)):
            return Turn.RETAINED_HOST_PART
        return Turn.REQUEST

    def _turn_by_host_part(self, request: Request) -> Turn:
        """Return the turn of a Service that can get none of its IPs back, but perhaps its host part."""
        host_part = orphaned_host_part(request, self.ledger)
        if host_part is None:
            return Turn.REST
        pools_with_host_part = set()
        for name, pool in self.ledger.pools.items():
            if any(host_parts.in_pools(host_part, [pool])):
                pools_with_host_part.add(name)
        own_pool = request.pool or request.last_pool
        if own_pool in pools_with_host_part:
            return Turn.HAD_ALL
        if pools_with_host_part:
            return Turn.HAD_ONE
        return Turn.REST
