"""Selects the interfaces on which this node announces, and explains why others are unusable.

plan.decide() calls it after this node has won; interfaces affect the election only through the node's published health. The
rules are MetalLB's: an interface must be up, support broadcast, not be NOARP, and not be part of a bridge, bond or VRF. It
needs no IPv4 address. For IPv6 it needs a link-local address as the source of NDP messages.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from typing import Final

import msgspec

from config.model import Config, InterfaceName
from speaker.decide.penalties import has_pool
from speaker.decide.world import Link

NAMED_MAX: Final = 10
"""The most interfaces listed in an explanation: it appears in Events, and a node may have one interface per Pod."""
_CNI: Final = re.compile(
    r""".*\.cali(co)?                                  # Calico: vxlan.calico, vxlan-v6.calico, bpfin.cali, bpfout.cali
    | cilium_.*
    | antrea-.*
    | ovs-system | (genev|vxlan|stt)_sys_\d+ | gre_sys  # Open vSwitch, as under Antrea and OVN
    | ovn-k8s-.* | ovn0 | ovnext0 | mirror0 | br-int    # OVN-Kubernetes and Kube-OVN; br-ex is the node's uplink
    | kube-bridge | kube-dummy-if                       # kube-router
    | weave | datapath | vxlan-6784
    | vx-submariner
    | metallb-py0                                       # Our own tunnel
    | (eni|azv|gke)[0-9a-f]{11}                         # Pods of the cloud providers' plugins
    """,
    re.VERBOSE,
)
"""The interfaces of CNI plugins that MetalLB's default list of excluded interfaces misses."""


class InterfaceSelection(msgspec.Struct, frozen=True):
    """The interfaces to use, and a message about requested ones that are unusable (empty if there are none)."""

    usable: frozenset[InterfaceName]
    explanation: str


def unusable_reason(link: Link) -> str | None:
    """Return why an interface cannot carry ARP announcements; None if it can."""
    if not link.up:
        return "is down"
    if link.noarp:
        return "has ARP disabled (NOARP)"
    if not link.broadcast:
        return "cannot broadcast"
    if link.master:
        return "is part of a bridge, bond or VRF"
    if len(link.mac) != 6:
        return "has no Ethernet address"
    return f"cannot be used: {link.socket_error}" if link.socket_error else None


def unusable_reason_ipv6(link: Link) -> str | None:
    """Return why an interface cannot carry NDP announcements; None if it can."""
    own_reason = "has no IPv6 link-local address" if link.link_local is None else None
    return unusable_reason(link) or own_reason


def requested_names(named: Iterable[frozenset[InterfaceName]]) -> frozenset[InterfaceName] | None:
    """Return the union of the advertisements' interface lists; None (all interfaces) if any list is empty."""
    union: frozenset[InterfaceName] = frozenset()
    for names in named:
        if not names:
            return None
        union |= names
    return union


def select(
    links: Sequence[Link], names: frozenset[InterfaceName] | None, version: int, excluded: re.Pattern[str] | None = None
) -> InterfaceSelection:
    """Select the named interfaces (None: all) that can announce IPs of this version. Names may be glob patterns.

    `excluded` is the pattern that `links` were filtered with; it explains why a name is missing.
    """
    check = unusable_reason if version == 4 else unusable_reason_ipv6
    reasons = {link.name: check(link) for link in links}
    relevant = set(reasons)
    if names is not None:
        relevant = {matching for name in names for matching in _expand(name, reasons)}
    usable_names = []
    problems = []
    for name in sorted(relevant):
        reason = reasons[name] if name in reasons else _why_missing(name, excluded)
        if reason is None:
            usable_names.append(name)
        else:
            problems.append(f"{name} {reason}")
    usable = frozenset(usable_names)
    if len(problems) > NAMED_MAX:
        problems[NAMED_MAX:] = [f"and {len(problems) - NAMED_MAX} others"]
    if not relevant:
        return InterfaceSelection(usable, "this node has no interface to announce on")
    return InterfaceSelection(usable, ", ".join(problems))


def _why_missing(name: InterfaceName, excluded: re.Pattern[str] | None) -> str:
    return "is excluded by announcedInterfacesToExclude" if _is_excluded(name, excluded) else "does not exist"


def _is_excluded(name: InterfaceName, excluded: re.Pattern[str] | None) -> bool:
    return excluded is not None and excluded.search(name) is not None


def _expand(name: InterfaceName, present: Iterable[InterfaceName]) -> Sequence[InterfaceName]:
    """Return the interfaces that a name matches (`eth*` and `en?` are patterns), or the name itself if none does."""
    matching = [interface for interface in present if interface == name or fnmatchcase(interface, name)]
    return matching or [name]


def exclude_pattern(patterns: Iterable[str]) -> re.Pattern[str] | None:
    """Return one pattern for all interfaces to ignore; None without patterns.

    Raises:
        ValueError: a pattern is not a regular expression; the message names it.
    """
    checked = []
    for pattern in patterns:
        try:
            re.compile(pattern)
        except re.error as error:
            raise ValueError(f"announcedInterfacesToExclude: {pattern!r} is not a regular expression: {error}") from error
        checked.append(f"(?:{pattern})")
    return re.compile("|".join(checked)) if checked else None


def without_excluded(links: Iterable[Link], excluded: re.Pattern[str] | None) -> tuple[Link, ...]:
    """Return the interfaces that are not excluded, by name. A pattern matches anywhere in the name unless it is anchored."""
    remaining = [link for link in links if not _is_excluded(link.name, excluded)]
    remaining.sort(key=lambda link: link.name)
    return tuple(remaining)


def is_configured(link: Link, config: Config) -> bool:
    """Return whether an L2Advertisement names an interface, or it is in a pool's subnet."""
    named = (name for advertisement in config.l2_advertisements for name in advertisement.interfaces or ())
    by_name = any(fnmatchcase(link.name, name) for name in named)
    return by_name or any(has_pool(network, config) for network in link.subnets)


def without_cni(links: Iterable[Link], config: Config) -> tuple[Link, ...]:
    """Drop the interfaces of CNI plugins, unless they are configured."""
    return tuple(link for link in links if not _CNI.fullmatch(link.name) or is_configured(link, config))
