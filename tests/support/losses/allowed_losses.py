"""What one event may cost the clients: the table of limits. docs/explanation/disruptions.md states the same rows.

The everyday test (tests/e2e/everyday/oracle.py) and the simulation (tests/support/simulated_cluster/oracle.py) both read it. A
limit depends only on the event and the set-up, never on what a speaker does. Where no row applies, no request may fail.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from tests.support.losses.setups import BFD_INTERVAL_MS, BFD_MULTIPLIER, HOLD_TIME_S, Mode

RECOVERY_S: Final = 15.0
"""After the last repair or rollout, everything works again within this time."""
RECOVERY_AFTER_API_OUTAGE_S: Final = 120.0
"""kube-proxy may wait for twice its longest backoff."""
REPEAT_S: Final = 60.0
"""A fault that comes within this time after another is a repeated one."""
IDLE_MAX_S: Final = 600.0
"""Traffic steering keeps a TCP connection that is idle for less than this."""
DEFAULT_HOLD_TIME_S: Final = 90
HEAVY_LOSS: Final = 0.3
MODERATE_LOSS: Final = 0.07
"""Shares of the packets in each direction."""


class Disruption(StrEnum):
    """What happens to the cluster."""

    PLANNED = "planned work"
    SPEAKER_REPLACED = "replaced speaker"
    SHUTDOWN = "graceful shutdown"
    POWEROFF = "ordinary poweroff"
    BOOT = "boot"
    EARLY_BOOT = "boot with stale endpoints"
    """The node is back before Kubernetes has noticed that its Pods had stopped."""
    NO_POD = "no Pod"
    """No node that clients reach can serve all Services on an IP. It is a result of other events."""
    POD_CRASH = "crashed Pod"
    SPEAKER_CRASH = "crashed speaker"
    SPEAKER_STOP = "stopped speaker"
    SPEAKER_HANG = "hung speaker"
    SLOWNESS = "slow component"
    """A speaker is short of CPU, or a part of Kubernetes or the controller is away while nothing else changes."""
    SESSION_REFUSED = "refused session"
    PAUSE = "pause"
    POWER_CUT = "power cut"
    STARVED_POWER_CUT = "power cut among starved speakers"
    DEAD_LINK = "dead link"
    DEAD_SECOND_LINK = "dead second link"
    ONE_WAY_LINK = "one-way link"
    FLAPPING_LINK = "flapping link"
    LOSSY_LINK = "lossy link"
    MODERATE_LOSS = "moderate loss"
    SLIGHT_LOSS = "slight loss"
    FLOOD = "flood"


BAD_LINKS: Final = (Disruption.FLAPPING_LINK, Disruption.LOSSY_LINK, Disruption.MODERATE_LOSS, Disruption.SLIGHT_LOSS)


def kind_of_loss(share: float) -> Disruption:
    """Return the disruption of a link that loses this share of the packets."""
    if share >= HEAVY_LOSS:
        return Disruption.LOSSY_LINK
    return Disruption.MODERATE_LOSS if share >= MODERATE_LOSS else Disruption.SLIGHT_LOSS


class Traffic(StrEnum):
    NEW_CONNECTION = "new connections"
    NEW_CLIENT = "new clients"
    """New connections from hosts that must first ask by ARP or NDP."""
    INSIDE = "clients in the cluster"
    """New connections from nodes and Pods. kube-proxy sends them to any endpoint, whatever the Service's policy is."""
    CLUSTER_IP = "clients of cluster IPs"
    """The same, to the Service's cluster IP."""
    OPEN_CONNECTION = "open connections"


class Backends(StrEnum):
    """The Pods behind an ingress controller."""

    DEPLOYMENT = "Deployment"
    STATEFUL_SET = "StatefulSet"
    HEADLESS = "headless"
    """Those of a Deployment, behind a headless Service."""


class ApiLoss(StrEnum):
    """What the control plane loses with the event's nodes."""

    NONE = "nothing"
    ONE_SERVER = "one API server"
    """And perhaps the leader of kube-controller-manager."""
    ALL = "all API servers"
    """The only one, or the majority of etcd."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cell:
    """Some traffic to a Service, and the set-up when the event begins."""

    mode: Mode
    policy: str
    recommended: bool
    traffic: Traffic = Traffic.NEW_CONNECTION
    direct: bool = False
    dns: bool = False
    """Whether the Service's UDP port is that of DNS."""
    shares_ip: bool = False
    only_node: bool = False
    """Whether the event hits the only node that can serve all Services on the IP."""
    all_hit: bool = False
    """Whether the event hits all of those nodes, or all nodes with a Pod of the Service."""
    has_router: bool = True
    """Whether the IP's network has the nodes' gateway or a BGP router."""
    minority: bool = True
    """Whether the event hits fewer than half of the nodes on the IP's network."""
    default_hold_time: bool = False
    nodes: int = 3
    """How many nodes are on the IP's network."""
    repeated: bool = False
    """Whether a node or a speaker was away within REPEAT_S before."""
    backends: Backends | None = None
    """If the Service is that of an ingress controller, which has only TCP."""
    api_loss: ApiLoss = ApiLoss.NONE
    mark_withheld: bool = False
    """Whether most nodes fail, or fast failover spares the Pod because no other node can serve one of its `Local` IPs."""
    route_failover: bool = False
    reuses_ips: bool = False
    """Whether the node's Pods get each other's old IPs after the event."""

    @property
    def inside(self) -> bool:
        return self.traffic in {Traffic.INSIDE, Traffic.CLUSTER_IP}

    @property
    def layer2(self) -> bool:
        return self.mode.peer is None and not self.inside

    @property
    def bgp(self) -> bool:
        return self.mode.peer is not None and not self.inside

    @property
    def bfd(self) -> bool:
        return self.bgp and self.mode.peer.bfd

    @property
    def graceful_restart(self) -> bool:
        return self.bgp and self.mode.peer.graceful_restart

    @property
    def cluster(self) -> bool:
        """Whether a request may go on to a Pod on any node."""
        return self.policy == "Cluster" or self.inside or self.backends is not None

    @property
    def udp_flows(self) -> bool:
        return not self.dns and self.backends is None

    @property
    def stateful(self) -> bool:
        """Whether an ingress controller means a particular Pod, so that no other may get its connections."""
        return self.backends in {Backends.STATEFUL_SET, Backends.HEADLESS}

    @property
    def keeps_lost_pod(self) -> bool:
        """Whether not even the recommended install avoids a dead node's Pod."""
        return self.stateful or (self.traffic is Traffic.CLUSTER_IP and self.mark_withheld)

    @property
    def needs_kubernetes(self) -> bool:
        """Whether requests go to the Pods of a failed node until the EndpointSlices say otherwise."""
        is_avoided = self.recommended and not self.keeps_lost_pod
        return self.cluster and not is_avoided

    @property
    def new_client(self) -> bool:
        return self.traffic is Traffic.NEW_CLIENT

    @property
    def is_steered(self) -> bool:
        """Whether open connections survive when their traffic moves."""
        return self.recommended


@dataclass(frozen=True, slots=True)
class Limit:
    """For how long requests may fail, with each install. With `plus_length`, the event's own length is added."""

    name: str
    disruptions: Collection[Disruption]
    basic_s: float
    recommended_s: float
    applies: Callable[[Cell], bool] = lambda _: True
    plus_length: bool = False

    def seconds(self, cell: Cell, length_s: float) -> float:
        seconds = self.recommended_s if cell.recommended else self.basic_s
        return seconds + length_s if self.plus_length else seconds


def _loses_only_route(cell: Cell) -> bool:
    return cell.only_node and cell.bgp and not cell.graceful_restart


def _needs_its_speaker(cell: Cell) -> bool:
    """Nobody answers ARP for a crashed speaker, and a shared IP moves to a node that serves only some of its Services."""
    return cell.only_node and cell.layer2 and (cell.new_client or cell.shares_ip)


def _lacks_kernel_answers(cell: Cell) -> bool:
    """Without traffic steering, a replaced speaker is missed as a crashed one is."""
    return not cell.recommended and _needs_its_speaker(cell)


def _waits_for_hold_time(cell: Cell) -> bool:
    return cell.bgp and not cell.bfd and not cell.route_failover


def _waits_for_default_hold_time(cell: Cell) -> bool:
    return _waits_for_hold_time(cell) and cell.default_hold_time


def _outbids(cell: Cell) -> bool:
    return cell.bgp and not cell.bfd and cell.route_failover


def _outbids_by_default(cell: Cell) -> bool:
    return _outbids(cell) and cell.default_hold_time


def _loses_one_api_server(cell: Cell) -> bool:
    return cell.cluster and cell.api_loss is ApiLoss.ONE_SERVER


def _waits_for_api(cell: Cell) -> bool:
    return cell.needs_kubernetes and cell.api_loss is ApiLoss.ALL


def _uses_old_pod_ips(cell: Cell) -> bool:
    """Return whether requests go to a booted node's old Pod IPs until kube-proxy or the ingress controller has caught up."""
    reaches_another_pod = cell.backends is not None and cell.reuses_ips
    return cell.needs_kubernetes or reaches_another_pod


def _returns_with_one_api_server(cell: Cell) -> bool:
    return _uses_old_pod_ips(cell) and cell.api_loss is ApiLoss.ONE_SERVER


def _returns_with_api(cell: Cell) -> bool:
    return _uses_old_pod_ips(cell) and cell.api_loss is ApiLoss.ALL


def _can_leave_bad_link(cell: Cell) -> bool:
    """Return whether the speakers notice a bad link, and can take all of this traffic off it."""
    return cell.has_router and not cell.needs_kubernetes and not cell.all_hit and not cell.inside


def _can_leave_lossy_link(cell: Cell) -> bool:
    return cell.minority and _can_leave_bad_link(cell)


def _leaves_by_arp(cell: Cell) -> bool:
    return cell.layer2 and _can_leave_bad_link(cell)


_RESTARTS: Final = (Disruption.SPEAKER_REPLACED, Disruption.SPEAKER_CRASH)
_NODE_LOST: Final = (Disruption.POWER_CUT, Disruption.STARVED_POWER_CUT, Disruption.DEAD_LINK, Disruption.ONE_WAY_LINK)
_SESSION_LOST: Final = (*_NODE_LOST, Disruption.DEAD_SECOND_LINK)
_ROUTER_LOST: Final = (Disruption.DEAD_SECOND_LINK,)
"""The other speakers still reach the node, so they do not outbid it."""
_PODS_LOST: Final = (*_NODE_LOST, Disruption.POWEROFF)
_LOSSES: Final = (Disruption.LOSSY_LINK, Disruption.MODERATE_LOSS)
_BFD_S: Final = BFD_INTERVAL_MS * BFD_MULTIPLIER / 1000 + 1
_HOLD_S: Final = HOLD_TIME_S + 1
_DEFAULT_HOLD_S: Final = DEFAULT_HOLD_TIME_S + 1

NO_LOSS: Final = Limit("No loss", (), 0, 0)
NO_POD: Final = Limit("No Pod", [Disruption.NO_POD], 3, 3, plus_length=True)
LIMITS: Final = (
    # Pods.
    NO_POD,
    Limit("Crashed Pod", [Disruption.POD_CRASH], 2, 2),
    # Speakers.
    Limit("Only speaker", _RESTARTS, 1, 1, _loses_only_route, plus_length=True),
    Limit("Only speaker, no steering", [Disruption.SPEAKER_REPLACED], 1, 1, _lacks_kernel_answers, plus_length=True),
    Limit("Stopped speaker", [Disruption.SPEAKER_STOP], 1, 1, lambda cell: cell.only_node, plus_length=True),
    Limit("Crashed speaker", [Disruption.SPEAKER_CRASH, Disruption.SPEAKER_HANG], 12, 12, lambda cell: cell.new_client),
    Limit("Crashed speaker, only node", [Disruption.SPEAKER_CRASH], 1, 1, _needs_its_speaker, plus_length=True),
    Limit("Refused session", [Disruption.SESSION_REFUSED], 1, 1, lambda cell: cell.bgp),
    # Shutdowns.
    Limit("Shutdown", [Disruption.SHUTDOWN], 7, 7, lambda cell: cell.cluster or cell.only_node),
    Limit("Poweroff, BGP", [Disruption.POWEROFF], 1, 1, lambda cell: cell.bgp),
    Limit("Poweroff, layer 2", [Disruption.POWEROFF], 1, 3, lambda cell: cell.layer2 or cell.direct),
    Limit("Poweroff, only node", [Disruption.POWEROFF], 7, 7, lambda cell: cell.layer2 and cell.only_node),
    Limit("Poweroff, Cluster", [Disruption.POWEROFF], 56, 5, lambda cell: cell.cluster),
    Limit("Early boot", [Disruption.EARLY_BOOT], 3, 3, lambda cell: cell.cluster),
    # Nodes.
    Limit("Pause", [Disruption.PAUSE], 1, 1, plus_length=True),
    Limit("Dead node", _NODE_LOST, 4, 1.5),
    Limit("Dead node, forwarded", _NODE_LOST, 4, 3, lambda cell: cell.direct or (cell.layer2 and cell.udp_flows)),
    Limit("Dead node, repeated", _NODE_LOST, 4, 4, lambda cell: cell.repeated),
    Limit("Dead node, starved", [Disruption.STARVED_POWER_CUT], 5, 5),
    Limit("Dead node, BFD", _SESSION_LOST, _BFD_S, _BFD_S, lambda cell: cell.bfd),
    Limit("Dead node, no BFD", _SESSION_LOST, _HOLD_S, _HOLD_S, _waits_for_hold_time),
    Limit("Dead node, default hold time", _SESSION_LOST, _DEFAULT_HOLD_S, _DEFAULT_HOLD_S, _waits_for_default_hold_time),
    Limit("Dead router link", _ROUTER_LOST, _HOLD_S, _HOLD_S, _outbids),
    Limit("Dead router link, default hold time", _ROUTER_LOST, _DEFAULT_HOLD_S, _DEFAULT_HOLD_S, _outbids_by_default),
    Limit("Dead node, Cluster", _NODE_LOST, 56, 1.5, lambda cell: cell.cluster),
    Limit("Dead node, cluster IP", _NODE_LOST, 56, 1.5, lambda cell: cell.traffic is Traffic.CLUSTER_IP),
    Limit("Dead node, stateful", _PODS_LOST, 56, 56, lambda cell: cell.keeps_lost_pod),
    # The control plane.
    Limit("Shutdown, API server", [Disruption.SHUTDOWN], 25, 7, _loses_one_api_server),
    Limit("Dead API server", _PODS_LOST, 74, 1.5, _loses_one_api_server),
    Limit("Dead API server, stateful", _PODS_LOST, 74, 74, lambda cell: _loses_one_api_server(cell) and cell.keeps_lost_pod),
    Limit("No API server", [*_PODS_LOST, Disruption.SHUTDOWN], 2, 2, _waits_for_api, plus_length=True),
    Limit("Early boot, API server", [Disruption.EARLY_BOOT], 45, 45, _returns_with_one_api_server),
    Limit("Early boot, no API server", [Disruption.EARLY_BOOT], 150, 150, _returns_with_api),
    # Links.
    Limit("Dead second link", [Disruption.DEAD_SECOND_LINK], 11, 11, lambda cell: cell.layer2),
    Limit("One-way link", [Disruption.ONE_WAY_LINK], 4.5, 4.5),
    Limit("One-way link, two nodes", [Disruption.ONE_WAY_LINK], 12, 12, lambda cell: cell.layer2 and cell.nodes <= 2),
    Limit("Flapping link", [Disruption.FLAPPING_LINK], 8, 8, _leaves_by_arp),
    Limit("Flapping link, BGP", [Disruption.FLAPPING_LINK], 14, 14, lambda cell: cell.bgp and _can_leave_bad_link(cell)),
    Limit("Lossy link", [Disruption.LOSSY_LINK], 30, 30, _can_leave_lossy_link),
    Limit("Moderate loss", [Disruption.MODERATE_LOSS], 90, 90, _can_leave_lossy_link),
    Limit("Loss, no majority", _LOSSES, 2, 2, lambda cell: not cell.minority, plus_length=True),
    Limit("Slight loss", [Disruption.SLIGHT_LOSS, Disruption.FLOOD], 2, 2, plus_length=True),
    Limit("Bad link", BAD_LINKS, 2, 2, lambda cell: not _can_leave_bad_link(cell), plus_length=True),
)


def limit_of(disruption: Disruption, cell: Cell, length_s: float) -> Limit:
    """Return the largest limit that applies."""
    applying = [row for row in LIMITS if disruption in row.disruptions and row.applies(cell)]
    return max(applying, key=lambda row: row.seconds(cell, length_s), default=NO_LOSS)
