"""The annotations that exist for each kind of object, and suggestions for misspelt ones.

The API server accepts any annotation, so without this check a misspelt one would have no effect and no warning. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from functools import lru_cache
from itertools import islice
from types import MappingProxyType
from typing import Final

import msgspec

from config import ignored_advertisements
from config.bgp_sessions import BGP_SESSIONS
from config.gateway import GATEWAY
from config.ip_conflicts import TAKEN_ADDRESSES
from config.networks import API_IPS, GATEWAYS, NETWORKS
from config.problem import Finding, Severity
from config.reservations import RESERVED_FOR
from config.retention import KEEP_AT_MOST
from config.rules import (
    ALLOWED_COMMUNITIES,
    ANNOUNCE_WHILE_TERMINATING,
    ASK_FIRST,
    DIFFERENT_PODS,
    ELECTION,
    GTSM,
    INGRESS_CONTROLLER,
    LEGACY_PREFIX,
    MAINTENANCE,
    METALLB_PREFIX,
    NOTED_IPS,
    OWN_PREFIX,
    PING,
    PREFIXES,
    RESERVED,
    RESTRICTED_POOL,
    ROUTE_FAILOVER,
    WEIGHT,
)
from config.suggestions import nearest
from config.text import sanitize
from config.transfer import HAND_OVER_TO, HANDOVER, TAKE_OVER_FROM


class Annotation(msgspec.Struct, frozen=True):
    """An annotation of a kind of object, as the reference page shows it."""

    name: str
    value: str
    """An example value."""
    meaning: str
    managed: bool = False
    """Written only by metallb-py."""


ANNOTATIONS: Final[Mapping[str, tuple[Annotation, ...]]] = MappingProxyType(
    {
        "Service": (
            Annotation(
                f"{METALLB_PREFIX}loadBalancerIPs",
                "192.0.2.10,2001:db8::10",
                "Static IP, or one per family. An IPv6 host part, such as ::1080, follows the prefix of its pool. "
                "Replaces the deprecated spec.loadBalancerIP.",
            ),
            Annotation(f"{METALLB_PREFIX}address-pool", "public", "IPAddressPool to allocate from."),
            Annotation(
                f"{METALLB_PREFIX}allow-shared-ip",
                "dns",
                "Sharing key. Services with the same key can share an IP if their ports differ and they have the same "
                "backends or externalTrafficPolicy: Cluster.",
            ),
            Annotation(
                DIFFERENT_PODS,
                "true",
                "Lets Services with externalTrafficPolicy: Local and different selectors share an IP. Each of them needs it.",
            ),
            Annotation(
                f"{OWN_PREFIX}keep-address-for",
                "24h",
                "How long to retain the IP after the Service is deleted.",
            ),
            Annotation(
                f"{OWN_PREFIX}bgp-communities",
                "65000:7,no-export",
                "BGP communities to add, if the advertisement allows them.",
            ),
            Annotation(
                f"{OWN_PREFIX}direct-server-return",
                "true",
                "Nodes divide the IP's connections among them. "
                "Needs traffic steering, and in layer 2 mode externalTrafficPolicy: Local.",
            ),
            Annotation(
                ANNOUNCE_WHILE_TERMINATING,
                "true",
                "With externalTrafficPolicy: Local, a node keeps announcing while its terminating Pods serve, as with MetalLB.",
            ),
            Annotation(HAND_OVER_TO, "shop/new", "Service to transfer the IP to. It must name this one in take-over-from."),
            Annotation(TAKE_OVER_FROM, "shop/old", "Service to transfer the IP from."),
            Annotation(
                f"{OWN_PREFIX}fast-failover",
                "false",
                'Fast failover: "false" excludes its Pods; "true" includes StatefulSet Pods and Pods with volume claims.',
            ),
            Annotation(
                INGRESS_CONTROLLER,
                "true",
                "Whether its Pods are an ingress controller, whose connections to a dead node's Pods go to other Pods. "
                "Well-known controllers are recognized without it.",
            ),
            Annotation(
                f"{METALLB_PREFIX}ip-allocated-from-pool", "public", "Pool that the IP was allocated from.", managed=True
            ),
            Annotation(
                RESTRICTED_POOL,
                "private",
                "The Service's pool, if that is restricted. Keeps it out of open pools after it has lost its IP.",
                managed=True,
            ),
            Annotation(NOTED_IPS, "shop/web 192.0.2.10", "The Service's IPs, which it prefers after a restore.", managed=True),
            Annotation(HANDOVER, "gives shop/new", "Progress of an IP transfer.", managed=True),
        ),
        "IPAddressPool": (
            Annotation(RESERVED, "192.0.2.1-192.0.2.9", "IPs allocated only on explicit request."),
            Annotation(
                RESERVED_FOR,
                "192.0.2.1 shop/web, 192.0.2.2 shop/*, 192.0.2.3 tier=gold",
                "IPs reserved for a Service, a namespace or a Service label.",
            ),
            Annotation(PING, "true", "The announcing node answers ping."),
            Annotation(
                ASK_FIRST,
                "false",
                "Turns off IP conflict detection: new layer 2 IPs are announced at once, even if another host has them.",
            ),
            Annotation(KEEP_AT_MOST, "1h", "Maximum IP retention for deleted Services; 0s disables it."),
        ),
        "L2Advertisement": (
            Annotation(
                ELECTION,
                "balanced",
                "Election mode: compatible (default), balanced or sticky.",
            ),
            Annotation(
                GATEWAY, "192.0.2.1,2001:db8::1", "Router through which replies leave, one per family. Needs NET_ADMIN."
            ),
        ),
        "BGPAdvertisement": (
            Annotation(ALLOWED_COMMUNITIES, "65000:*,no-export", "Communities that Services may add."),
            Annotation(
                ROUTE_FAILOVER,
                "true",
                "Routers leave a dead node without BFD. Routes get a MED, so nothing else may advertise the same IPs.",
            ),
            Annotation(WEIGHT, "endpoints", "Weight routes by each node's endpoint count, for externalTrafficPolicy: Local."),
        ),
        "BGPPeer": (Annotation(GTSM, "true", "Accept packets only from a directly connected peer (RFC 5082)."),),
        "Node": (
            Annotation(
                MAINTENANCE,
                "true",
                "Set with the exclusion label by lbctl maintenance start; stop removes both. "
                "The node keeps the IPs that no other can serve.",
            ),
        ),
        "Namespace": (Annotation(f"{OWN_PREFIX}max-addresses", "5", "Quota of distinct IPs for its Services."),),
        "ConfigurationState": (
            Annotation(BGP_SESSIONS, "tor-1=up,tor-2=down", "State of the node's BGP sessions.", managed=True),
            Annotation(ignored_advertisements.ANNOTATION, "BGPAdvertisement/a", "Ignored as invalid.", managed=True),
            Annotation(GATEWAYS, "192.0.2.1", "The node's default gateways.", managed=True),
            Annotation(API_IPS, "192.0.2.100", "The IPs that `metallb-py api-ip` holds on the node.", managed=True),
            Annotation(NETWORKS, '{"eth0": ["192.0.2.0/24"]}', "The node's subnets, by interface.", managed=True),
            Annotation(
                TAKEN_ADDRESSES,
                "192.0.2.7=02:00:00:00:00:99",
                "Pool IPs used by foreign hosts, with their MAC addresses.",
                managed=True,
            ),
        ),
    }
)
"""All supported annotations, by the kind they belong on."""
KNOWN: Final[Mapping[str, tuple[str, ...]]] = MappingProxyType(
    {kind: tuple(annotation.name for annotation in of_kind) for kind, of_kind in ANNOTATIONS.items()}
)
MANAGED: Final = frozenset(annotation.name for of_kind in ANNOTATIONS.values() for annotation in of_kind if annotation.managed)
UNKNOWN_MAX: Final = 10
"""How many of a Service's unknown annotations count. An Event has no room for more, and each suggestion is costly."""
_DOMAINS: Final = ("metallb", "metallb.universe", "lb.metallb-py", "metallb-py")
"""Our prefixes without their top-level domain."""
_MIN_DOMAIN_RATIO: Final = 0.85
"""The share of matching letters that admits one slip in "metallb", but no other project, such as "metal3"."""


def unknown(kind: str, annotations: Mapping[str, str]) -> Iterator[Finding]:
    """Yield a finding for every annotation with one of our prefixes that this kind does not have."""
    for key in sorted(annotations):
        if key.startswith(PREFIXES) and _current_name(key) not in KNOWN.get(kind, ()):
            name = sanitize(key)
            yield Finding(
                f'metadata.annotations["{name}"]',
                "unknown-annotation",
                f"unknown annotation {name}",
                _remedy(kind, key),
                severity=Severity.WARNING,
            )


def misspelled(kind: str, annotations: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield each annotation that is a misspelling of one of ours, in its name or in its prefix, and the right spelling."""
    with_value = [key for key in sorted(annotations) if annotations[key]]
    unknown_keys = (key for key in with_value if _resembles_our_prefix(key.rpartition("/")[0]) and not _kind_with(key))
    for key in islice(unknown_keys, UNKNOWN_MAX):
        for meant in _similar(kind, key):
            yield key, meant


@lru_cache(maxsize=1024)
def _resembles_our_prefix(prefix: str) -> bool:
    domain, _, _ = prefix.rpartition(".")
    return bool(get_close_matches(domain or prefix, _DOMAINS, cutoff=_MIN_DOMAIN_RATIO))


def _current_name(key: str) -> str:
    if key.startswith(LEGACY_PREFIX):
        return METALLB_PREFIX + key.removeprefix(LEGACY_PREFIX)
    return key


def _without_prefix(key: str) -> str:
    _, _, name = key.partition("/")
    return name


def _kind_with(key: str) -> str | None:
    """Return the kind that has this annotation."""
    for kind, known in KNOWN.items():
        if _current_name(key) in known:
            return kind
    return None


def _settable(kind: str) -> list[str]:
    return [name for name in KNOWN.get(kind, ()) if name not in MANAGED]


@lru_cache(maxsize=1024)
def _similar(kind: str, key: str) -> tuple[str, ...]:
    # Names are compared without their prefixes, which would make all of them similar.
    by_name = {_without_prefix(name): name for name in _settable(kind)}
    return tuple(by_name[name] for name in nearest(_without_prefix(key), by_name))


def _remedy(kind: str, key: str) -> str:
    if right_kind := _kind_with(key):
        return f"it belongs on a {right_kind}"
    if similar := _similar(kind, key):
        return f"did you mean {' or '.join(similar)}?"
    names = ", ".join(_settable(kind))
    return f"known annotations: {names}" if names else f"metallb-py has no annotations for a {kind}"
