"""Decides whether a node attracts an IP's traffic: admit() can overrule a layer 2 election, and admit_route() a BGP decision.

Both protocols make before they break. A node starts only when it can serve the IP, and one that still serves stops only when
another has started. Every wait has a limit.

speaker/admission/ gathers the facts about this node, and health/proxy_arp.py those about a node whose speaker restarts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, IntEnum, auto
from typing import Final

import msgspec
from msgspec.structs import replace

from config.model import IPAddress, NodeName
from speaker.decide import sharing
from speaker.decide.health import NodeHealth, Penalty
from speaker.decide.plan import Decision
from speaker.decide.reason import Reason
from speaker.decide.world import Service, TrafficPolicy, World

HANDOVER_WAIT_S: Final = 10.0
"""How long a node that still serves waits for its successor. That is longer than the successor waits for kube-proxy."""


class ProbeState(Enum):
    """The result of probing an IP, while no MAC address is known to answer for it."""

    PENDING = auto()
    FREE = auto()


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """What a node knows about one IP beyond its World. The defaults raise no objection, and times are on a monotonic clock."""

    answering: bool = False
    outage_grace_until: float = 0.0
    unreached: str = ""
    """Which speakers this one cannot join, and why."""
    split_brain_probe: ProbeState | bytes = ProbeState.FREE
    conflict_probe: ProbeState | bytes = ProbeState.FREE
    previous_owner: NodeName | None = None
    wait_for_proxy_until: float = 0.0
    wait_for_rules_until: float = 0.0
    successor: NodeName | None = None
    """For BGP: a node that is to take over, and has not started. layer2/handover.py waits for a successor's gratuitous ARP."""
    wait_for_successor_until: float = 0.0


class Answer(IntEnum):
    """Whether a node answers. With AFTER_RULES it already owns the IP, and its frames are queued."""

    NO = 0
    AFTER_CHECK = 1
    AFTER_RULES = 2
    YES = 3


class Verdict(msgspec.Struct, frozen=True):
    """The result for one IP. At `wake_at` it may change although no fact has."""

    answer: Answer
    reason: Reason
    detail: str
    wake_at: float | None = None


def admit(ip: IPAddress, elections: Sequence[Decision], world: World, facts: Facts, now: float) -> Verdict:
    """Return whether `world.me` answers for an IP, given the elections of all Services on it. The first rule that matches wins."""
    won = next((election for election in elections if election.announces(ip)), None)

    no_endpoints = all(election.reason is Reason.NO_READY_ENDPOINT for election in elections)
    if no_endpoints and (verdict := _keep_after_outage(facts, now)):
        return verdict
    if won is None:
        return Verdict(Answer.NO, elections[0].reason, elections[0].detail)
    if world.join_wait:
        return Verdict(Answer.NO, Reason.WAITING_FOR_MEMBERS, world.join_wait)
    if world.isolation and ip not in world.owned_at_isolation:
        return Verdict(Answer.NO, Reason.ISOLATED, world.isolation)
    if any(ip in link.gateways for link in world.links):
        detail = f"{ip} is the default gateway of {world.me}; announcing it would conflict with the router"
        return Verdict(Answer.NO, Reason.ADDRESS_OF_GATEWAY, detail)
    if (mac := facts.split_brain_probe) is not ProbeState.FREE:
        found = f"{mac.hex(':')} answers for {ip}" if isinstance(mac, bytes) else f"probing {ip} first"
        return Verdict(Answer.AFTER_CHECK, Reason.WAITING_FOR_MEMBERS, f"{facts.unreached}; {found}")
    if isinstance(mac := facts.conflict_probe, bytes):
        return Verdict(Answer.NO, Reason.ADDRESS_TAKEN, f"{mac.hex(':')} has {ip}, so no node announces it")
    if facts.conflict_probe is ProbeState.PENDING:
        return Verdict(Answer.AFTER_CHECK, Reason.ASKING_FIRST, f"{ip} is new: {world.me} is probing for IP conflicts")
    if verdict := _wait_for_proxy(ip, world, facts, now):
        return verdict
    if verdict := _wait_for_rules(ip, world, facts, now):
        return verdict
    return Verdict(Answer.YES, won.reason, won.detail)


def admit_route(service: Service, world: World, facts: Facts, now: float) -> Verdict | None:
    """Return why `world.me` must not start or stop advertising a Service yet; None if it may."""
    ip = service.addresses[0]
    no_endpoints = not any(sharer.ready for sharer in sharing.services_at(ip, world))
    if no_endpoints and (verdict := _keep_after_outage(facts, now)):
        return verdict
    if facts.successor and now < facts.wait_for_successor_until and still_serves(world.me, ip, world):
        detail = f"{world.me} keeps the route until {facts.successor} advertises {service.key}"
        return Verdict(Answer.YES, Reason.WAITING_FOR_SUCCESSOR, detail, facts.wait_for_successor_until)
    if verdict := _wait_for_proxy(ip, world, facts, now):
        return verdict
    if facts.previous_owner is None:  # No other node has connections that this one could break.
        return None
    return _wait_for_rules(ip, world, facts, now)


def _keep_after_outage(facts: Facts, now: float) -> Verdict | None:
    """After a long outage Kubernetes calls running Pods not ready until their kubelets report. No other node would take the IP."""
    if facts.answering and now < facts.outage_grace_until:
        return Verdict(Answer.YES, Reason.NO_READY_ENDPOINT, "kept after a network outage", facts.outage_grace_until)
    return None


def _wait_for_proxy(ip: IPAddress, world: World, facts: Facts, now: float) -> Verdict | None:
    """Without another node that serves, waiting gains nothing, and a false alarm would cost the whole wait."""
    if facts.answering or now >= facts.wait_for_proxy_until:
        return None
    if facts.previous_owner is None or not still_serves(facts.previous_owner, ip, world):
        return None
    detail = f"kube-proxy on {world.me} reports no endpoint for {ip} yet, and {facts.previous_owner} still serves it"
    return Verdict(Answer.AFTER_CHECK, Reason.WAITING_FOR_KUBE_PROXY, detail, facts.wait_for_proxy_until)


def _wait_for_rules(ip: IPAddress, world: World, facts: Facts, now: float) -> Verdict | None:
    """Without its traffic steering rules, a node would reset the connections that other nodes serve."""
    if now >= facts.wait_for_rules_until:
        return None
    detail = f"{world.me} is loading the nftables rules for {ip}"
    return Verdict(Answer.AFTER_RULES, Reason.WAITING_FOR_STEERING, detail, facts.wait_for_rules_until)


def still_serves(node: NodeName, ip: IPAddress, world: World) -> bool:
    """Return whether some Service on an IP works through a node, whether or not that node should announce it."""
    cluster = world.cluster
    if node not in cluster.nodes or cluster.nodes[node].network_unavailable:
        return False
    if cluster.members is not None and node not in cluster.members and not world.join_wait:  # Before the join, all are missing.
        return False
    if cluster.health.get(node, NodeHealth()).penalty(ip) is Penalty.BROKEN:
        return False
    services = sharing.services_at(ip, world)
    return any(service.policy is TrafficPolicy.CLUSTER or node in service.ready_nodes for service in services)


def apply_verdicts(election: Decision, verdicts: Mapping[IPAddress, Verdict], before: Decision | None) -> Decision:
    """Return the decision about a Service, given the one in effect. Its IPs start together, because they have one status."""
    if election.announce is None:
        if before is not None and before.announce is not None and before.addresses == election.addresses:
            verdict = verdicts[before.announce.addresses[0]]
            if verdict.answer is Answer.YES and verdict.reason is Reason.NO_READY_ENDPOINT:
                return before
        return election
    refused = {ip: verdicts[ip] for ip in election.announce.addresses if verdicts[ip].answer < Answer.AFTER_RULES}
    if not refused:
        return election
    worst = min(refused.values(), key=lambda refusal: refusal.answer)
    kept = tuple(ip for ip in election.announce.addresses if ip not in refused and before is not None and before.announces(ip))
    announce = replace(election.announce, addresses=kept) if kept else None
    return replace(election, announce=announce, reason=worst.reason, detail=worst.detail)
