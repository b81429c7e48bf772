"""The health report in a speaker's memberlist metadata, and the cluster's health as it follows from all reports.

A HealthReport is the wire format, which all releases share. NodeHealth is what it means.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum
from functools import lru_cache
from ipaddress import ip_interface
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from config.model import InterfaceAddress, NodeName
from speaker.decide.health import (
    IGNORED,
    NO_GUARD,
    BgpRestart,
    Check,
    Fault,
    Health,
    NodeHealth,
    PreemptDelay,
    PreemptState,
    Restart,
    Rules,
    Steers,
    Stopping,
    has_stayed,
)
from speaker.decide.route_failover import Kept
from speaker.decide.steering_facts import SteeringFacts

SIZE_MAX: Final = 480
"""The size limit of an encoded report. memberlist allows 512 bytes, including its own marker."""
PEERS_DOWN_MAX: Final = 16
"""The most failed BGP sessions that a report lists. A node with more sessions down reports that none is established."""
_PROXY_STARTING: Final = Fault(Check.KUBE_PROXY_STARTING)


class KubeProxyState(IntEnum):
    """The state of a node's kube-proxy."""

    UNKNOWN = 0
    STARTING = 1
    SYNCED = 2


class SessionRecord(msgspec.Struct, frozen=True, array_like=True):
    """What a speaker's successor needs to know of its BGP sessions, each by its peer_id(); see lost_sessions.py."""

    worked: tuple[int, ...] = ()
    """Those that this speaker has established at some time."""
    awaited: tuple[int, ...] = ()
    """Those that an earlier speaker had and this one lacks, until it is Ready."""
    revision: str = ""
    """The DaemonSet revision of its Pod, while any are awaited."""


class HealthReport(msgspec.Struct, frozen=True, array_like=True, tag="health1"):
    """The node health that a speaker publishes in its memberlist metadata.

    A change to the ranking needs new `rules`, or a new tag, with which mixed versions ignore health. It is encoded as an
    array, so fields may only be appended: speakers skip those that they do not know. The `unused` ones keep the places of
    deleted fields, with the values that other releases expect there.
    """

    faults: tuple[Fault, ...] = ()
    addresses: tuple[bytes, ...] = ()
    proxy: KubeProxyState = KubeProxyState.UNKNOWN
    bgp: bool = False
    unused_5: Any = None
    peers_down: tuple[int, ...] = ()
    rules: int = Rules.BASIC
    unused_8: Any = 0
    unused_9: Any = None
    gateways: Mapping[int, bool] = {}
    """The gateways that may work for this node, by a short ID, and whether each is known to; see gateways.py."""
    macs: Mapping[bytes, bytes] = {}
    """The MAC address of each probed IPv4 address; see NodeHealth."""
    bgp_starting: bool = False
    """Whether the speaker has just started, and has yet to open one of its sessions with graceful restart."""
    bgp_restarting: bool = False
    """Whether the speaker is stopping, and had all its BGP sessions until then."""
    stopping: Stopping = Stopping.NO
    sessions: SessionRecord | None = None
    """The BGP sessions that the next speaker should expect; None without BGP, or if the report was shortened."""
    preempt_delay: PreemptDelay | None = None
    shares_workloads: bool = False
    """Whether the speaker answers the queries of avoidance/replaceable/workload_exchange.py."""
    med: int | None = 0
    """The MED that the speaker offers for route failover; 0 for none, and None while it starts (outbidding.py)."""
    routes_kept: Kept = Kept.ANYWAY
    """Why a router would keep the node's routes after its death (kept_routes.py)."""
    keeps_ips: bool = False
    guard: int = NO_GUARD
    """The guard_id() of the node's guard, once this speaker has loaded it."""
    steers: Steers = Steers.NO
    steering_facts: SteeringFacts | None = None

    def __post_init__(self) -> None:
        for address in self.addresses:
            unpack(address)  # Rejects a malformed report when it is decoded.


def pack(address: InterfaceAddress) -> bytes:
    """Return an address followed by its prefix length."""
    return address.packed + bytes([address.network.prefixlen])


@lru_cache(maxsize=1 << 13)
def unpack(packed: bytes) -> InterfaceAddress:
    """Decode an address followed by its prefix length; raise ValueError for other bytes."""
    return ip_interface((packed[:-1], int.from_bytes(packed[-1:])))


def encode(report: HealthReport) -> bytes:
    """Encode a health report as memberlist metadata.

    If it is too long, optional fields are dropped, and finally all faults are replaced by the worst, for the whole node.
    """
    encodings = map(msgspec.msgpack.encode, _shortened(report))
    return next(data for data in encodings if len(data) <= SIZE_MAX)


def _shortened(report: HealthReport) -> Iterator[HealthReport]:
    """Yield the report, and then ever shorter versions of it."""
    yield report
    report = replace(report, sessions=None)
    yield report
    report = replace(report, macs={})
    yield report
    worst = max(report.faults, key=lambda fault: fault.penalty)
    node_wide = Fault(worst.check, recovering=worst.recovering)
    yield replace(report, faults=(node_wide,))


def decode(meta: bytes) -> HealthReport | None:
    """Return the report in a member's metadata; None for MetalLB, other releases, and speakers with health disabled."""
    try:
        return msgspec.msgpack.decode(meta, type=HealthReport) if len(meta) <= SIZE_MAX else None
    except msgspec.DecodeError, ValueError:
        return None


def cluster_health(members: Collection[NodeName], reports: Mapping[NodeName, HealthReport | None]) -> Health:
    """Return the health of the members; IGNORED unless each has a report."""
    live: dict[NodeName, HealthReport] = {}
    for node in sorted(members):
        report = reports.get(node)
        if report is None:
            return IGNORED
        live[node] = report
    uses_kube_proxy = any(report.proxy is KubeProxyState.SYNCED for report in live.values())

    health = {node: _health_of(report, uses_kube_proxy=uses_kube_proxy) for node, report in live.items()}
    for node in _exempt_from_preempt_delay(health):
        health[node] = replace(health[node], preempt_delay=None)
    return health


def _exempt_from_preempt_delay(health: Health) -> list[NodeName]:
    """Return the nodes whose published preempt delay is void: all if several nodes were all away, else those WAIVED."""
    delays = {node: own.preempt_delay for node, own in health.items() if own.preempt_delay is not None}
    if not delays:
        return []
    some_have_stayed = any(has_stayed(own.preempt_delay) for own in health.values())
    all_were_away = len(health) > 1 and not some_have_stayed
    if all_were_away:
        return list(delays)
    return [node for node, delay in delays.items() if delay.state is PreemptState.WAIVED]


def _health_of(report: HealthReport, *, uses_kube_proxy: bool) -> NodeHealth:
    """Return what one report says. A kube-proxy that is STARTING is a fault only if the cluster is known to use kube-proxy."""
    faults = report.faults
    is_late = uses_kube_proxy and report.proxy is KubeProxyState.STARTING
    if is_late and _PROXY_STARTING not in faults:  # A node that has just booted says so itself.
        faults += (_PROXY_STARTING,)
    restart = Restart(
        stopping=report.stopping,
        bgp=_bgp_restart(report),
        loads_rules=report.steers is Steers.LOADING,
    )
    return NodeHealth(
        faults=faults,
        addresses=tuple(map(unpack, report.addresses)),
        bgp=report.bgp,
        peers_down=report.peers_down,
        rules=report.rules,
        steers=report.steers,
        steering_facts=report.steering_facts,
        macs=report.macs,
        restart=restart,
        preempt_delay=report.preempt_delay,
        keeps_ips=report.keeps_ips,
        guard=report.guard,
    )


def _bgp_restart(report: HealthReport) -> BgpRestart:
    if report.bgp_restarting:
        return BgpRestart.INTERRUPTED
    return BgpRestart.OPENING if report.bgp_starting else BgpRestart.NONE
