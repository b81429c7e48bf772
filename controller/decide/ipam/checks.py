"""Checks whether a Service may have particular IPs. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from config.model import IPAddress, Pool, PoolName, ServiceKey
from config.reservations import admits
from config.selectors import selects
from controller.decide.ipam.ledger import Ledger
from controller.decide.ipam.ranges import is_buggy
from controller.decide.ipam.request import Allocation, Refusal
from controller.decide.ipam.unusable import EXPLANATIONS
from controller.decide.reason import Reason
from controller.decide.sharing import NOT_SHARED, Sharing

_REVOKING_REASONS: Final = frozenset({Reason.ADDRESS_TAKEN, Reason.ADDRESS_OF_API_SERVER})
"""An IP that a foreign host or the API server uses is even taken from a Service that has it."""


def assign(
    service: ServiceKey,
    labels: Mapping[str, str],
    addresses: tuple[IPAddress, ...],
    ledger: Ledger,
    sharing: Sharing = NOT_SHARED,
    *,
    already_assigned: bool = False,
) -> Allocation | Refusal:
    """Return an Allocation of exactly these IPs, if their pool allows the Service and their users can share.

    This only checks, and changes nothing. `already_assigned` says that the IPs are in the Service's
    status. It may then keep them even if they are reserved or retained for others.
    """
    namespace = service.partition("/")[0]
    new_addresses = () if already_assigned else addresses
    pool = _common_pool(addresses, ledger)
    if isinstance(pool, Refusal):
        return pool
    if objection := incompatible(pool, namespace, labels):
        detail = f'pool "{pool.name}" {objection}'
        return _not_allowed(Reason.POOL_NOT_FOR_SERVICE, addresses, detail)
    for address in new_addresses:
        if not admits(pool, address, service, labels):
            detail = f"{address} is reserved for other Services"
            return _not_allowed(Reason.POOL_NOT_FOR_SERVICE, addresses, detail)
    for address in addresses:
        if refusal := _refuse_unusable(address, ledger, already_assigned=already_assigned):
            return refusal
    if conflict := ledger.conflict(service, addresses, sharing):
        return Refusal(Reason.ADDRESS_IN_USE, str(conflict))
    for address in new_addresses:
        if ledger.is_retained_for_others(namespace, address):
            detail = f"{address} is retained for a deleted Service in another namespace"
            return Refusal(Reason.ADDRESS_KEPT, detail)
    return Allocation(addresses, pool.name)


def _common_pool(addresses: tuple[IPAddress, ...], ledger: Ledger) -> Pool | Refusal:
    """Return the pool that contains all of these IPs."""
    pools: dict[PoolName, Pool] = {}
    for address in addresses:
        pool = ledger.pool_of(address)
        if pool is None:
            detail = not_in_pool_message(address, ledger)
            return _not_allowed(Reason.NOT_IN_A_POOL, addresses, detail)
        pools[pool.name] = pool
    if len(pools) > 1:
        return _not_allowed(Reason.NOT_IN_A_POOL, addresses, "the addresses are in different pools")
    (only_pool,) = pools.values()
    return only_pool


def incompatible(pool: Pool, namespace: str, labels: Mapping[str, str]) -> str:
    """Return why a pool does not allow a Service with this namespace and these labels; empty if it does."""
    if pool.namespaces is not None and namespace not in pool.namespaces:
        return f'does not allow namespace "{namespace}"'
    if not selects(pool.service_selectors, labels):
        return "does not select this Service's labels"
    return ""


def _refuse_unusable(address: IPAddress, ledger: Ledger, *, already_assigned: bool) -> Refusal | None:
    """Return a Refusal if the IP cannot work, for example because it is a node's own."""
    reason = ledger.unusable_reason(address)
    if reason is None:
        return None
    # A default gateway's IP is assigned on request, with a warning.
    if reason is Reason.ADDRESS_OF_GATEWAY:
        return None
    # Changing the IP of a running Service could break what does work.
    if already_assigned and reason not in _REVOKING_REASONS:
        return None
    return Refusal(reason, f"{address} cannot be assigned: {EXPLANATIONS[reason]}")


def _not_allowed(reason: Reason, addresses: tuple[IPAddress, ...], detail: str) -> Refusal:
    quoted = ", ".join(f'"{address}"' for address in addresses)
    return Refusal(reason, f"{quoted} is not allowed in config: {detail}")


def not_in_pool_message(address: IPAddress, ledger: Ledger) -> str:
    """Return the message that no pool can assign this IP, with the likely cause."""
    for pool in ledger.pools.values():
        if is_buggy(address) and pool.avoid_buggy_ips and address in pool:
            return f'pool "{pool.name}" excludes IPs that end in .0 or .255 (avoidBuggyIPs)'
    message = f"no pool contains {address}"
    if ledger.broken_pools:
        names = ", ".join(f'"{name}"' for name in sorted(ledger.broken_pools))
        message += f" (invalid pools: {names})"
    return message
