"""Computes the Announced condition: whether any node announces a Service's IPs, and if not, why.

controller/announced_condition.py collects the inputs and writes the result. The condition names no nodes, so that a failover
does not change it; ServiceL2Status and ServiceBGPStatus name them. Pure.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from config import codes
from config.eligibility import selecting
from config.model import BgpAdvertisement, Config, L2Advertisement
from controller.decide.evidence import Evidence
from controller.decide.world import AnnouncedCondition, Service

GRACE_S: Final = 5.0
"""How long a Service may be unannounced before that is reported: a failover or a Pod rollout causes a short gap."""
SESSION_DOWN: Final = "SessionDown"


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs of the condition, other than the Service.

    Attributes:
        evidence: what the speakers' status objects prove.
        config: pools and advertisements.
        advertisements_synced: whether all advertisements have been listed.
        any_speaker_running: whether any speaker is running.
        any_node_eligible: whether any node lacks the label that excludes it from load balancing, or speakers ignore that.
        ready: whether an endpoint is ready; None without permission to list EndpointSlices.
        rollout: whether a speaker is being replaced. Its node keeps its IPs meanwhile, without status objects.
        sharer_announced: whether a node announces another Service with one of its IPs.
    """

    evidence: Evidence = Evidence()
    config: Config
    advertisements_synced: bool = True
    any_speaker_running: bool = True
    any_node_eligible: bool = True
    ready: bool | None = None
    rollout: bool = False
    sharer_announced: bool = False


class Advertisements(NamedTuple):
    """The advertisements that select a Service and its pool, on whichever nodes."""

    layer2: tuple[L2Advertisement, ...] = ()
    bgp: tuple[BgpAdvertisement, ...] = ()


def advertisements_of(service: Service, config: Config) -> Advertisements:
    """Return the advertisements that select a Service."""
    pool = config.pool_of(service.recorded.addresses)
    if pool is None:
        return Advertisements()
    return Advertisements(
        selecting(config.l2_advertisements, pool.name, service.labels),
        selecting(config.bgp_advertisements, pool.name, service.labels),
    )


def condition_for(service: Service, facts: Facts) -> AnnouncedCondition:
    """Return the Announced condition. Its reasons are those of the speakers, in CamelCase."""
    evidence = facts.evidence
    if evidence.confirmed:
        protocols = " and ".join(sorted(evidence.protocols))
        return AnnouncedCondition(True, "Announced", f"announced by {protocols}")
    if evidence.unverified:
        return AnnouncedCondition(
            None, "SessionStateUnknown", "the speakers do not report whether their BGP sessions are established"
        )
    if evidence.session_down:
        return AnnouncedCondition(False, SESSION_DOWN, "not announced: no BGP session is established")
    if not facts.any_speaker_running:
        return AnnouncedCondition(False, "SpeakerDown", "not announced: no speaker is running")
    if facts.ready is False:
        return AnnouncedCondition(False, "NoReadyEndpoint", "not announced: the Service has no ready endpoints")
    layer2, bgp = advertisements_of(service, facts.config)
    if facts.advertisements_synced and not layer2:
        if not bgp:
            return AnnouncedCondition(
                False, "NoMatchingAdvertisement", f"not announced: {_no_advertisement(service, facts.config)}"
            )
        if not facts.config.peers:
            return AnnouncedCondition(False, "NoBgpPeer", "not announced: there is no valid BGPPeer")
    if not facts.any_node_eligible:
        return AnnouncedCondition(False, "NodeExcluded", "not announced: every node is excluded from load balancing by a label")
    if facts.rollout:
        return AnnouncedCondition(None, "SpeakerRestarting", "a speaker is restarting, and its node may still hold the IP")
    if facts.sharer_announced:
        return AnnouncedCondition(
            False, "SharersDisagree", "not announced: the nodes that announce its shared IP have no ready Pod of it"
        )
    if evidence.stale:
        return AnnouncedCondition(
            False, "SpeakerDown", "not announced: the announcing node or its speaker is down, and no other node has taken over"
        )
    return AnnouncedCondition(False, "NoCandidate", "not announced: no node is eligible")


def _no_advertisement(service: Service, config: Config) -> str:
    """Return why no advertisement covers a Service."""
    pool = config.pool_of(service.recorded.addresses)
    if pool is None:
        return "its IPs are not in any IPAddressPool"
    advertisements: tuple[L2Advertisement | BgpAdvertisement, ...] = (*config.l2_advertisements, *config.bgp_advertisements)
    if any(pool.name in advertisement.pools for advertisement in advertisements):
        return f'no advertisement of pool "{pool.name}" selects the Service (serviceSelectors)'
    return f'no L2Advertisement or BGPAdvertisement selects pool "{pool.name}"'


def note(service: Service, condition: AnnouncedCondition) -> str:
    """Return the text of the Event for an unannounced Service, with the remedy."""
    addresses = ", ".join(map(str, service.recorded.addresses))
    code = codes.of_reason(condition.reason)
    remedy = f"{code.remedy} " if code else ""
    namespace, _, name = service.key.partition("/")
    hint = f"Run `lbctl explain svc/{name} -n {namespace}` for the reason on each node."
    return f"{addresses}: {condition.message}. {remedy}{hint}"
