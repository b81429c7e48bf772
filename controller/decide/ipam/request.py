"""The input and the results of an allocation: a Request gets an Allocation or a Refusal."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from config.model import IPAddress, PoolName, ServiceKey
from controller.decide.ipam.ledger import Ledger
from controller.decide.reason import Reason
from controller.decide.sharing import NOT_SHARED, Sharing
from controller.decide.world import Family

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
        awaited: those previous IPs that it lost only because their pool disappeared, or in an edit that may not be over.
        given_up: whether the user has changed the request since it had the previous IPs.
        last_pool: the pool that assigned the `displaced` IPs.
        restricted_pool: the restricted pool that its latest IPs came from, however long ago.

    `last` are the IPs that a Service of this name has given up (last_ips.py), latest first. They are not its own:
    it only prefers them among the IPs that any new Service with this request could get.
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
    restricted_pool: PoolName | None = None
    last: tuple[IPAddress, ...] = ()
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
