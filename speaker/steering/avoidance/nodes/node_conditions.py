"""Finds out what is wrong with each node, and so which nodes to avoid. A pure state machine.

    condition       the evidence
    silent          its host answers none of our probes
    not forwarding  its health report says that traffic through it fails, for more than one IP
    unreliable      its health report says that its link flaps or loses packets
    in a reboot     it is shutting down, is off, or has just booted; reboots.py tells these stages apart

Two more words each cover several cases:

    failed          silent or not forwarding
    missing         off, or its speaker is suspected or gone, so that we probe its host. That alone is no reason to avoid it
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from config.model import NodeName
from speaker.decide.health import UNRELIABLE_LINK, Check, Fault
from speaker.decide.peer_table import Host, PeerTable
from speaker.decide.world import World
from speaker.steering.avoidance.ending.lost_endpoints import Absences, real_node
from speaker.steering.avoidance.nodes.reboot_stages import Stage, health_of, waits_for_kube_proxy
from speaker.steering.avoidance.nodes.reboots import Reboots

# The reasons for avoiding a node, as logs and /status show them.
SILENT: Final = "does not respond"
NOT_FORWARDING: Final = "does not forward"
UNRELIABLE: Final = "has an unreliable link"
LOST_PODS: Final = "has lost Pods"


class AvoidedNodes(NamedTuple):
    """The nodes to avoid, by their condition. A node can have several."""

    reasons: Mapping[NodeName, str]
    """All of these nodes, each with its gravest condition in words."""
    failed: AbstractSet[NodeName]
    silent: set[NodeName]
    """The failed nodes whose host does not answer."""
    unreliable: set[NodeName]
    shutting_down: set[NodeName]
    maybe_shutting_down: set[NodeName]
    """The nodes whose speaker has stopped, with no other sign of a shutdown."""
    booted: list[NodeName]
    """The nodes that have just booted, the latest first."""
    former: AbstractSet[NodeName]
    """The former nodes of lost_endpoints.py, which have the endpoints that are gone."""


class NodeConditions:
    """The condition of each node. Call observe() after every change, and at `reboots.wake_at`. Then ask nodes_to_avoid()."""

    def __init__(self) -> None:
        self.reboots = Reboots()
        self.unreliable: set[NodeName] = set()
        self.missing_or_failed: set[NodeName] = set()
        self._failed: dict[NodeName, str] = {}
        """The nodes that seem to have failed, each with SILENT or NOT_FORWARDING."""
        self._away_with_api: set[NodeName] | None = None
        """The nodes that have been away during an outage of the API server or its backoff; None outside such a time."""

    def observe(
        self, world: World, peers: PeerTable, in_use: AbstractSet[NodeName], now: float, backoff_ends_at: float
    ) -> None:
        """Update the conditions from the health reports in `world` and the probe results in `peers`.

        `in_use` has the missing or failed nodes with an endpoint that kube-proxy may still use.
        """
        self._failed = dict.fromkeys(not_forwarding(world), NOT_FORWARDING)
        self._failed |= dict.fromkeys(peers.with_host(Host.SILENT), SILENT)

        probed = peers.watched()
        # While its link is down, a node cannot report that the link flaps. So it stays unreliable while it is probed.
        still_unreliable = self.unreliable & probed
        self.unreliable = _with_unreliable_link(world) | still_unreliable

        self.reboots.step(world, peers, in_use, now, backoff_ends_at)
        self.missing_or_failed = {*self._failed, *probed, *self.reboots.nodes(Stage.OFF)}
        if now < backoff_ends_at:
            self._away_with_api = self.missing_or_failed.union(self._away_with_api or ())
        else:
            self._away_with_api = None

    @property
    def all_healthy(self) -> bool:
        """Whether no node is missing, failed, unreliable or in a reboot."""
        return not (self.missing_or_failed or self.unreliable or self.reboots.stages)

    @property
    def absences(self) -> Absences:
        """The nodes whose Pods may have stopped."""
        silent = {node for node, reason in self._failed.items() if reason == SILENT}
        down = silent | self.reboots.nodes(Stage.SHUTTING_DOWN)
        booted = self.reboots.nodes(Stage.BOOTING, Stage.BOOTED) - down
        return Absences(down, self.missing_or_failed, booted, api_server=self._away_with_api is not None)

    def nodes_to_avoid(
        self,
        world: World,
        peers: PeerTable,
        in_use: AbstractSet[NodeName],
        former: AbstractSet[NodeName],
        *,
        watch_is_stale: bool,
    ) -> AvoidedNodes:
        """Return the nodes to avoid. `watch_is_stale` says that our EndpointSlices may be out of date."""
        failed = {} if self._fault_seems_here(world, peers, in_use) else self._failed
        silent = {node for node, reason in failed.items() if reason == SILENT}
        shutting_down = self.reboots.nodes(Stage.SHUTTING_DOWN)
        maybe_shutting_down = self.reboots.nodes(Stage.SPEAKER_STOPPED)

        # A booted node probably works, so it is left to kube-proxy if that may have newer endpoints than we do.
        # But not while a node is silent: it may have run the API server, and then kube-proxy's watch hangs like ours.
        proxy_may_know_more = watch_is_stale and not silent
        booted = [] if proxy_may_know_more else self.reboots.latest_boots(world)
        may_miss_new_pods = watch_is_stale and silent.isdisjoint(in_use)
        former = frozenset() if may_miss_new_pods else self._former_to_avoid(former, world)

        rebooting = sorted({*shutting_down, *maybe_shutting_down, *booted})
        reasons = dict.fromkeys(sorted(map(real_node, former)), LOST_PODS)
        reasons |= {node: self.reboots.stages[node].value for node in rebooting}
        reasons |= dict.fromkeys(sorted(self.unreliable), UNRELIABLE)
        reasons |= failed
        return AvoidedNodes(reasons, failed.keys(), silent, self.unreliable, shutting_down, maybe_shutting_down, booted, former)

    def _former_to_avoid(self, former: AbstractSet[NodeName], world: World) -> AbstractSet[NodeName]:
        """Return the former nodes whose redirects do more good than harm."""
        if waits_for_kube_proxy(health_of(world.me, world)):  # Reboots.latest_boots() says why.
            return frozenset()
        if self._away_with_api is None:
            return former
        # Perhaps only this speaker lacks the API server. A node that was back by then is left to kube-proxy, which knows it.
        return {node for node in former if real_node(node) in self._away_with_api}

    def _fault_seems_here(self, world: World, peers: PeerTable, in_use: AbstractSet[NodeName]) -> bool:
        """Return whether this node has failed itself, or sees more failed nodes with endpoints than working nodes.

        If node a finds b and c silent, that is two failed nodes against one working. Probably a has lost its network.
        """
        other_working_nodes = peers.members.keys() - self._failed.keys()
        working_count = 1 + len(other_working_nodes)
        failed_count = len(self._failed.keys() & in_use)
        return failed_count > working_count or world.me in self._failed


def not_forwarding(world: World) -> list[NodeName]:
    """Return the nodes through which probes fail for more than one IP."""
    return [node for node, health in world.cluster.health.items() for fault in health.faults if _stops_forwarding(fault)]


def _stops_forwarding(fault: Fault) -> bool:
    return fault.check is Check.NOT_FORWARDING and not fault.recovering and fault.single_ip is None


def _with_unreliable_link(world: World) -> set[NodeName]:
    """Return the nodes that report a flapping or lossy link.

    Return none if this node is among them, because its path to any other node is just as bad.
    """
    nodes = {node for node, health in world.cluster.health.items() if UNRELIABLE_LINK in health.faults}
    return set() if world.me in nodes else nodes
