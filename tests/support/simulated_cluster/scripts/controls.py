"""Runs a test's script, and gives it single steps: where a story's event has a length, a script decides when to go on."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final

from speaker.run import Speaker
from speaker.steering.forwarding.runner import ConnectionForwarding
from tests.support.simulated_cluster import plan
from tests.support.simulated_cluster.control_plane import NODES
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import Network
from tests.support.simulated_cluster.run import run_script
from tests.support.simulated_cluster.stage import Stage
from tests.support.simulated_cluster.story import Layout

WAIT_S: Final = 300.0
WATCH_LAG_S: Final = 0.3


def run(layout: Layout, script: Callable[[Controls], Awaitable[None]], *, seed: int = 0, flags: Sequence[str] = ()) -> None:
    """Run a script in a cluster whose nodes have just booted. No daemon may raise an exception."""

    async def on_stage(stage: Stage) -> None:
        controls = Controls(stage)
        await script(controls)
        for speaker in controls.speakers().values():
            assert speaker.context.failures.total == 0, speaker.context.failures.report()

    outcome = run_script(layout, on_stage, seed=seed, flags=flags, warm=False)
    assert [str(finding) for finding in outcome.findings.values()] == []


def speaker_on(node: Node) -> Speaker | None:
    """Return the speaker that runs on a node now."""
    if node.speaker is None or node.speaker.exited:
        return None
    return node.speaker.speaker


def forwarding_on(node: Node) -> ConnectionForwarding:
    """Return the connection forwarding of the speaker that runs on a node now."""
    return speaker_on(node).steering.steering.forwarding


class Controls:
    """A speaker that a script has ended stays away until start_speaker()."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.world = stage.world
        self.cluster = stage.cluster
        self.nodes = list(stage.cluster.nodes.values())
        self.chance = stage.world.chance("script")

    def node(self, name: str) -> Node:
        return self.cluster.nodes[name]

    def speakers(self) -> dict[Node, Speaker]:
        """Return the speakers that run."""
        return {node: speaker_on(node) for node in self.nodes if speaker_on(node)}

    def lines(self, text: str, source: str = "") -> list[str]:
        """Return the lines of the timeline that contain a text, and whose source starts with `source`."""
        return [line.text for line in self.world.timeline if text in line.text and line.source.startswith(source)]

    async def wait_for(self, condition: Callable[[], object]) -> None:
        """Wait for a condition on the models."""
        assert await self.world.until(condition, WAIT_S)

    async def wait_for_pods(self) -> None:
        """Wait until all Pods exist and are ready."""
        await self.wait_for(lambda: all(node.speaker for node in self.nodes) and self.cluster.control_plane.is_rolled_out())

    # Speakers.

    async def kill_speaker(self, node: Node) -> None:
        node.quirks.holds_speaker = True
        node.speaker.process.kill()

    async def delete_speaker(self, node: Node) -> None:
        """Delete a speaker's Pod as a rollout does, and wait for its exit."""
        node.quirks.holds_speaker = True
        container = node.speaker
        self.cluster.control_plane.delete(container.pod)
        await self.wait_for(lambda: container.exited)

    async def uninstall(self) -> None:
        """Delete all speakers and, a little later, their permissions, as Helm does. Wait for their exit."""
        for node in self.nodes:
            self.world.after(3, self.cluster.api.forbidden.append, node.speaker.pod.path)
        await asyncio.gather(*map(self.delete_speaker, self.nodes))

    async def start_speaker(self, node: Node) -> None:
        """Let the kubelet start the next speaker, and wait for that. A node that is off boots first."""
        before = node.speaker
        if not node.powered:
            self.cluster.boot(node)
        node.quirks.holds_speaker = False
        self.world.wake()
        await self.wait_for(lambda: node.speaker is not before)

    # Kubernetes.

    async def restart_k3s(self, node: Node, seconds: float) -> None:
        """For a time, a node's kubelet and kube-proxy do nothing, and their ports are closed. Containers and rules stay."""
        self.world.note(node.name, "k3s restarts")
        processes = (node.kubelet.process, node.kube_proxy.process)
        for process in processes:
            process.stop()
        node.kube_proxy.is_listening = False
        node.kubelet.is_listening = False
        await asyncio.sleep(seconds)
        node.kube_proxy.is_listening = True
        node.kubelet.is_listening = True
        for process in processes:
            process.resume()
        self.world.wake()

    def set_maintenance(self, *nodes: Node) -> None:
        """Put just these nodes into maintenance."""
        self.world.note("SCRIPT", f"in maintenance: {nodes}")
        self.stagger_watches()
        for node in self.nodes:
            self.cluster.api.patch(f"{NODES}/{node}", plan.maintenance_patch(on=node in nodes))

    def stagger_watches(self) -> None:
        """Let the speakers learn of the next change at different times."""
        for node in self.nodes:
            node.watch_stalls += 1
            self.world.after(self.chance.uniform(0, WATCH_LAG_S), self._end_stall, node)

    def _end_stall(self, node: Node) -> None:
        node.watch_stalls -= 1
        self.world.wake()

    # The network.

    def set_silent(self, node: Node, *, silent: bool) -> None:
        """A silent node runs and keeps its carrier, but none of its links passes anything."""
        node.dead_links[:] = node.networks if silent else ()
        self._note_network(f"{node} is silent: {silent}")

    async def silence(self, node: Node, seconds: float) -> None:
        self.set_silent(node, silent=True)
        await asyncio.sleep(seconds)
        self.set_silent(node, silent=False)

    async def unplug(self, node: Node, seconds: float, *networks: Network) -> None:
        node.dead_links[:] = networks
        node.without_carrier[:] = networks
        self._note_network(f"{node} has no carrier on {[network.interface for network in networks]}")
        await asyncio.sleep(seconds)
        node.dead_links.clear()
        node.without_carrier.clear()
        self._note_network(f"{node} has its carrier back")

    def set_delay(self, node: Node, delay_s: float) -> None:
        node.delay_s = delay_s
        self._note_network(f"the link of {node} takes {delay_s} s")

    def block_memberlist(self, node: Node, others: Collection[Node] | None = None) -> None:
        """Close the memberlist port between a node and just these others; by default, all. Everything else still passes."""
        blocked = self.cluster.gossip.blocked
        blocked[:] = [pair for pair in blocked if node not in pair]
        others = self.nodes if others is None else others
        blocked += [{node, other} for other in others]
        self._note_network(f"memberlist is blocked between {node} and {others}")

    def _note_network(self, text: str) -> None:
        self.world.note("SCRIPT", text)
        self.cluster.switch.changed()
