"""Chooses the IPs for a Service, or explains why none is available. Start at allocate().

Pure: it reads the ledger (the record of which Service holds which IP) and claims nothing. The
caller, controller/decide/plan.py, does that.

Two rules keep a Service's IPs stable:

* A Service gets its "own" IPs back if it can: those in its status, those retained since its
  deletion, and those that it lost earlier.
* When a pool's IPv6 prefix changes, the old IPs are "orphaned": they are in no pool. Each Service
  then gets the same host part (the low 64 bits) under the new prefix, because routers keep their
  firewall rules by host part. This is "renumbering": 2001:db8:a::80 becomes 2001:db8:b::80.

An "offer" is the Allocation that one pool could make. `free` picks a pool's next free IP, and
leaves until last those that pending Services are waiting for (free_ips.py).

`ledger.doubt` says whether missing pools may yet appear (pool_changes.py). It is `unconfirmed` for
a few seconds after a pool was removed or shrunk. During a restore, `arrived` has the pools so far.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from config.model import IPAddress, Pool, PoolName, ServiceKey
from config.reservations import admits
from config.selectors import selects
from controller.decide import host_parts
from controller.decide.ipam.free_ips import FreeIPs
from controller.decide.ipam.ledger import Ledger
from controller.decide.ipam.ranges import is_buggy
from controller.decide.ipam.unusable import EXPLANATIONS, NO_PROBLEM_IPS
from controller.decide.reason import Reason
from controller.decide.sharing import NOT_SHARED, Sharing
from controller.decide.world import Family, family_of, first_of_each_family, other_version

VERSIONS_OF: Final[Mapping[Family, tuple[int, ...]]] = {
    Family.IPV4: (4,),
    Family.IPV6: (6,),
    Family.DUAL: (4, 6),
}
FAMILY_OF: Final[Mapping[int, Family]] = {4: Family.IPV4, 6: Family.IPV6}
FAMILY_NAMES: Final[Mapping[Family, str]] = {
    Family.IPV4: "IPv4",
    Family.IPV6: "IPv6",
    Family.DUAL: "dual-stack",
}

_REVOKING_REASONS: Final = frozenset({Reason.ADDRESS_TAKEN, Reason.ADDRESS_OF_API_SERVER})
"""An IP that a foreign host or the API server uses is even taken from a Service that has it."""

POOLS_NAMED_MAX: Final = 6
"""How many pools a message names; the rest are only counted."""


class Request(msgspec.Struct, frozen=True):
    """What a Service asks for, and which IPs it has had.

    What it asks for:
        addresses: the IPs that the Service requests, if any.
        host_part: the requested IPv6 address, if it has no prefix, such as ::1080.
        pool: the pool that the IPs must come from, if any.
        fallback_versions: with PreferDualStack, the IP versions (4, 6) to try in turn if no pool
            has a dual-stack pair.
        sharing: its sharing key, ports and backends, which decide with whom it can share an IP.
        quota_left: how many more IPs its namespace may hold; None for no limit.

    Its "own" IPs, latest first. A new Service has none:
        displaced: the IPs in its status, if it cannot keep them as they are: for example, the pair
            of a Service that has become single-stack.
        retained: the IPs that were kept for it between its deletion and its recreation.
        previous: the IPs that it lost earlier. They are not kept, so others may have them now.

    More about those IPs:
        awaited: those previous IPs that it lost only because their pool disappeared.
        given_up: whether the user has changed the request since it had the previous IPs.
        last_pool: the pool that assigned the `displaced` IPs.
    """

    service: ServiceKey
    family: Family
    labels: Mapping[str, str]
    addresses: tuple[IPAddress, ...] = ()
    pool: PoolName | None = None
    fallback_versions: tuple[int, ...] = ()
    sharing: Sharing = NOT_SHARED
    retained: tuple[IPAddress, ...] = ()
    quota_left: int | None = None
    displaced: tuple[IPAddress, ...] = ()
    previous: tuple[IPAddress, ...] = ()
    awaited: tuple[IPAddress, ...] = ()
    given_up: bool = False
    last_pool: PoolName | None = None
    host_part: IPAddress | None = None

    @property
    def namespace(self) -> str:
        """The namespace of the Service."""
        return self.service.partition("/")[0]

    @property
    def families(self) -> tuple[Family, ...]:
        """The acceptable families, in order of preference."""
        fallbacks = [FAMILY_OF[version] for version in self.fallback_versions]
        return (self.family, *fallbacks)

    @property
    def own(self) -> tuple[IPAddress, ...]:
        """All IPs that the Service has or had, latest first."""
        return self.displaced + self.retained + self.previous

    def fits_quota(self, addresses: tuple[IPAddress, ...], ledger: Ledger) -> bool:
        """Return whether these IPs fit into the namespace's quota."""
        if self.quota_left is None:
            return True
        additional = ledger.namespaces.count_more(self.namespace, addresses, self.retained)
        return additional <= self.quota_left


class Allocation(msgspec.Struct, frozen=True):
    """IPs that are available to the Service, and their pool."""

    addresses: tuple[IPAddress, ...]
    pool: PoolName


class Refusal(msgspec.Struct, frozen=True):
    """Why allocation failed: a reason and a message."""

    reason: Reason
    detail: str


def allocate(request: Request, ledger: Ledger, free: FreeIPs | None = None) -> Allocation | Refusal:
    """Try in turn: the requested IPs, its own IPs, the requested pool, the auto-assign pools."""
    if request.addresses:
        return _allocate_requested(request, ledger)
    free = free or FreeIPs(ledger)
    if request.own:
        if allocation := _allocate_own_ips(request, ledger, free):
            return allocation
        if refusal := _refuse_while_pool_may_return(request, ledger):
            return refusal
    if request.pool is not None:
        return _allocate_from_pool(request, request.pool, ledger, free)
    return _auto_assign(request, ledger, free)


# Requested IPs.


def _allocate_requested(request: Request, ledger: Ledger) -> Allocation | Refusal:
    requested = ", ".join(map(str, request.addresses))
    if family_of(request.addresses) is not request.family:
        if request.family is Family.DUAL:
            needs = "one address of each family"
        else:
            needs = f"exactly one {FAMILY_NAMES[request.family]} address"
        return Refusal(Reason.WRONG_FAMILY, f"requested {requested}, but the Service needs {needs}")
    addresses = requested_ips(request, ledger)
    if isinstance(addresses, Refusal):
        return addresses
    if request.pool is not None:
        pools = [ledger.pool_of(address) for address in addresses]
        names = {pool.name for pool in pools if pool is not None}
        if any(name != request.pool for name in names):
            actual = " and ".join(f'"{name}"' for name in sorted(names))
            detail = f'requested {requested} is in pool {actual}, not in requested pool "{request.pool}"'
            return Refusal(Reason.POOL_MISMATCH, detail)
    return assign(request.service, request.labels, addresses, ledger, request.sharing)


def requested_ips(request: Request, ledger: Ledger) -> tuple[IPAddress, ...] | Refusal:
    """Return the requested IPs, completing a bare host part such as ::1080 with a pool's prefix.

    That pool is the one of the requested IPv4 address, or else the requested pool.
    """
    if request.host_part is None:
        return request.addresses
    ipv4 = tuple(address for address in request.addresses if address.version == 4)
    if ipv4:
        pool = ledger.pool_of(ipv4[0])
        if pool is None:
            return Refusal(Reason.NOT_IN_A_POOL, _not_in_pool_message(ipv4[0], ledger))
    else:
        assert request.pool is not None, "controller/observe.py rejects a host part without a pool"
        if refusal := _refuse_missing_pool(request.pool, ledger):
            return refusal
        pool = ledger.pools[request.pool]
    if problem := host_parts.request_problem(request.host_part, pool):
        return Refusal(Reason.NOT_IN_A_POOL, problem)
    ipv6 = next(host_parts.in_pools(request.host_part, [pool]))
    return (*ipv4, ipv6)


def assign(
    service: ServiceKey,
    labels: Mapping[str, str],
    addresses: tuple[IPAddress, ...],
    ledger: Ledger,
    sharing: Sharing = NOT_SHARED,
    *,
    already_assigned: bool = False,
) -> Allocation | Refusal:
    """Return an Allocation of exactly these IPs, if their pool allows the Service and their holders can share.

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
            detail = _not_in_pool_message(address, ledger)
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


# The Service's own IPs.


def _allocate_own_ips(request: Request, ledger: Ledger, free: FreeIPs) -> Allocation | None:
    """Give the Service its own IPs back, if any are available."""
    for pool, own in own_ips(request, ledger).items():
        addresses = own
        if family_of(own) not in request.families:
            # It needs a dual-stack pair, but only one IP is available. The pool adds the other.
            other = _next_ip(pool, other_version(own[0].version), request, ledger, free)
            if other is None:
                continue
            addresses = (*own, other) if other.version == 6 else (other, *own)
        if request.fits_quota(addresses, ledger):
            return Allocation(addresses, pool)
    return None


def own_ips(request: Request, ledger: Ledger) -> dict[PoolName, tuple[IPAddress, ...]]:
    """Return the Service's own IPs that are available to it, by pool, because a pair must be from one pool.

    Each pool has at most one IP of each family: the latest. The pool of the latest IP comes first.
    """
    previous = [address for address in request.previous if _may_get_back(address, request, ledger)]
    by_pool: dict[PoolName, tuple[IPAddress, ...]] = {}
    for address in (*request.displaced, *request.retained, *previous):
        pool = _pool_if_available(address, request, ledger)
        if pool is not None:
            more_recent = by_pool.get(pool, ())
            by_pool[pool] = first_of_each_family((*more_recent, address))
    return by_pool


def _pool_if_available(address: IPAddress, request: Request, ledger: Ledger) -> PoolName | None:
    """Return the pool of one of the Service's own IPs, if that IP suits the request and is available."""
    if address.version not in VERSIONS_OF[request.family]:
        return None
    is_in_status = address in request.displaced
    if not is_in_status and ledger.unusable_reason(address):
        return None
    result = assign(
        request.service,
        request.labels,
        (address,),
        ledger,
        request.sharing,
        already_assigned=is_in_status,
    )
    if isinstance(result, Refusal):
        return None
    if request.pool is not None and request.pool != result.pool:
        return None
    return result.pool


def _may_get_back(address: IPAddress, request: Request, ledger: Ledger) -> bool:
    """Return whether the Service may get one of its previous IPs back."""
    pool = ledger.pool_of(address)
    if pool is None:
        return False
    # A retained IP belongs to a deleted Service, which had it after this one. With a sharing key,
    # however, both may have had it at the same time.
    if ledger.is_retained(address) and not request.sharing.key:
        return False
    # The Service would still have the IP if the pool had not disappeared for a while.
    if address in request.awaited:
        return True
    # Otherwise it may get only what a new Service with the same request could get.
    if not pool.auto_assign and pool.name != request.pool:
        return False
    return not any(address in reserved for reserved in pool.reserved)


def _refuse_while_pool_may_return(request: Request, ledger: Ledger) -> Refusal | None:
    """Return a Refusal if the Service should not take other IPs yet, because the pool of its own may return.

    Any Service waits during the few seconds after a change of the pools. One with retained IPs also
    waits for the end of a restore, so those IPs are looked at first.
    """
    awaited_ips = request.retained or request.displaced or request.previous
    own_ip = awaited_ips[0]
    requests_existing_pool = request.pool in ledger.pools
    wants_other_ips = request.given_up or requests_existing_pool
    if wants_other_ips:
        return None
    pool_is_missing = ledger.pool_of(own_ip) is None
    if not pool_is_missing:
        return None
    pools_just_changed = ledger.doubt.unconfirmed
    awaits_restore = bool(request.retained) and _is_restoring(ledger)
    if pools_just_changed or awaits_restore:
        kind = "retained" if request.retained else "previous"
        return Refusal(Reason.AWAITS_POOL, f"no pool contains its {kind} IP {own_ip} yet")
    return None


def _is_restoring(ledger: Ledger) -> bool:
    """Return whether a restore or a GitOps sync may still be creating pools, and has removed none."""
    created_so_far = ledger.doubt.arrived
    if created_so_far is None:
        return False  # No restore is under way.
    existing = ledger.pools.keys() | ledger.broken_pools
    removed = created_so_far.difference(existing)
    return not removed


# Free IPs from a pool.


def _allocate_from_pool(
    request: Request,
    name: PoolName,
    ledger: Ledger,
    free: FreeIPs,
) -> Allocation | Refusal:
    if refusal := _refuse_missing_pool(name, ledger):
        return refusal
    objection = incompatible(ledger.pools[name], request.namespace, request.labels)
    if objection:
        return Refusal(Reason.POOL_NOT_FOR_SERVICE, f'pool "{name}" {objection}')
    for family in request.families:
        addresses = next_free(name, family, request, ledger, free)
        if addresses:
            return Allocation(addresses, name)
    return Refusal(Reason.POOL_EXHAUSTED, f"no available IPs: {_describe_shortage(name, request, ledger)}")


def _refuse_missing_pool(name: PoolName, ledger: Ledger) -> Refusal | None:
    if name in ledger.broken_pools:
        return Refusal(Reason.POOL_BROKEN, f'pool "{name}" is invalid; it assigns no new IPs until it is fixed')
    if name not in ledger.pools:
        return Refusal(Reason.UNKNOWN_POOL, f'unknown pool "{name}"')
    return None


def _auto_assign(request: Request, ledger: Ledger, free: FreeIPs) -> Allocation | Refusal:
    """Allocate from the best auto-assign pool."""
    if renumbered := _offer_with_same_host_part(request, ledger, free):
        return renumbered
    offers = _offers(request, ledger, free)
    best = next(offers, None)
    if best is None:
        detail = f"no available IPs: {_describe_pools(request, ledger)}"
        return Refusal(_reason_for_no_offer(request, ledger), detail)
    if free.penalty(best.addresses) == 0:
        return best
    # A pending Service is waiting for one of these IPs. Prefer an offer that harms pending
    # Services less, but never trade a dual-stack pair for a single IP.
    alternatives = [offer for offer in offers if len(offer.addresses) >= len(best.addresses)]
    return min((best, *alternatives), key=lambda offer: free.penalty(offer.addresses))


def _offers(request: Request, ledger: Ledger, free: FreeIPs) -> Iterator[Allocation]:
    """Yield one offer from each auto-assign pool that can serve the request, best first.

    Pinned pools (those with serviceAllocation) come first, even if they offer a single IP and
    another pool has a dual-stack pair.
    """
    for group in (ledger.pinned, ledger.unpinned):
        pools = _compatible_pools(group, request)
        already_offered: set[PoolName] = set()
        for family in request.families:
            for name in pools:
                if name in already_offered:
                    continue
                if addresses := next_free(name, family, request, ledger, free):
                    already_offered.add(name)
                    yield Allocation(addresses, name)


def _compatible_pools(pools: tuple[Pool, ...], request: Request) -> list[PoolName]:
    namespace = request.namespace
    return [pool.name for pool in pools if not incompatible(pool, namespace, request.labels)]


def _reason_for_no_offer(request: Request, ledger: Ledger) -> Reason:
    """Return POOL_EXHAUSTED if a pool could serve the request once its IPs are free."""
    for name in _compatible_pools(ledger.pinned + ledger.unpinned, request):
        for family in request.families:
            if all(ledger.size(name, version) > 0 for version in VERSIONS_OF[family]):
                return Reason.POOL_EXHAUSTED
    return Reason.NO_SUITABLE_POOL


def next_free(
    name: PoolName,
    family: Family,
    request: Request,
    ledger: Ledger,
    free: FreeIPs,
) -> tuple[IPAddress, ...]:
    """Return the pool's next IP or dual-stack pair, IPv4 first; empty if none is available."""
    addresses: list[IPAddress] = []
    for version in VERSIONS_OF[family]:
        address = _next_ip(name, version, request, ledger, free)
        if address is None:
            return ()
        addresses.append(address)
    if request.fits_quota(tuple(addresses), ledger):
        return tuple(addresses)
    return _share_to_fit_quota(name, tuple(addresses), request, ledger)


def _share_to_fit_quota(
    name: PoolName,
    over_quota: tuple[IPAddress, ...],
    request: Request,
    ledger: Ledger,
) -> tuple[IPAddress, ...]:
    """Replace these IPs, one at a time, by IPs that the namespace already holds, which cost no quota.

    Return them as soon as they fit into the quota; empty if they never do.
    """
    addresses = list(over_quota)
    for index, address in enumerate(over_quota):
        shareable = ledger.lowest_shareable_in_namespace(request.namespace, name, address.version, request.sharing)
        if shareable is not None:
            addresses[index] = shareable
        if request.fits_quota(tuple(addresses), ledger):
            return tuple(addresses)
    return ()


def _next_ip(
    name: PoolName,
    version: int,
    request: Request,
    ledger: Ledger,
    free: FreeIPs,
) -> IPAddress | None:
    """Return the pool's best IP of this version (4 or 6) for the Service."""
    if version == 6:
        address = _with_same_host_part(name, request, ledger, free)
        if address is not None:
            return address
    return free.next(name, version, request.sharing)


# Changes of the IPv6 prefix.


def orphaned_host_part(request: Request, ledger: Ledger) -> IPAddress | None:
    """Return the host part of the Service's latest IPv6 address, if that address is in no pool."""
    for address in request.own:
        if address.version == 6:
            return None if ledger.pool_of(address) else host_parts.host_part_of(address)
    return None


def _with_same_host_part(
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


def _offer_with_same_host_part(request: Request, ledger: Ledger, free: FreeIPs) -> Allocation | None:
    """Return an offer that keeps the Service's orphaned host part.

    Only two offers qualify: that of the Service's last pool, and then the best one.
    """
    if orphaned_host_part(request, ledger) is None:
        return None
    offers = list(_offers(request, ledger, free))
    of_last_pool = [offer for offer in offers if offer.pool == request.last_pool]
    best = offers[:1]
    for offer in of_last_pool + best:
        renumbered_ip = _with_same_host_part(offer.pool, request, ledger, free)
        if renumbered_ip in offer.addresses:
            return offer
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


# Messages.


def _not_allowed(reason: Reason, addresses: tuple[IPAddress, ...], detail: str) -> Refusal:
    quoted = ", ".join(f'"{address}"' for address in addresses)
    return Refusal(reason, f"{quoted} is not allowed in config: {detail}")


def _not_in_pool_message(address: IPAddress, ledger: Ledger) -> str:
    for pool in ledger.pools.values():
        if is_buggy(address) and pool.avoid_buggy_ips and address in pool:
            return f'pool "{pool.name}" excludes IPs that end in .0 or .255 (avoidBuggyIPs)'
    message = f"no pool contains {address}"
    if ledger.broken_pools:
        names = ", ".join(f'"{name}"' for name in sorted(ledger.broken_pools))
        message += f" (invalid pools: {names})"
    return message


def _describe_pools(request: Request, ledger: Ledger) -> str:
    """Describe why each pool cannot auto-assign an IP to the Service."""
    messages = []
    for pool in sorted(ledger.pools.values(), key=lambda pool: pool.name):
        if not pool.auto_assign:
            messages.append(f'pool "{pool.name}" has autoAssign disabled')
        elif objection := incompatible(pool, request.namespace, request.labels):
            messages.append(f'pool "{pool.name}" {objection}')
        else:
            messages.append(_describe_shortage(pool.name, request, ledger))
    messages += [f'pool "{name}" is invalid' for name in sorted(ledger.broken_pools)]
    description = "; ".join(messages[:POOLS_NAMED_MAX])
    omitted = len(messages) - POOLS_NAMED_MAX
    if omitted > 0:
        description += f"; and {omitted} more pools"
    return description


def _describe_shortage(name: PoolName, request: Request, ledger: Ledger) -> str:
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
        cause += f', none can be shared with sharing key "{sharing.key}" on these ports'
    return f'pool "{name}" has no free IPv{version} address ({cause})'
