"""Keeps the host part (the low 64 bits) of a Service's IPv6 address when its pool gets a new prefix. Pure.

After such a change, the old IP is "orphaned": it is in no pool. The Service then moves from, say,
2001:db8:a::80 to 2001:db8:b::80, because routers keep their firewall rules by host part.
"""

from __future__ import annotations

from config.model import IPAddress, PoolName
from controller.decide import host_parts
from controller.decide.ipam.free_ips import FreeIPs
from controller.decide.ipam.ledger import Ledger
from controller.decide.ipam.request import Refusal, Request
from controller.decide.reason import Reason


def orphaned_host_part(request: Request, ledger: Ledger) -> IPAddress | None:
    """Return the host part of the Service's latest IPv6 address, if that address is in no pool."""
    for address in request.own:
        if address.version == 6:
            return None if ledger.pool_of(address) else host_parts.host_part_of(address)
    return None


def with_same_host_part(
    name: PoolName,
    request: Request,
    ledger: Ledger,
    free: FreeIPs,
) -> IPAddress | None:
    """Return the pool's IP with the Service's orphaned host part, if it may be auto-assigned."""
    host_part = orphaned_host_part(request, ledger)
    if host_part is None:
        return None
    for address in host_parts.in_pools(host_part, [ledger.pools[name]]):
        reserved_or_unusable = not ledger.pool_unless_skipped(address)
        in_use = ledger.conflict(request.service, (address,), request.sharing)
        # Leave the IP to a pending Service that requests it, unless the two might share it.
        requested = address in free.requested and not request.sharing.key
        if reserved_or_unusable or ledger.is_retained(address) or in_use or requested:
            continue
        return address
    return None


def had_requested_host_part(request: Request, ledger: Ledger) -> bool:
    """Return whether the Service has or had the host part that it requests, in the pool that it requests it from.

    An orphaned IP does not reveal its pool. So it counts unless the status names another pool, or the request has changed.
    """
    pool = _pool_of_request(request, ledger)
    moves_between_pools = request.last_pool != pool and request.last_pool in ledger.pools
    for address in request.own:
        if not _has_host_part(address, request):
            continue
        if own_pool := ledger.pool_of(address):
            is_same_pool = own_pool.name == pool
        elif address in request.displaced:
            is_same_pool = not moves_between_pools
        else:
            is_same_pool = not request.given_up
        if is_same_pool:
            return True
    return False


def _has_host_part(address: IPAddress, request: Request) -> bool:
    if address.version == 4:
        return False
    requested = [host_parts.host_part_of(ip) for ip in request.addresses if ip.version == 6]
    return host_parts.host_part_of(address) in requested


def _pool_of_request(request: Request, ledger: Ledger) -> PoolName | None:
    """Return the pool of a requested whole IP, or else the requested pool."""
    for address in request.addresses:
        if pool := ledger.pool_of(address):
            return pool.name
    return request.pool


def refuse_retained_host_part(addresses: tuple[IPAddress, ...], request: Request, ledger: Ledger) -> Refusal | None:
    """Return a Refusal if a requested IP has the host part of an orphaned IP that is retained for another namespace."""
    for address in addresses:
        is_retained = ledger.is_host_part_retained_for_others(request.namespace, address)
        if is_retained and not had_requested_host_part(request, ledger):
            detail = f"the host part of {address} is retained for a deleted Service in another namespace"
            return Refusal(Reason.ADDRESS_KEPT, detail)
    return None


def awaits_renumbering(addresses: tuple[IPAddress, ...], request: Request, ledger: Ledger) -> bool:
    """Return whether these IPs must wait, because another Service may be about to move to one.

    For a few seconds after a pool's prefix has changed, the change is unconfirmed, and Services
    keep their orphaned IPs. Their host parts must stay free under the new prefix meanwhile.
    """
    if not ledger.doubt.unconfirmed:
        return False
    for address in addresses:
        is_entitled = address in request.addresses or address in request.own
        if address.version == 4 or is_entitled:
            continue
        if host_parts.host_part_of(address) in ledger.orphaned_host_parts:
            return True
    return False
