"""A cluster with its clients, and the two ways to play a story's events in it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from speaker.health.service_proxy.kube_proxy import STARTUP_S
from tests.support.losses.allowed_losses import RECOVERY_AFTER_API_OUTAGE_S, RECOVERY_S
from tests.support.simulated_cluster import diagnosis, oracle, recovery
from tests.support.simulated_cluster.clients import Clients
from tests.support.simulated_cluster.cluster import Cluster
from tests.support.simulated_cluster.events import Player
from tests.support.simulated_cluster.invariants import Invariants
from tests.support.simulated_cluster.meter import Meter
from tests.support.simulated_cluster.outcome import Finding, Outcome
from tests.support.simulated_cluster.plan import INGRESS
from tests.support.simulated_cluster.steps import StepLog
from tests.support.simulated_cluster.story import Event, Layout
from tests.support.simulated_cluster.world import Line, World

SETTLE_S: Final = 180.0
"""It exceeds the longest image pull of a generated story."""
WARM_UP_S: Final = 5.0
"""The clients open their first connections meanwhile."""
QUIET_S: Final = 2.0
QUIET_WAIT_S: Final = 60


class Stage:
    """A script acts on it. What the clients lose goes into `outcome`."""

    def __init__(self, world: World, layout: Layout, flags: Sequence[str], outcome: Outcome) -> None:
        self.world = world
        self.outcome = outcome
        self.cluster = Cluster(world, layout, flags)
        self.clients = Clients(self.cluster)
        self.play = Player(self.cluster).play
        self.began_at = world.now

    async def warm_up(self) -> None:
        self.world.spawn(self.clients.run())
        assert await self.settle(), "the cluster did not start"
        await asyncio.sleep(WARM_UP_S)
        await self._wait_until_quiet()
        for node in self.cluster.nodes.values():  # A story begins in a cluster that has been quiet for long.
            for table in node.tables.values():
                table.expire("unsettled")
        self.began_at = self.world.now
        self.clients.observer = Meter(self.cluster, self.outcome)
        self.cluster.packet_path.watcher = Invariants(self.cluster, self.outcome)

    async def settle(self) -> bool:
        """Wait until all Pods are ready, and every IP has answered. Return False if that does not happen."""
        control_plane = self.cluster.control_plane
        return await self.world.until(lambda: control_plane.is_rolled_out() and self.clients.all_in_use(), SETTLE_S)

    async def play_overlapping(self, events: Sequence[Event]) -> None:
        """Play events at their times, and check that everything recovers."""

        async def play_in_time(event: Event) -> None:
            await asyncio.sleep(event.at)
            await self.play(event)

        await asyncio.gather(*(self.world.spawn(play_in_time(event)) for event in events))
        await self._wait_for_kubernetes()
        await self.check_recovery()
        for finding in oracle.judge_violations(self.outcome):
            self.outcome.add(finding)

    async def play_in_sequence(self, events: Sequence[Event]) -> None:
        """Play each event when the cluster has settled, and check its limits. Some connections are idle during each."""
        steps = StepLog(self.cluster, self.outcome.steps)
        player = Player(self.cluster, steps.go_on_with)
        for number, event in enumerate(events, 1):
            await asyncio.sleep(event.at)
            with self.clients.some_idle():
                steps.begin(event, event.disruption)
                await player.play(event)
                await self._wait_for_kubernetes()
                steps.end()
                settled_at = self.world.now + event.aftermath_s
                if number == len(events):
                    await self.check_recovery()
                await asyncio.sleep(settled_at - self.world.now)
                await self._wait_until_quiet()
        for finding in oracle.judge_steps(self.outcome):
            self.outcome.add(finding)

    async def check_recovery(self) -> None:
        """Call it after the last repair or rollout."""
        layout = self.cluster.layout
        if not layout.recommended and not layout.proxy_health_port:  # Nothing can show a booted node that it has its rules.
            await asyncio.sleep(STARTUP_S)
        await asyncio.sleep(RECOVERY_S)
        for finding in await recovery.check(self.cluster, self.clients, self._now):
            self.outcome.add(finding)

    def check_diagnosis(self) -> None:
        """Compare lbctl's view with the truth. Call it when the cluster has settled."""
        for finding in diagnosis.check(self.cluster, self.clients, self._now):
            self.outcome.add(finding)

    async def _wait_for_kubernetes(self) -> None:
        """Wait for the end of hanging watches, of client-go's backoff, and of all rollouts."""
        control_plane = self.cluster.control_plane
        if stacked := self.cluster.stacked:
            await self.world.until(lambda: stacked.is_settled, RECOVERY_AFTER_API_OUTAGE_S - RECOVERY_S)
        programs = [node.kube_proxy for node in control_plane.nodes]
        programs += [pod.container for pod in control_plane.pods_of(INGRESS) if pod.runs]
        await self.world.until(lambda: all(program.informer.is_watching for program in programs), RECOVERY_AFTER_API_OUTAGE_S)
        if not await self.world.until(control_plane.has_started_all_pods, SETTLE_S):
            self.outcome.add(Finding("no recovery: a rollout does not end", "a Pod is outdated or not ready", self._now))

    async def _wait_until_quiet(self) -> None:
        failures = self.outcome.failures
        for _ in range(QUIET_WAIT_S):
            is_failing = failures and self._now - failures[-1].at <= oracle.OUTAGE_GAP_S
            is_changing = self.world.now - self.world.changed_at < QUIET_S
            if not is_failing and not is_changing and self.cluster.control_plane.is_rolled_out():
                return
            await asyncio.sleep(1)

    def timeline(self) -> list[Line]:
        """Return what has happened. The time 0 is the end of the warm-up."""
        return [line._replace(at=line.at - self.began_at) for line in self.world.timeline]

    @property
    def _now(self) -> float:
        return self.world.now - self.began_at
