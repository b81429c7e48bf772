"""What clients may lose: the one table of exceptions. docs/explanation/disruptions.md states the same rows.

Two oracles read it. The everyday test knows the causes from its event (tests/e2e/everyday/oracle.py), and the simulation from
the state of its models (tests/simulation/cluster/causes.py).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from tests.e2e.everyday.setups import BFD_INTERVAL_MS, BFD_MULTIPLIER, HOLD_TIME_S, Mode

WHILE_IT_LASTS: Final = math.inf


class Cause(Enum):
    """What has happened to a Service."""

    NO_POD = auto()
    """No Pod could serve a request."""
    CRASHED_POD = auto()
    """A Pod does not listen, but is still an endpoint."""
    STOPPED_POD = auto()
    """The same, because its node shuts down."""
    DEAD_POD = auto()
    """A Pod on a dead node is still an endpoint."""
    NO_COMMON_NODE = auto()
    """No node has Pods of all Local Services on the IP, or the only one has lost the IP with its speaker."""
    ONLY_NODE_SHUTS_DOWN = auto()
    ONLY_SPEAKER_RESTARTS = auto()
    """The only node that can serve the IP has no speaker, because its Pod is replaced or it has crashed."""
    ONLY_SPEAKER_GONE = auto()
    """The same, but nothing stands in for it: no routes are retained, no other speaker can answer ARP, or a minute is over."""
    CRASHED_SPEAKER = auto()
    PAUSE = auto()
    SHARED_IP_IN_PAUSE = auto()
    """Fast failover may have moved it to a node that serves only some of its Services, and it takes a moment to return."""
    DEAD_NODE = auto()
    DEAD_LINK = auto()
    """A node's second network passes nothing, but has carrier."""
    DEAD_WITHOUT_SESSION = auto()
    """A node dies while a router keeps its routes for a graceful restart."""
    FROZEN_ROUTES = auto()
    """A router retains the routes of a node without a speaker, and they do not match its Pods of a Local Service."""
    PARTITION = auto()
    SILENT_NODE = auto()
    """A connection's node is silent for longer than a pause."""
    TWO_SPEAKERS_DOWN = auto()
    MOVE_WITHOUT_SPEAKER = auto()
    """An IP must leave a terminating Pod or a node that shuts down, while the old or the new node has no speaker."""
    NOW_LOCAL = auto()
    """A UDP flow goes through one node to a Pod on another, and its Service has changed to Local."""


class Traffic(Enum):
    NEW_CONNECTION = auto()
    NEW_CLIENT = auto()
    """A new connection from a host that must first ask by ARP or NDP."""
    OPEN_CONNECTION = auto()


@dataclass(frozen=True, slots=True)
class Cell:
    """Some traffic to a Service. `recommended` says whether fast failover and traffic steering are in effect."""

    mode: Mode
    policy: str
    recommended: bool
    traffic: Traffic = Traffic.NEW_CONNECTION
    shares_ip: bool = False

    @property
    def bgp(self) -> bool:
        return self.mode.peer is not None

    @property
    def bfd(self) -> bool:
        return self.bgp and self.mode.peer.bfd

    @property
    def graceful_restart(self) -> bool:
        return self.bgp and self.mode.peer.graceful_restart

    @property
    def cluster(self) -> bool:
        return self.policy == "Cluster"

    @property
    def new_client(self) -> bool:
        return self.traffic is Traffic.NEW_CLIENT


@dataclass(frozen=True, slots=True)
class AllowedLoss:
    """An exception: after this cause, new connections may fail for a time, or else open ones may break."""

    name: str
    cause: Cause
    applies: Callable[[Cell], bool] = lambda _: True
    limit_s: float = WHILE_IT_LASTS
    open_connections: bool = False


EXCEPTIONS: Final = (
    AllowedLoss("Only Pod", Cause.NO_POD),
    AllowedLoss("Crashed Pod", Cause.CRASHED_POD),
    AllowedLoss("No common node", Cause.NO_COMMON_NODE),
    AllowedLoss("Only route", Cause.ONLY_SPEAKER_RESTARTS, lambda cell: cell.bgp and not cell.graceful_restart),
    AllowedLoss("Only speaker", Cause.ONLY_SPEAKER_GONE, lambda cell: cell.bgp or cell.new_client),
    AllowedLoss("Crashed speaker", Cause.CRASHED_SPEAKER, lambda cell: cell.new_client),
    AllowedLoss("Stopped Pod", Cause.STOPPED_POD, lambda cell: cell.cluster, limit_s=10),
    AllowedLoss("No drain", Cause.ONLY_NODE_SHUTS_DOWN, limit_s=3),
    AllowedLoss("Paused node", Cause.PAUSE),
    AllowedLoss("Moved in a pause", Cause.SHARED_IP_IN_PAUSE, lambda cell: not cell.bgp and not cell.cluster),
    AllowedLoss("Dead node, layer 2", Cause.DEAD_NODE, lambda cell: not cell.bgp, limit_s=4),
    AllowedLoss("Dead node, BFD", Cause.DEAD_NODE, lambda cell: cell.bfd, limit_s=BFD_INTERVAL_MS * BFD_MULTIPLIER / 1000),
    AllowedLoss("Dead node, no BFD", Cause.DEAD_NODE, lambda cell: cell.bgp and not cell.bfd, limit_s=HOLD_TIME_S),
    AllowedLoss("Dead endpoints", Cause.DEAD_POD, lambda cell: cell.cluster and not cell.recommended, limit_s=55),
    AllowedLoss("Dead link", Cause.DEAD_LINK, lambda cell: not cell.bgp, limit_s=10),
    AllowedLoss("Retained route", Cause.DEAD_WITHOUT_SESSION, lambda cell: cell.graceful_restart, limit_s=120),
    AllowedLoss("Frozen routes", Cause.FROZEN_ROUTES, lambda cell: cell.graceful_restart and not cell.cluster),
    AllowedLoss("Partition", Cause.PARTITION, lambda cell: cell.cluster or cell.shares_ip),
    AllowedLoss("Silent node", Cause.SILENT_NODE, open_connections=True),
    AllowedLoss("Two speakers", Cause.TWO_SPEAKERS_DOWN, open_connections=True),
    AllowedLoss("Forced move", Cause.MOVE_WITHOUT_SPEAKER, open_connections=True),
    AllowedLoss("Policy change", Cause.NOW_LOCAL, open_connections=True),
)


def exceptions(cause: Cause, cell: Cell) -> list[AllowedLoss]:
    """Return the rows that allow a loss of this traffic after a cause."""
    is_open = cell.traffic is Traffic.OPEN_CONNECTION
    return [row for row in EXCEPTIONS if row.cause is cause and row.open_connections == is_open and row.applies(cell)]
