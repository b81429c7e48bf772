"""The ledger records which Service holds which IP, and which IPs are free.

Only the planner (plan.py, planning/) writes it. The planner rebuilds it from the Services' statuses at
startup and when the pools change. Lookups cost the same with 10 Services as with 10,000.

The states of an IP. They overlap: a shared IP can be held by one Service and retained for another.
    held      A Service, its "user", has it. A shared IP has several users.
    retained  An IP that is kept for a deleted Service, in case that is recreated (retention.py).
    reserved  An IP that the pool's configuration excludes from auto-assignment.
    unusable  An IP that cannot work, such as a node's own (unusable.py).
    skipped   Reserved or unusable: the search for a free IP passes over it.
    taken     Held or retained.
    shareable A held IP that further Services with the same sharing key may get.
    free      In a pool, and neither taken nor skipped.
    deferred  An IP that a Service has given up (last_ips.py). If it is free, it comes after all others.
    orphaned  An IPv6 address that is in no pool, as after a change of the prefix.

Other terms:
    sharing   A Service's sharing key, ports and backends, which decide with whom it can share an IP.
    position  An IP's place in its pool's allocation order (pool_index.py).
    space     The state of the search for free IPs in one family of a pool (ranges.py).
    number    An IP as an integer, which hashes much faster. Its `version` is 4 or 6.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from copy import deepcopy
from ipaddress import IPv4Address, IPv6Address
from typing import Final

import msgspec

from config.model import AddressRange, Config, IPAddress, Pool, PoolName, ServiceKey
from controller.decide.host_parts import host_part_of
from controller.decide.ipam.pool_index import Position, RangeIndex, ShareableAddresses
from controller.decide.ipam.quota_usage import NamespaceUsage
from controller.decide.ipam.ranges import PoolSpace, SkippedIPs, is_buggy
from controller.decide.ipam.sharer_index import SharerIndex
from controller.decide.ipam.unusable import NO_PROBLEM_IPS, NONE_IN_ANY_POOL, ProblemIPs, ProblemIPsByPool
from controller.decide.pool_changes import NO_DOUBT, Doubt
from controller.decide.reason import Reason
from controller.decide.sharing import NOT_SHARED, Conflict, Sharing, conflict

VERSIONS: Final = (4, 6)

PoolFamily = tuple[PoolName, int]
"""A pool and an IP version."""
SharingGroup = tuple[str, PoolName, int]
"""A sharing key, a pool and an IP version."""
Search = Callable[[], IPAddress | None]
"""Returns the first free IP, and so the same one until that is taken; None if there is none."""


class Usage(msgspec.Struct, frozen=True):
    """The number of usable and of assigned IPs in one family of a pool."""

    usable: int
    in_use: int


class Changes(msgspec.Struct):
    """What has happened in the ledger since the planner last tried the Services that wait for an IP.

    The planner tries such a Service again if it may get an IP now, or if the message that explains
    its refusal may be out of date.
    """

    freed: set[tuple[int, int]] = msgspec.field(default_factory=set)
    """The (version, number) of each IP that was released, and is still free or shareable."""
    retaining_pools_changed: bool = False
    """A pool got its first retained IP or lost its last. Refusals say whether a pool has any."""
    new_claimant: bool = False
    """An IP got an additional user, was claimed again after its release, or was retained. The
    refusal of a requested or shared IP says who has it."""
    pool_ran_out: bool = False
    """The last free IP in one family of a pool was taken. Refusals name the exhausted families."""

    @property
    def affect_all_waiting(self) -> bool:
        """Whether every waiting Service must be tried again. The other changes affect only some."""
        return bool(self.freed) or self.retaining_pools_changed


class _Union:
    """A live view of the IPs that are in either of two containers."""

    __slots__ = ("_first", "_second")

    def __init__(self, first: Container[int], second: Container[int]) -> None:
        self._first = first
        self._second = second

    def __contains__(self, number: object) -> bool:
        return number in self._first or number in self._second


class Ledger:
    """IPs and their users, and the free space of every pool.

    It stores three facts:

    * who holds what (`_addresses`, `_sharing`), which claim() and release() change;
    * what is retained (`_retained_by_namespace`), which retain() and release_retained() change;
    * what is deferred (`_deferred`), which defer() and end_deferral() change.

    The indexes and counters follow from these, and the same methods keep them up to date.
    A Service may hold IPs that are in no valid pool.
    """

    def __init__(
        self,
        config: Config,
        problem_ips: ProblemIPsByPool = NONE_IN_ANY_POOL,
        doubt: Doubt = NO_DOUBT,
    ) -> None:
        # The configuration.
        self.problem_ips = problem_ips
        """The IPs of each pool that are unusable, or outside the nodes' subnets."""
        self.pools: Mapping[PoolName, Pool] = config.pools
        self.broken_pools = config.broken_pools
        """The names of the pools that exist, but have no valid version."""
        self.intended_pools = config.intended_pools
        self.doubt = doubt
        """Which missing pools may yet appear, for example during a restore (pool_changes.py)."""
        by_priority = sorted(config.pools.values(), key=_preference)
        auto_assign_pools = [pool for pool in by_priority if pool.auto_assign]
        self.pinned = tuple(pool for pool in auto_assign_pools if pool.pinned)
        """The auto-assign pools with serviceAllocation, which are tried first."""
        self.unpinned = tuple(pool for pool in auto_assign_pools if not pool.pinned)
        self._find_range = RangeIndex(config.pools.values()).find

        # Held IPs.
        self._addresses: dict[ServiceKey, tuple[IPAddress, ...]] = {}
        self._sharing: dict[ServiceKey, Sharing] = {}
        self._users: dict[int, dict[int, Collection[ServiceKey]]] = {4: {}, 6: {}}
        """The users of each IP, by version and number. Several users are a view of their SharerIndex."""
        self._sharers: dict[tuple[int, int], SharerIndex] = {}
        """An index of the users of each IP that has several, by version and number."""
        self._shareable: dict[SharingGroup, ShareableAddresses] = {}
        """The held IPs that auto-assignment may give to further Services with the same sharing key."""

        # Retained IPs. A shared IP can be retained for several Services.
        self._retained: dict[int, Counter[int]] = {4: Counter(), 6: Counter()}
        """For how many Services each IP is retained, by version and number."""
        self._retained_by_namespace: dict[IPAddress, Counter[str]] = {}
        """The same count, by IP and namespace."""

        # The search for free IPs.
        self._taken: dict[int, _Union] = {}
        self._spaces: dict[PoolFamily, PoolSpace] = {}
        self._deferred: dict[PoolFamily, dict[int, None]] = {}
        """The numbers of the deferred IPs that are not skipped, oldest first. The spaces pass over them."""
        for version in VERSIONS:
            self._taken[version] = _Union(self._users[version], self._retained[version])
            for pool in config.pools.values():
                self._spaces[pool.name, version] = self._new_space(pool, version)
                self._deferred[pool.name, version] = {}

        # Counters. "In use" means held.
        self._in_use: Counter[PoolFamily] = Counter()
        self._unusable_in_use: Counter[PoolFamily] = Counter()
        self._retained_in_pool: Counter[PoolFamily] = Counter()
        self.namespaces = NamespaceUsage()
        """The held and retained IPs of each namespace, for its quota."""
        self.orphaned_host_parts: Counter[IPAddress] = Counter()
        """The host parts (low 64 bits) of the orphaned IPs that are held or retained."""

        # Recent changes.
        self.changes = Changes()
        self._touched_pools: set[PoolName] = set(config.pools)
        """The pools whose status may need new counters."""

    def _new_space(self, pool: Pool, version: int) -> PoolSpace:
        """Return the free space of one family of a pool, without reserved and unusable IPs."""
        ranges = tuple(ip_range for ip_range in pool.ranges if ip_range.first.version == version)
        problem_ips = self.problem_ips.get(pool.name, NO_PROBLEM_IPS)
        unusable = [address for address in problem_ips.unusable if address.version == version]
        skipped = [ip_range for ip_range in pool.reserved if ip_range.first.version == version]
        skipped += [AddressRange(address, address) for address in unusable]
        space = PoolSpace(ranges, avoid_buggy=pool.avoid_buggy_ips, skipped=SkippedIPs(skipped))
        # Reserved IPs still count as usable, because a Service can request them.
        for address in unusable:
            already_subtracted = pool.avoid_buggy_ips and is_buggy(address)
            if not already_subtracted:
                space.usable -= 1
        return space

    # Lookups.

    def pool_of(self, address: IPAddress) -> Pool | None:
        """Return the pool that contains this IP; None also if avoidBuggyIPs excludes it."""
        pool_range = self._find_range(address.version, int(address))
        if pool_range is None:
            return None
        if pool_range.pool.avoid_buggy_ips and is_buggy(address):
            return None
        return pool_range.pool

    def is_orphaned(self, address: IPAddress) -> bool:
        """Return whether this is an IPv6 address that is in no pool."""
        return address.version == 6 and self.pool_of(address) is None

    def unusable_reason(self, address: IPAddress) -> Reason | None:
        """Return why the IP is unusable for every Service; None if it is usable."""
        if not self.problem_ips:
            return None
        return self._problem_ips_in_pool_of(address).unusable.get(address)

    def is_confirmed_gateway(self, address: IPAddress) -> bool:
        """Return whether the nodes of the IP's subnet agree that it is their default gateway."""
        if not self.problem_ips:
            return False
        return address in self._problem_ips_in_pool_of(address).confirmed_gateways

    def warning_reason(self, address: IPAddress) -> Reason | None:
        """Return why a usable IP may be unreachable; None if there is no such concern."""
        if not self.problem_ips:
            return None
        for ip_range in self._problem_ips_in_pool_of(address).outside:
            if address in ip_range:
                return Reason.OUTSIDE_NETWORKS
        return None

    def _problem_ips_in_pool_of(self, address: IPAddress) -> ProblemIPs:
        pool_range = self._find_range(address.version, int(address))
        if pool_range is None:
            return NO_PROBLEM_IPS
        return self.problem_ips.get(pool_range.pool.name, NO_PROBLEM_IPS)

    def pool_unless_skipped(self, address: IPAddress) -> Pool | None:
        """Return the pool that contains this IP, unless the IP is reserved or unusable."""
        pool = self.pool_of(address)
        if pool is None:
            return None
        space = self._spaces[pool.name, address.version]
        return None if int(address) in space.skipped else pool

    def addresses_of(self, service: ServiceKey) -> tuple[IPAddress, ...]:
        """Return the addresses of the Service."""
        return self._addresses.get(service, ())

    def holdings(self) -> Iterator[tuple[ServiceKey, tuple[IPAddress, ...]]]:
        """Yield every Service with its addresses."""
        yield from self._addresses.items()

    def users_of(self, address: IPAddress) -> Collection[ServiceKey]:
        """Return the Services that hold the address, valid until the next claim or release."""
        return self._users[address.version].get(int(address), ())

    def conflict(
        self,
        service: ServiceKey,
        addresses: tuple[IPAddress, ...],
        sharing: Sharing = NOT_SHARED,
        ignoring: ServiceKey | None = None,
    ) -> Conflict | None:
        """Return why the Service cannot share these IPs with their users; None if it can.

        `ignoring` is a user that does not count, such as the Service that hands the IPs over.
        """
        for address in addresses:
            rivals = self._rivals(address.version, int(address), sharing)
            if not rivals:
                continue
            others = [(user, self._sharing[user]) for user in rivals if user != ignoring]
            clash = conflict(service, sharing, address, others)
            if clash is None:
                continue
            if clash.port is not None:
                return clash
            all_others = set(self.users_of(address)) - {service, ignoring}  # The rivals may be only a sample.
            return msgspec.structs.replace(clash, users=tuple(sorted(all_others)))
        return None

    def first_with_key(self, pool: PoolName, version: int, key: str) -> IPAddress | None:
        """Return the pool's first IP that auto-assignment tries for a sharing key, because its users have that key."""
        shareable = self._shareable.get((key, pool, version))
        if shareable is None:
            return None
        return _address(version, shareable.positions[0].number)

    def obstacle(self, address: IPAddress, sharing: Sharing) -> Conflict | None:
        """Return why a further Service cannot share an IP. Unlike conflict(), it names only one user."""
        rivals = self._rivals(address.version, int(address), sharing)
        others = [(user, self._sharing[user]) for user in rivals]
        clash = conflict(ServiceKey(""), sharing, address, others)
        if clash is None or clash.port is not None:
            return clash
        incompatible = (user for user in sorted(self.users_of(address)) if not sharing.allows(self._sharing[user]))
        return msgspec.structs.replace(clash, users=(next(incompatible),))

    def _rivals(self, version: int, number: int, sharing: Sharing) -> Collection[ServiceKey]:
        """Return the users of an IP that decide whether a Service can share it."""
        index = self._sharers.get((version, number))
        if index is None:
            return self._users[version].get(number, ())
        return index.rivals(sharing)

    # The search for an available IP.

    def lowest(self, pool: PoolName, version: int, sharing: Sharing = NOT_SHARED) -> IPAddress | None:
        """Return the pool's first IP of this version (4 or 6) that is free or shareable. It claims nothing."""
        free = _first_free(self._spaces[pool, version], self._deferred[pool, version], self._taken[version])
        shareable = self._first_shareable(pool, version, sharing) if sharing.key else None
        if shareable is not None:
            shareable_comes_first = (
                free is None or free in self._deferred[pool, version] or shareable < self._position(version, free)
            )
            if shareable_comes_first:
                return _address(version, shareable.number)
        if free is None:
            return None
        return _address(version, free)

    def search_without(self, avoided: Iterable[IPAddress], pool: PoolName, version: int) -> Search:
        """Return a search for the pool's free IPs except the `avoided`. It ignores later releases."""
        # A space does not return to IPs that it has passed, so this search needs its own.
        space = deepcopy(self._spaces[pool, version])
        avoided_numbers = {int(address) for address in avoided if address.version == version}
        excluded = _Union(self._taken[version], avoided_numbers)

        def search() -> IPAddress | None:
            number = _first_free(space, self._deferred[pool, version], excluded)
            return None if number is None else _address(version, number)

        return search

    def _first_shareable(self, pool: PoolName, version: int, sharing: Sharing) -> Position | None:
        """Return the pool's first IP that this Service can share, resuming the last such search."""
        shareable = self._shareable.get((sharing.key, pool, version))
        if shareable is None:
            return None
        start = shareable.search_from.get(sharing, 0)
        for index in range(start, len(shareable.positions)):
            position = shareable.positions[index]
            if self._can_share(version, position.number, sharing):
                shareable.search_from[sharing] = index
                return position
        shareable.search_from[sharing] = len(shareable.positions)
        return None

    def lowest_shareable(self, pool: PoolName, version: int, sharing: Sharing) -> IPAddress | None:
        """Return the pool's first IP that this Service can share."""
        position = self._first_shareable(pool, version, sharing)
        return None if position is None else _address(version, position.number)

    def lowest_shareable_in_namespace(
        self,
        namespace: str,
        pool: PoolName,
        version: int,
        sharing: Sharing,
    ) -> IPAddress | None:
        """Return the pool's first IP that the namespace already holds and that this Service can share."""
        shareable = self._shareable.get((sharing.key, pool, version))
        if shareable is None:
            return None
        for position in shareable.positions:
            address = _address(version, position.number)
            in_namespace = self.namespaces.has(namespace, address)
            if in_namespace and self._can_share(version, position.number, sharing):
                return address
        return None

    def _can_share(self, version: int, number: int, sharing: Sharing) -> bool:
        if number in self._retained[version]:
            return False
        rivals = self._rivals(version, number, sharing)
        return all(sharing.allows(self._sharing[user]) for user in rivals)

    def _position(self, version: int, number: int) -> Position:
        pool_range = self._find_range(version, number)
        assert pool_range is not None, number
        return Position(pool_range.index, number)

    # Pool sizes.

    def usage(self, pool: PoolName, version: int) -> Usage:
        """Return the counters of one family of a pool. An unusable IP counts only while it is assigned."""
        usable = self.size(pool, version) + self._unusable_in_use[pool, version]
        return Usage(usable=usable, in_use=self._in_use[pool, version])

    def size(self, pool: PoolName, version: int) -> int:
        """Return the number of usable IPs in one family of a pool."""
        return self._spaces[pool, version].usable

    # Deferred IPs.

    def defer(self, address: IPAddress) -> None:
        """Hand this IP out after all others of its pool, including those that were deferred earlier."""
        pool = self.pool_unless_skipped(address)
        if pool is not None:
            deferred = self._deferred[pool.name, address.version]
            deferred.pop(int(address), None)
            deferred[int(address)] = None

    def end_deferral(self, address: IPAddress) -> None:
        """Give the IP its usual place in the allocation order."""
        pool = self.pool_unless_skipped(address)
        if pool is not None:
            self._deferred[pool.name, address.version].pop(int(address), None)
            self._return_to_space(address.version, int(address))

    # Retained IPs.

    def retain(self, service: ServiceKey, addresses: tuple[IPAddress, ...]) -> None:
        """Retain IPs for a deleted Service, which excludes them from auto-assignment.

        An IP stays retained until each retain() of it is undone. A shared IP may still have users.
        Retained IPs count against the quota of the Service's namespace.
        """
        namespace = _namespace(service)
        for address in addresses:
            is_first_reference = not self.is_retained(address)
            if is_first_reference:
                self._retained_by_namespace[address] = Counter()
                self._count_retained(address, 1)
            self._retained_by_namespace[address][namespace] += 1
            self._retained[address.version][int(address)] += 1
            self.namespaces.add(namespace, address)
            self._count_orphaned(address, 1)
            self.changes.new_claimant = True
            self._note_if_pool_ran_out(address)

    def release_retained(self, service: ServiceKey, addresses: tuple[IPAddress, ...]) -> None:
        """Undo one retain() of these IPs."""
        namespace = _namespace(service)
        for address in addresses:
            # Subtracting a Counter also removes a namespace whose count reaches 0.
            self._retained_by_namespace[address] -= Counter({namespace: 1})
            self.namespaces.remove(namespace, address)
            self._count_orphaned(address, -1)
            references = self._retained[address.version]
            number = int(address)
            references[number] -= 1
            if references[number] == 0:
                del references[number]
                del self._retained_by_namespace[address]
                self._count_retained(address, -1)
                self._make_available(address)

    def _count_retained(self, address: IPAddress, step: int) -> None:
        version = address.version
        pool_range = self._find_range(version, int(address))
        if pool_range is None:
            return
        pool = pool_range.pool.name
        had_retained = self.has_retained(pool, version)
        self._retained_in_pool[pool, version] += step
        if self.has_retained(pool, version) != had_retained:
            self.changes.retaining_pools_changed = True

    def _make_available(self, address: IPAddress) -> None:
        """Make a formerly retained IP available for allocation or sharing."""
        version = address.version
        number = int(address)
        users = self.users_of(address)
        if not users:
            self.changes.freed.add((version, number))
            self._return_to_space(version, number)
            return
        sharing = self._sharing[next(iter(users))]  # All users have the same sharing key.
        if sharing.key:
            # Other Services may share the IP again, as if one of its users had left.
            self.changes.freed.add((version, number))
            self._shareable_lost_user(address, sharing, was_last=False)

    def is_retained(self, address: IPAddress) -> bool:
        """Return whether the IP is retained for a deleted Service."""
        return address in self._retained_by_namespace

    def is_retained_for_others(self, namespace: str, address: IPAddress) -> bool:
        """Return whether the IP is retained, and only for other namespaces."""
        if not self.is_retained(address):
            return False
        return namespace not in self._retained_by_namespace[address]

    def is_host_part_retained_for_others(self, namespace: str, address: IPAddress) -> bool:
        """Like is_retained_for_others(), for the orphaned IPs that have the host part of this IP."""
        if address.version == 4 or host_part_of(address) not in self.orphaned_host_parts:
            return False
        namespaces: set[str] = set()
        for retained, retained_for in self._retained_by_namespace.items():
            if self.is_orphaned(retained) and host_part_of(retained) == host_part_of(address):
                namespaces.update(retained_for)
        return bool(namespaces) and namespace not in namespaces

    def has_retained(self, pool: PoolName, version: int) -> bool:
        """Return whether a pool has retained IPs of this version (4 or 6)."""
        return self._retained_in_pool[pool, version] > 0

    # Held IPs.

    def claim(
        self,
        service: ServiceKey,
        addresses: tuple[IPAddress, ...],
        sharing: Sharing = NOT_SHARED,
    ) -> None:
        """Replace the Service's IPs with these. There must be no conflict."""
        assert self.conflict(service, addresses, sharing) is None, (service, addresses)
        if self._addresses.get(service) == addresses and self._sharing[service] == sharing:
            return
        self.release(service)
        for address in addresses:
            self._add_user(service, address, sharing)
        if addresses:
            self._addresses[service] = addresses
            self._sharing[service] = sharing

    def release(self, service: ServiceKey) -> tuple[IPAddress, ...]:
        """Release and return all IPs of the Service."""
        released = self._addresses.pop(service, ())
        sharing = self._sharing.pop(service, NOT_SHARED)
        for address in released:
            self._remove_user(service, address, sharing)
        return released

    def _add_user(self, service: ServiceKey, address: IPAddress, sharing: Sharing) -> None:
        version = address.version
        number = int(address)
        if not sharing.key and (version, number) in self.changes.freed:
            # The IP was freed a moment ago, but its new user does not share it. So it is no
            # longer a reason to try all waiting Services again.
            self.changes.freed.discard((version, number))
            self.changes.new_claimant = True
        users = self._users[version]
        if number in users:
            if (version, number) not in self._sharers:
                self._sharers[version, number] = self._index_of(users[number])
            self._sharers[version, number].add(service, sharing)
            users[number] = self._sharers[version, number].users.keys()
            self.changes.new_claimant = True
        else:
            users[number] = (service,)
            self._count_in_use(address, 1)
            self._add_shareable(address, sharing)
        self.namespaces.add(_namespace(service), address)
        self._count_orphaned(address, 1)
        self._note_if_pool_ran_out(address)

    def _remove_user(self, service: ServiceKey, address: IPAddress, sharing: Sharing) -> None:
        version = address.version
        number = int(address)
        users = self._users[version]
        index = self._sharers.get((version, number))
        if index is not None:
            index.remove(service, sharing)
            if len(index.users) == 1:
                users[number] = tuple(index.users)
                del self._sharers[version, number]
        else:
            del users[number]
            self._count_in_use(address, -1)
            self._return_to_space(version, number)
        # Even if users remain, this Service's ports are free now.
        self.changes.freed.add((version, number))
        self.namespaces.remove(_namespace(service), address)
        self._count_orphaned(address, -1)
        self._shareable_lost_user(address, sharing, was_last=index is None)

    # Upkeep of the indexes and counters.

    def _index_of(self, users: Iterable[ServiceKey]) -> SharerIndex:
        index = SharerIndex()
        for user in users:
            index.add(user, self._sharing[user])
        return index

    def _return_to_space(self, version: int, number: int) -> None:
        """Make the search for free IPs look at this one again. It passes over it if it is still taken."""
        pool_range = self._find_range(version, number)
        if pool_range is not None:
            self._spaces[pool_range.pool.name, version].release(pool_range.index, number)

    def _note_if_pool_ran_out(self, address: IPAddress) -> None:
        """Record whether assigning or retaining this IP exhausted its pool."""
        pool = self.pool_unless_skipped(address)
        if pool is None:
            return
        space = self._spaces[pool.name, address.version]
        if _first_free(space, self._deferred[pool.name, address.version], self._taken[address.version]) is None:
            self.changes.pool_ran_out = True

    def _sharing_group(self, address: IPAddress, sharing: Sharing) -> SharingGroup | None:
        """Return the IP's key in `_shareable`; None if auto-assignment may not share the IP."""
        if not sharing.key:
            return None
        pool = self.pool_unless_skipped(address)
        if pool is None:
            return None
        return (sharing.key, pool.name, address.version)

    def _add_shareable(self, address: IPAddress, sharing: Sharing) -> None:
        """Offer an IP that got its first user to other Services with the same sharing key."""
        group = self._sharing_group(address, sharing)
        if group is not None:
            shareable = self._shareable.setdefault(group, ShareableAddresses())
            shareable.add(self._position(address.version, int(address)))

    def _shareable_lost_user(self, address: IPAddress, sharing: Sharing, *, was_last: bool) -> None:
        group = self._sharing_group(address, sharing)
        if group is None:
            return
        shareable = self._shareable[group]
        shareable.user_left(self._position(address.version, int(address)), was_last=was_last)
        if not shareable.positions:
            del self._shareable[group]

    def _count_in_use(self, address: IPAddress, step: int) -> None:
        version = address.version
        pool_range = self._find_range(version, int(address))
        if pool_range is None:
            return
        pool = pool_range.pool.name
        self._in_use[pool, version] += step
        if self.unusable_reason(address) is not None:
            self._unusable_in_use[pool, version] += step
        self._touched_pools.add(pool)

    def _count_orphaned(self, address: IPAddress, step: int) -> None:
        if self.is_orphaned(address):
            host_part = host_part_of(address)
            self.orphaned_host_parts[host_part] += step
            if self.orphaned_host_parts[host_part] == 0:
                del self.orphaned_host_parts[host_part]

    # Recent changes.

    def take_touched(self) -> frozenset[PoolName]:
        """Return the pools whose counters may have changed since the last call; all of them the first time."""
        pools = frozenset(self._touched_pools)
        self._touched_pools.clear()
        return pools

    def reset_changes(self) -> None:
        """Forget the changes, once the planner has tried the Services that they affect."""
        self.changes = Changes()
        self.namespaces.changed.clear()

    # Self-checks, for tests and simulations.

    def check_invariants(self) -> None:
        """Recompute the indexes and counters from the holdings, and compare."""
        users: defaultdict[IPAddress, list[ServiceKey]] = defaultdict(list)
        for service, addresses in self._addresses.items():
            assert addresses, service
            for address in addresses:
                users[address].append(service)
        assert self._sharing.keys() == self._addresses.keys()
        assert self._in_use == self._count_by_pool(users)
        assert self._retained_in_pool == self._count_by_pool(self._retained_references().keys())
        self._check_users(users)
        self._check_shareable(users)
        self._check_free_ips()
        self._check_references()

    def check_retained(self, addresses: Iterable[IPAddress]) -> None:
        """Assert that exactly these IPs are retained, each as often as it is listed."""
        assert Counter(addresses) == self._retained_references()

    def _retained_references(self) -> dict[IPAddress, int]:
        references: dict[IPAddress, int] = {}
        for version in VERSIONS:
            for number, count in self._retained[version].items():
                references[_address(version, number)] = count
        return references

    def _count_by_pool(self, addresses: Iterable[IPAddress]) -> Counter[PoolFamily]:
        counts: Counter[PoolFamily] = Counter()
        for address in addresses:
            pool_range = self._find_range(address.version, int(address))
            if pool_range is not None:
                counts[pool_range.pool.name, address.version] += 1
        return counts

    def _check_users(self, users: Mapping[IPAddress, list[ServiceKey]]) -> None:
        assert len(users) == len(self._users[4]) + len(self._users[6])
        shared = {(ip.version, int(ip)): self._index_of(services) for ip, services in users.items() if len(services) > 1}
        assert shared == self._sharers
        for address, services in users.items():
            assert sorted(services) == sorted(self.users_of(address))
            all_users = [(service, self._sharing[service]) for service in services]
            for service, sharing in all_users:
                assert conflict(service, sharing, address, all_users) is None
                if (address.version, int(address)) in self.changes.freed:
                    assert sharing.key, "a held IP counts as freed only if it can be shared"

    def _check_shareable(self, users: Mapping[IPAddress, list[ServiceKey]]) -> None:
        expected: defaultdict[SharingGroup, list[Position]] = defaultdict(list)
        for address, services in users.items():
            group = self._sharing_group(address, self._sharing[services[0]])
            if group is not None:
                expected[group].append(self._position(address.version, int(address)))
        assert expected.keys() == self._shareable.keys()
        for group, positions in expected.items():
            assert sorted(positions) == self._shareable[group].positions

    def _check_free_ips(self) -> None:
        for pool, version in self._spaces:
            free = self.lowest(pool, version)
            if free is not None:
                assert not self.users_of(free)
                assert int(free) not in self._retained[version]
                assert self.pool_unless_skipped(free) == self.pools[pool]

    def _check_references(self) -> None:
        """Check the counters that include both held and retained IPs."""
        by_namespace: defaultdict[str, Counter[IPAddress]] = defaultdict(Counter)
        for service, addresses in self._addresses.items():
            by_namespace[_namespace(service)].update(addresses)
        for address, namespaces in self._retained_by_namespace.items():
            for namespace, count in namespaces.items():
                by_namespace[namespace][address] += count
        self.namespaces.check(by_namespace)

        orphaned_host_parts: Counter[IPAddress] = Counter()
        for references in by_namespace.values():
            for address, count in references.items():
                if self.is_orphaned(address):
                    orphaned_host_parts[host_part_of(address)] += count
        assert self.orphaned_host_parts == orphaned_host_parts


def _first_free(space: PoolSpace, deferred: Collection[int], taken: Container[int]) -> int | None:
    """Return the first free IP that is not deferred, or else the one that has been deferred longest."""
    number = space.lowest(_Union(taken, deferred) if deferred else taken)
    if number is not None:
        return number
    return next((number for number in deferred if number not in taken), None)


def _address(version: int, number: int) -> IPAddress:
    return IPv4Address(number) if version == 4 else IPv6Address(number)


def _namespace(service: ServiceKey) -> str:
    return service.partition("/")[0]


def _preference(pool: Pool) -> tuple[bool, int, PoolName]:
    """Return a sort key: priority 1 first, pools without a priority last, equal ones by name."""
    has_no_priority = pool.priority <= 0
    return (has_no_priority, max(pool.priority, 0), pool.name)
