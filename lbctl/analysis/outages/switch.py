"""Describes a cluster that runs MetalLB twice: as it fails over today, and as it would with metallb-py. Pure.

MetalLB's daemons have no /status, so both come from the API server alone.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from lbctl import platforms
from lbctl.analysis.outages import limits
from lbctl.analysis.outages.features import Features
from lbctl.analysis.outages.limits import Cause, Weakness
from lbctl.facts.model import Facts
from lbctl.migrate.installed import FRR, FRR_K8S, parse_version
from metallb_py.kube.objects import Pod

METALLB_WAITS: Final = Weakness("MetalLB waits for Kubernetes to notice the dead node")
SERVICELB_WAITS: Final = Weakness("Kubernetes must notice the dead node")
_FRR_HOLD_TIME_S: Final = 180
_FRR_HOLD_TIME_SINCE: Final = (0, 14, 9)
_MAJORITY_MIN: Final = 3


def metallb_features(facts: Facts) -> Features:
    """Return MetalLB's features. Only its layer 2 elections wait for memberlist; a router detects a dead node by itself."""
    return _without_features(METALLB_WAITS, Cause(limits.NO_OUTAGE), _metallb_election(facts))


def servicelb_features() -> Features:
    """Return the features of k3s's ServiceLB."""
    no_takeover = Cause(limits.UNTIL_REPAIR, "ServiceLB uses the nodes' own IPs, so the clients of the dead node's IP fail")
    return replace(_without_features(SERVICELB_WAITS, Cause(limits.NO_OUTAGE)), no_takeover=no_takeover)


def _metallb_election(facts: Facts) -> Cause:
    speakers = facts.daemons_of("speaker")
    if not all(speaker.has_memberlist for speaker in speakers):
        return Cause(limits.UNKNOWN, "MetalLB runs without memberlist")
    if any(speaker.is_on("ml-wan-config") for speaker in speakers):
        return Cause(limits.UNKNOWN, "MetalLB runs memberlist with the timings for a WAN")
    growth = max(1, math.log10(len(speakers)))
    limit_s = limits.METALLB_PROBES_S + math.ceil(limits.METALLB_SUSPICION_S * growth)
    return Cause(limits.up_to(limit_s), "MetalLB's memberlist must notice the dead node")


def metallb_hold_time_s(facts: Facts) -> int | None:
    """Return the hold time that MetalLB offers a BGPPeer without one; None if it is the same as ours."""
    for speaker in facts.daemons_of("speaker"):
        version = parse_version(platforms.image_tag(speaker.image))
        is_older = version is not None and version < _FRR_HOLD_TIME_SINCE
        if speaker.bgp_mode in {FRR, FRR_K8S} and not is_older:
            return _FRR_HOLD_TIME_S
    return None


def switched_features(facts: Facts, pods: Iterable[Pod]) -> Features:
    """Return the features of the install that `lbctl migrate plan` would choose, as far as the Nodes and Pods tell."""
    platform = platforms.judge(facts.nodes or (), [pod.metadata.name for pod in pods])
    if platform.obstacle:
        obstacle = Weakness(platform.obstacle)
        return _without_features(obstacle, obstacle.costs(limits.PATIENT_DETECTION))
    no_majority = None
    if len(facts.daemons_of("speaker")) < _MAJORITY_MIN:
        no_majority = Weakness("fast failover needs three nodes", "Run speakers on at least three nodes.")
    no_steering = Weakness(platform.no_steering) if platform.no_steering else None
    bypassed = Weakness(f"{platform.cni} bypasses the redirects") if platform.bypasses_redirects else None
    return Features(
        detection=Cause(limits.FAST_DETECTION) if no_steering is None else no_steering.costs(limits.PATIENT_DETECTION),
        no_avoidance=no_steering,
        no_pod_redirects=no_steering or bypassed,
        no_cluster_ip_redirects=no_steering or bypassed,
        no_marks=no_majority,
        steers=no_steering is None,
        lacks_kube_proxy=platform.lacks_kube_proxy,
    )


def _without_features(reason: Weakness, detection: Cause, slow_election: Cause | None = None) -> Features:
    return Features(
        detection=detection,
        slow_election=slow_election,
        no_avoidance=reason,
        no_pod_redirects=reason,
        no_cluster_ip_redirects=reason,
        no_marks=reason,
        steers=False,
    )
