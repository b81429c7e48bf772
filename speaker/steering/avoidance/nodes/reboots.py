"""Remembers each node's stage in a reboot, and limits how long a stage has an effect. A pure state machine.

Around a reboot, a node's Pods may be ready in Kubernetes without working, so new connections are kept from them.
reboot_stages.py infers the stage: SPEAKER_STOPPED, SHUTTING_DOWN, OFF, BOOTING and BOOTED, in this order.

A stage may be a false alarm that never ends. Say node c's host comes back at 0 s, but its speaker never starts:

    0 s    c is BOOTING, and is avoided
    60 s   the limit in LIMITS_S is reached. c leaves `stages`, so its Pods are used again
    later  c is still remembered as BOOTING since 0 s, so that the 60 s do not begin again

No speaker starts without an API server. So BOOTING does not end during its outage, or in the backoff after that.
"""

from __future__ import annotations

import math
from collections.abc import Container
from typing import Final

from config.model import NodeName
from speaker.decide.peer_table import PeerTable
from speaker.decide.time_limits import REPLACEMENT_S, SHUTDOWN_S
from speaker.decide.world import World
from speaker.steering.avoidance.nodes.reboot_stages import (
    Stage,
    StageEntry,
    health_of,
    next_stage,
    waits_for_kube_proxy,
    with_signs_of_reboot,
)

LIMITS_S: Final = {Stage.SPEAKER_STOPPED: SHUTDOWN_S, Stage.SHUTTING_DOWN: SHUTDOWN_S, Stage.BOOTING: REPLACEMENT_S}
"""For how long each stage has an effect. The other stages have no limit."""


class Reboots:
    """The stage of each node that is in a reboot. Call step() after every change, and at `wake_at`."""

    def __init__(self) -> None:
        self.stages: dict[NodeName, Stage] = {}
        """The reboot stage of each node, unless it has exceeded its time limit."""
        self.wake_at: float | None = None
        self._entries: dict[NodeName, StageEntry] = {}
        """The stage of each node, even beyond its time limit, so that it does not begin again."""

    def step(
        self, world: World, peers: PeerTable, in_use: Container[NodeName], now: float, backoff_ends_at: float = -math.inf
    ) -> None:
        """Advance each node's reboot stage. `in_use` has the missing or failed nodes whose Pods kube-proxy may still use."""
        probed = peers.watched()  # Their speaker is suspected or gone.
        for node in sorted({*self._entries, *probed, *with_signs_of_reboot(world)}):
            previous = self._entries.get(node)
            stage = next_stage(node, previous, world, peers, now, has_usable_endpoint=node in in_use)
            if stage is None:
                self._entries.pop(node, None)
            elif previous is None or previous.stage is not stage:
                self._entries[node] = StageEntry(stage, now)
        self._apply_limits(now, backoff_ends_at)

    def _apply_limits(self, now: float, backoff_ends_at: float) -> None:
        still_booting = self.nodes(Stage.BOOTING)
        self.stages = {}
        deadlines = []
        for node, entry in self._entries.items():
            ends_at = entry.since + LIMITS_S.get(entry.stage, math.inf)
            if entry.stage is Stage.BOOTING and node in still_booting:
                ends_at = max(ends_at, backoff_ends_at)
            if now < ends_at:
                self.stages[node] = entry.stage
            if now < ends_at < math.inf:
                deadlines.append(ends_at)
        self.wake_at = min(deadlines, default=None)

    def nodes(self, *stages: Stage) -> set[NodeName]:
        """Return the nodes that are in one of these stages."""
        return {node for node, stage in self.stages.items() if stage in stages}

    def latest_boots(self, world: World) -> list[NodeName]:
        """Return the booted nodes that this node should avoid, the latest first.

        If a Service has Pods only on booted nodes, not all can be avoided. The latest boot is then the least trusted.
        """
        if waits_for_kube_proxy(health_of(world.me, world)):
            # This node has just booted too. Other speakers send test connections through it, to learn when its kube-proxy has
            # rules. A redirect would serve those connections without kube-proxy, and so end the wait too early.
            return []

        def boot_order(node: NodeName) -> tuple[float, str]:
            # Clocks differ between nodes. So each booted speaker publishes a number, its rank, that is higher than the ranks
            # of those which booted before it. A node that has published none yet has only just booted.
            delay = health_of(node, world).preempt_delay
            rank = math.inf if delay is None else delay.rank
            return rank, node

        return sorted(self.nodes(Stage.BOOTING, Stage.BOOTED), key=boot_order, reverse=True)
