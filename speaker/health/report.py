"""The health report in a speaker's memberlist metadata, and the cluster's health as it follows from all reports."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum
from functools import lru_cache
from ipaddress import ip_interface
from typing import Final

import msgspec
from msgspec.structs import replace

from config.model import InterfaceAddress, NodeName
from speaker.decide.evidence import Evidence
from speaker.decide.health import IGNORED, Check, Fault, Health, NodeHealth, Rules, Steers, Stopping

SIZE_MAX: Final = 480
"""memberlist allows 512 bytes, including its own marker."""
PEERS_DOWN_MAX: Final = 16
"""A node with more sessions down reports that it has none."""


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


class Report(msgspec.Struct, frozen=True, array_like=True, tag="health1"):
    """What a speaker publishes. `stands_in_for` is a restarting node, with its last report.

    A change to the ranking needs new `rules`, or a new tag, with which mixed versions ignore health. Older releases skip
    fields that are appended.
    """

    faults: tuple[Fault, ...] = ()
    addresses: tuple[bytes, ...] = ()
    proxy: KubeProxyState = KubeProxyState.UNKNOWN
    bgp: bool = False
    stands_in_for: tuple[NodeName, Report] | None = None
    peers_down: tuple[int, ...] = ()
    rules: int = Rules.FIRST
    steers: Steers = Steers.NO
    evidence: Evidence | None = None
    gateways: Mapping[int, bool] = {}
    """See gateways.py."""
    macs: Mapping[bytes, bytes] = {}
    """See NodeHealth."""
    bgp_starting: bool = False
    bgp_restarting: bool = False
    stopping: Stopping = Stopping.NO
    sessions: SessionRecord | None = None
    """None without BGP, and if the speaker or its stand-in is of release 0.9 or older."""

    def __post_init__(self) -> None:
        for address in self.addresses:
            unpack(address)  # Rejects a malformed report when it is decoded.


def pack(address: InterfaceAddress) -> bytes:
    """Return an address followed by its prefix length."""
    return address.packed + bytes([address.network.prefixlen])


@lru_cache(maxsize=1 << 13)
def unpack(packed: bytes) -> InterfaceAddress:
    """Undo pack(); ValueError for other bytes."""
    return ip_interface((packed[:-1], int.from_bytes(packed[-1:])))


def encode(report: Report) -> bytes:
    """Return the metadata. If it is too long, optional fields are dropped, and then the worst fault stands for the node."""
    encodings = map(msgspec.msgpack.encode, _shortened(report))
    return next(data for data in encodings if len(data) <= SIZE_MAX)


def _shortened(report: Report) -> Iterator[Report]:
    """Yield the report, and then ever shorter versions of it."""
    yield report
    report = replace(report, sessions=None)
    yield report
    if report.stands_in_for is not None:
        node, last_report = report.stands_in_for
        report = replace(report, stands_in_for=(node, replace(last_report, sessions=None)))
        yield report
    report = replace(report, macs={})
    yield report
    report = replace(report, stands_in_for=None)
    yield report
    worst = max(report.faults, key=lambda fault: fault.penalty)
    node_wide = Fault(worst.check, recovering=worst.recovering)
    yield replace(report, faults=(node_wide,))


def decode(meta: bytes) -> Report | None:
    """Return the report in a member's metadata; None for MetalLB, other releases, and speakers with health disabled."""
    try:
        return msgspec.msgpack.decode(meta, type=Report) if len(meta) <= SIZE_MAX else None
    except (msgspec.DecodeError, ValueError):
        return None


def cluster_health(members: Collection[NodeName], reports: Mapping[NodeName, Report | None]) -> Health:
    """Return the health of the members and of the nodes they stand in for; IGNORED unless every member has a report."""
    live: dict[NodeName, Report] = {}
    for node in sorted(members):
        report = reports.get(node)
        if report is None:
            return IGNORED
        live[node] = report
    uses_kube_proxy = any(report.proxy is KubeProxyState.SYNCED for report in live.values())
    starting = Fault(Check.KUBE_PROXY_STARTING)

    def health_of(report: Report) -> NodeHealth:
        faults = report.faults
        is_late = uses_kube_proxy and report.proxy is KubeProxyState.STARTING
        if is_late and starting not in faults:  # A node that has just booted says so itself.
            faults += (starting,)
        return NodeHealth(
            faults,
            tuple(map(unpack, report.addresses)),
            report.bgp,
            peers_down=report.peers_down,
            rules=report.rules,
            steers=report.steers,
            evidence=report.evidence,
            macs=report.macs,
            bgp_starting=report.bgp_starting,
            bgp_restarting=report.bgp_restarting,
            stopping=report.stopping,
        )

    health = {node: health_of(report) for node, report in live.items()}
    for stand_in, report in live.items():
        if report.stands_in_for is None:
            continue
        node, last_report = report.stands_in_for
        has_new_speaker = node in live
        if has_new_speaker:
            node_health = _with_predecessor(health[node], last_report)
        else:
            node_health = replace(health_of(last_report), bgp=False, stand_in=stand_in)
        health[node] = replace(node_health, bgp_restarting=_keeps_bgp_share(last_report))
    return health


def _keeps_bgp_share(last_report: Report) -> bool:
    """Return whether a node keeps its share of BGP traffic while its speaker restarts."""
    if last_report.stopping is Stopping.MAY_SHUT_DOWN:
        return False
    # The report may be from before SIGTERM, and then does not say `bgp_restarting` yet.
    had_all_sessions = last_report.bgp and not last_report.peers_down
    return last_report.bgp_restarting or had_all_sessions


def _with_predecessor(health: NodeHealth, last_report: Report) -> NodeHealth:
    """Return the health of a new speaker, completed with the last report of the one that it replaces."""
    # The new speaker has not been sent the results of probes yet.
    faults = sorted({*health.faults, *last_report.faults})
    # The predecessor's steering rules have stayed. They count unless the new speaker does not steer.
    steers = Steers.NO
    if health.steers != Steers.NO:
        steers = max(health.steers, last_report.steers)
    uses_old_rules = steers > health.steers
    return replace(health, faults=tuple(faults), steers=steers, reloads=uses_old_rules)
