"""Route attributes that depend on the Service: its own communities, and link bandwidth in proportion to its endpoints.

A BGPAdvertisement must enable each of them.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Final

from config.model import BgpAdvertisement, Community, Config, ObjectRef
from config.problem import Problem, Severity
from config.rules import ALLOWED_COMMUNITIES, OWN_PREFIX
from config.text import TextError, quoted
from config.values import COMMUNITY_REMEDY, parse_community
from speaker.bgp.model import Neighbor
from speaker.decide.world import Service

_ANNOTATION_PATH: Final = f'metadata.annotations["{OWN_PREFIX}bgp-communities"]'
LINK_BANDWIDTH: Final = 0x0004
"""The extended community type (draft-ietf-idr-link-bandwidth)."""
NOT_TRANSITIVE: Final = 0x4000
"""The bit of the type that keeps an extended community inside the AS (RFC 4360 section 2)."""
AS_TRANS: Final = 23456
"""Stands for an AS number that does not fit into two octets (RFC 6793)."""
ENDPOINT_BYTES_PER_S: Final = 125_000
"""Each endpoint counts as one megabit per second. Only the ratio matters, and routers tend to round to whole megabits."""


def requested_communities(
    service: Service, advertisements: Sequence[BgpAdvertisement], config: Config
) -> tuple[Mapping[str, frozenset[Community]], tuple[Problem, ...]]:
    """Return the communities that a Service may add, by advertisement, and a problem for each rejected one."""
    granted: dict[str, frozenset[Community]] = {advertisement.name: frozenset() for advertisement in advertisements}
    problems: list[Problem] = []
    for text in service.communities:
        try:
            community = config.communities.get(text) or parse_community(text)
        except TextError as error:
            is_alias = ":" not in text
            message = f"no Community object defines {quoted(text)}" if is_alias else error.message
            problems.append(_problem(service, message, f"define it, or {COMMUNITY_REMEDY}", text))
            continue
        allowed = False
        for advertisement in advertisements:
            if any(community in pattern for pattern in advertisement.allowed):
                granted[advertisement.name] |= {community}
                allowed = True
        if not allowed:
            problems.append(_not_allowed(service, advertisements, text))
    return granted, tuple(problems)


def _not_allowed(service: Service, advertisements: Sequence[BgpAdvertisement], community: str) -> Problem:
    names = ", ".join(advertisement.name for advertisement in advertisements)
    message = f"community {community} is not allowed by BGPAdvertisement {names}; the routes are advertised without it"
    remedy = f"remove it, or allow it with the BGPAdvertisement annotation {ALLOWED_COMMUNITIES}"
    return _problem(service, message, remedy, community)


def _problem(service: Service, message: str, remedy: str, value: str) -> Problem:
    namespace, _, name = service.key.partition("/")
    return Problem(
        ObjectRef("Service", namespace, name), _ANNOTATION_PATH, "community", message, remedy, value, Severity.WARNING
    )


def link_bandwidth(endpoints: int, neighbor: Neighbor) -> int:
    """Return the link bandwidth extended community, which weights this node in a router's weighted ECMP.

    For eBGP it must be transitive, or the first router drops it.
    """
    community_type = LINK_BANDWIDTH
    is_ibgp = neighbor.local_as == neighbor.peer_as
    if is_ibgp:
        community_type |= NOT_TRANSITIVE
    two_octet_asn = neighbor.local_as if neighbor.local_as <= 0xFFFF else AS_TRANS
    bytes_per_s = float(endpoints * ENDPOINT_BYTES_PER_S)
    encoded = struct.pack("!HHf", community_type, two_octet_asn, bytes_per_s)
    return int.from_bytes(encoded, "big")
