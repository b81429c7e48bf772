"""Infers which stage of a reboot a node is in, from its previous stage and what is seen of it now. Pure.

At a shutdown, systemd stops the kubelet together with the containers. So nobody tells Kubernetes, and the host still answers
probes for up to 90 s. After the boot, an ingress controller can be ready half a minute before it has routes. In both periods,
the node's Pods are ready in Kubernetes without working. A reboot of node c passes these stages, or some of them:

    what we see of c                                                            its stage
    its speaker stops, but is not being replaced, and that Pod stays ready      SPEAKER_STOPPED
    its Node or its speaker says that the host shuts down                       SHUTTING_DOWN
    it has no speaker, and its host stops answering our probes                  OFF
    its host answers again, but its speaker has yet to join                     BOOTING
    its speaker has joined, and reports that it still waits before taking IPs   BOOTED
    that wait is over                                                           none

We probe a host only once its speaker is suspected or gone, and we stop after a long downtime.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NamedTuple

from config.model import NodeName
from speaker.decide.health import Check, Fault, NodeHealth, Stopping
from speaker.decide.peer_table import Host, PeerTable, PodSign, SpeakerState
from speaker.decide.world import World

SHORTEST_BOOT_S: Final = 3.0
"""The shortest silence that counts as a reboot. A host that answers again sooner has only paused."""
_PROXY_STARTING: Final = Fault(Check.KUBE_PROXY_STARTING)
_NO_REPORT: Final = NodeHealth()


class Stage(StrEnum):
    """How far a node is in a reboot. The value completes "because it ..." in logs and Events."""

    SPEAKER_STOPPED = "may be shutting down"
    SHUTTING_DOWN = "is shutting down"
    OFF = "is off"
    BOOTING = "may be booting"
    BOOTED = "has just booted"


class StageEntry(NamedTuple):
    """A node's stage, and when it entered that stage."""

    stage: Stage
    since: float


def next_stage(
    node: NodeName, previous: StageEntry | None, world: World, peers: PeerTable, now: float, *, has_usable_endpoint: bool
) -> Stage | None:
    """Return a node's stage now; None if it is not in a reboot.

    `world` has the Nodes and the speakers' health reports, and `peers` what memberlist and our probes have found.
    """
    if node not in world.cluster.nodes:
        return None
    if _has_speaker(node, world, peers):
        return _stage_with_speaker(node, world, peers)
    host = peers[node].host
    if host is Host.SILENT:
        return Stage.OFF

    # The speaker is gone. The host answers, or has no clear result yet, or is not probed.
    is_probed = host is not Host.UNWATCHED
    if previous is None or previous.stage in {Stage.SPEAKER_STOPPED, Stage.BOOTED}:
        return _stage_after_speaker_has_gone(node, world, peers)
    if previous.stage is Stage.SHUTTING_DOWN:
        return Stage.SHUTTING_DOWN if is_probed else Stage.OFF
    if previous.stage is Stage.BOOTING:
        return Stage.BOOTING

    # It was OFF. Is it back?
    if host is Host.ANSWERS:
        has_only_paused = now < previous.since + SHORTEST_BOOT_S
        return None if has_only_paused else Stage.BOOTING
    if not is_probed and has_usable_endpoint:  # Without probes, that is the first sign of its return.
        return Stage.BOOTING
    return Stage.OFF


def _has_speaker(node: NodeName, world: World, peers: PeerTable) -> bool:
    """Return whether a node's speaker is in memberlist, and also in `world`, which gets its health report a moment later."""
    members = world.cluster.members
    return node in peers.names and (members is None or node in members)


def _stage_with_speaker(node: NodeName, world: World, peers: PeerTable) -> Stage | None:
    """Return the stage that a running speaker reports. This node never counts itself as shutting down."""
    health = health_of(node, world)
    if node != world.me:
        if _says_it_shuts_down(node, world, peers):
            return Stage.SHUTTING_DOWN
        if _stops_without_replacement(health):
            return Stage.SPEAKER_STOPPED
    elif _has_found_nobody(world, peers) and not waits_for_kube_proxy(health):
        return None  # After a power cut of the whole site, the others' Pods still look ready, but only its own work.
    return Stage.BOOTED if _waits_after_boot(health) else None


def _has_found_nobody(world: World, peers: PeerTable) -> bool:
    """Return whether this speaker has stopped waiting for the others, and is the only member."""
    return not world.join_wait and len(peers.names) == 1


def _stage_after_speaker_has_gone(node: NodeName, world: World, peers: PeerTable) -> Stage | None:
    """Return the stage of a node that was up. Its speaker may also have gone for a rollout or a crash, which is no reboot."""
    if _says_it_shuts_down(node, world, peers):
        return Stage.SHUTTING_DOWN
    # The speaker has said goodbye, but its Pod is still ready. A running kubelet would have reported the container's end.
    peer = peers[node]
    kubelet_seems_stopped = peer.speaker is SpeakerState.LEFT and peer.pod is PodSign.STILL_READY
    return Stage.SPEAKER_STOPPED if kubelet_seems_stopped else None


def with_signs_of_reboot(world: World) -> set[NodeName]:
    """Return the nodes whose Node or health report shows a reboot."""
    nodes = {node.name for node in world.cluster.nodes.values() if node.shutting_down}
    for node, health in world.cluster.health.items():
        if _stops_without_replacement(health) or _waits_after_boot(health):
            nodes.add(node)
    return nodes


def _says_it_shuts_down(node: NodeName, world: World, peers: PeerTable) -> bool:
    return world.cluster.nodes[node].shutting_down or peers[node].announced_shutdown


def _stops_without_replacement(health: NodeHealth) -> bool:
    """Return whether a speaker reports that it has got SIGTERM although its Pod stays."""
    return health.restart.stopping is Stopping.MAY_SHUT_DOWN


def _waits_after_boot(health: NodeHealth) -> bool:
    """Return whether a speaker waits for kube-proxy, or for the preempt delay: its pause before it takes IPs back."""
    if waits_for_kube_proxy(health):
        return True
    return health.preempt_delay is not None and health.preempt_delay.follows_boot


def waits_for_kube_proxy(health: NodeHealth) -> bool:
    """Return whether a speaker reports that its node's kube-proxy is still starting."""
    return _PROXY_STARTING in health.faults


def health_of(node: NodeName, world: World) -> NodeHealth:
    """Return the health report of a node's speaker; an empty one if there is none."""
    return world.cluster.health.get(node, _NO_REPORT)
