"""Writes the messages that say why pools have no IP for a Service."""

from __future__ import annotations

from typing import Final

from config.model import PoolName
from controller.decide.ipam.checks import incompatible
from controller.decide.ipam.ledger import Ledger
from controller.decide.ipam.request import VERSIONS_OF, Request
from controller.decide.ipam.unusable import EXPLANATIONS, NO_PROBLEM_IPS
from controller.decide.sharing import NOT_SHARED, Sharing

POOLS_NAMED_MAX: Final = 6
"""How many pools a message names; the rest are only counted."""


def describe_pools(request: Request, ledger: Ledger) -> str:
    """Describe why each pool cannot auto-assign an IP to the Service."""
    messages = []
    for pool in sorted(ledger.pools.values(), key=lambda pool: pool.name):
        if not pool.auto_assign:
            messages.append(f'pool "{pool.name}" has autoAssign disabled')
        elif objection := incompatible(pool, request.namespace, request.labels):
            messages.append(f'pool "{pool.name}" {objection}')
        else:
            messages.append(describe_shortage(pool.name, request, ledger))
    messages += [f'pool "{name}" is invalid' for name in sorted(ledger.broken_pools)]
    description = "; ".join(messages[:POOLS_NAMED_MAX])
    omitted = len(messages) - POOLS_NAMED_MAX
    if omitted > 0:
        description += f"; and {omitted} more pools"
    return description


def describe_shortage(name: PoolName, request: Request, ledger: Ledger) -> str:
    """Describe the families that the pool cannot supply."""
    versions = VERSIONS_OF[request.family]
    sharing = request.sharing
    absent = [version for version in versions if ledger.size(name, version) == 0]
    if absent and not request.fallback_versions:
        # The pool can never serve the request. Naming only that cause keeps the message stable.
        missing = absent
    else:
        missing = [version for version in versions if ledger.lowest(name, version, sharing) is None]
    return " and ".join(exhausted_message(name, version, ledger, sharing) for version in missing)


def exhausted_message(
    name: PoolName,
    version: int,
    ledger: Ledger,
    sharing: Sharing = NOT_SHARED,
) -> str:
    """Return the message that a pool has no available IP of this version."""
    usable = ledger.size(name, version)
    if usable == 0:
        message = f'pool "{name}" has no IPv{version} addresses'
        for address, reason in ledger.problem_ips.get(name, NO_PROBLEM_IPS).unusable.items():
            if address.version == version:
                return f"{message} that can be assigned ({address}: {EXPLANATIONS[reason]})"
        return message
    cause = f"all {usable} in use"
    if any(ip_range.first.version == version for ip_range in ledger.pools[name].reserved):
        cause += " or reserved"
    if ledger.has_retained(name, version):
        cause += " or retained for deleted Services"
    if sharing.key:
        cause += f', none can be shared with sharing key "{sharing.key}": {_why_not_shared(name, version, ledger, sharing)}'
    return f'pool "{name}" has no free IPv{version} address ({cause})'


def _why_not_shared(name: PoolName, version: int, ledger: Ledger, sharing: Sharing) -> str:
    """Return the obstacle on the first IP that the allocator has tried to share."""
    address = ledger.first_with_key(name, version, sharing.key)
    if address is None:
        return "no Service on an assignable IP has that key"
    conflict = ledger.obstacle(address, sharing)
    if conflict is None:
        return f"{address} is retained"
    if conflict.port is not None:
        return str(conflict)
    return f"{conflict.users[0]} has {address}, but {conflict.cause}"
