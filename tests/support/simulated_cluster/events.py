"""Plays the events of a story in the simulated cluster. tests/e2e/stories/ plays them in the lab."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from functools import partial, singledispatchmethod
from typing import Final

from tests.support.losses.allowed_losses import Disruption
from tests.support.simulated_cluster import plan, story
from tests.support.simulated_cluster.cluster import Cluster
from tests.support.simulated_cluster.containers import SpeakerContainer
from tests.support.simulated_cluster.control_plane import NODES
from tests.support.simulated_cluster.kubelet import GRACE_S
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import DRAIN_AFTER_S, SECOND
from tests.support.simulated_cluster.pods import SPEAKER, Pod
from tests.support.simulated_cluster.story import Event
from tests.support.simulated_cluster.switch import Host
from tests.support.simulated_cluster.world import Process

STARVED_BEFORE_S: Final = 5.0
HALT_S: Final = 3.0
"""How long a host still answers after `poweroff` has stopped its containers, unless the story says."""
DRAIN_MAX_S: Final = 60.0
FLOOD_BYTES_PER_S: Final = 12_000_000
"""It fills a link of 100 Mbit/s."""
FLOOD_LOSS: Final = 0.3
FLOOD_STEP_S: Final = 1.0


class Player:
    """A user's request waits while the API server is down.

    `next_step` is told when an event goes on with another kind of step.
    """

    def __init__(self, cluster: Cluster, next_step: Callable[[Disruption], None] = lambda _: None) -> None:
        self._next_step = next_step
        self._cluster = cluster
        self._world = cluster.world
        self._control_plane = cluster.control_plane
        self._nodes = cluster.nodes

    async def play(self, event: Event) -> None:
        """Begin an event now, and return when it has ended."""
        self._world.note("EVENT", str(event))
        is_absent = any(self._nodes[name] not in self._control_plane.nodes for name in event.node_names)
        if is_absent == isinstance(event, story.AddNode):
            await self._play(event)

    @singledispatchmethod
    async def _play(self, event: Event) -> None:
        raise NotImplementedError(event)

    async def _api(self) -> None:
        await self._world.until(lambda: self._cluster.api.is_available)

    def _running_speaker(self, name: str) -> SpeakerContainer | None:
        speaker = self._nodes[name].speaker
        return None if speaker is None or speaker.exited or speaker.terminated else speaker

    async def _lasting(self, event: Event, undo: Callable[[], object]) -> None:
        await asyncio.sleep(event.seconds)
        undo()
        self._world.note("END OF", str(event))

    async def _stall(self, process: Process, event: Event) -> None:
        process.stop()
        self._world.changed()
        await self._lasting(event, process.resume)

    # Workloads.

    @_play.register
    async def _update(self, event: story.Update) -> None:
        await self._api()
        if event.workload == "mail":
            self._control_plane.mail_prefers = self._nodes[event.node]
        self._control_plane.revisions[event.workload] += 1
        self._control_plane.sync_soon()

    @_play.register
    async def _crash_pod(self, event: story.CrashPod) -> None:
        for pod in self._control_plane.pods_of(event.workload, self._nodes[event.node]):
            if pod.runs:
                pod.container.kill()

    @_play.register
    async def _toggle_web_pod(self, event: story.ToggleWebPod) -> None:
        await self._api()
        node = self._nodes[event.node]
        web_on = self._control_plane.web_on
        if node not in web_on:
            web_on.append(node)
        elif len(web_on) > 1:
            web_on.remove(node)
        self._control_plane.sync_soon()

    # Speakers.

    @_play.register
    async def _replace_speaker(self, event: story.ReplaceSpeaker) -> None:
        await self._api()
        if speaker := self._running_speaker(event.node):
            speaker.pod.node.speaker_delay_s = event.seconds
            self._control_plane.delete(speaker.pod)

    @_play.register
    async def _roll_out_speakers(self, _: story.RollOutSpeakers) -> None:
        await self._api()
        self._control_plane.revisions[SPEAKER] += 1
        self._control_plane.sync_soon()

    @_play.register
    async def _kill_speaker(self, event: story.KillSpeaker) -> None:
        if speaker := self._running_speaker(event.node):
            speaker.pod.node.speaker_delay_s = event.seconds
            speaker.process.kill()

    @_play.register
    async def _stop_speaker(self, event: story.StopSpeaker) -> None:
        if speaker := self._running_speaker(event.node):
            speaker.pod.node.speaker_delay_s = event.seconds
            speaker.terminate_alone()
            await self._world.until(lambda: speaker.exited, GRACE_S[SPEAKER])
            speaker.process.kill()

    @_play.register
    async def _stall_speaker(self, event: story.StallSpeaker) -> None:
        if speaker := self._running_speaker(event.node):
            await self._stall(speaker.process, event)

    @_play.register
    async def _starve_speaker(self, event: story.StarveSpeaker) -> None:
        await self._nodes[event.node].starve_speaker(event.stall_s, event.seconds)
        self._world.note("END OF", str(event))

    # Nodes.

    @_play.register
    async def _maintain(self, event: story.Maintain) -> None:
        await self._api()
        node = self._nodes[event.node]
        if node.in_maintenance or node not in self._control_plane.nodes:
            return
        await self._start_maintenance(node, drain=event.drain)
        await asyncio.sleep(event.seconds)
        await self._api()
        if event.drain:
            self._control_plane.cordoned.remove(node)
        self._cluster.api.patch(f"{NODES}/{node}", plan.maintenance_patch(on=False))
        node.in_maintenance = False
        self._world.note("END OF", str(event))

    async def _start_maintenance(self, node: Node, *, drain: bool) -> None:
        node.in_maintenance = True
        self._cluster.api.patch(f"{NODES}/{node}", plan.maintenance_patch(on=True))
        if drain:
            await asyncio.sleep(DRAIN_AFTER_S)
            await self._api()
            self._control_plane.cordoned.append(node)
            for pod in self._control_plane.pods_of("mail", node):
                self._control_plane.delete(pod)

    @_play.register
    async def _pause(self, event: story.Pause) -> None:
        node = self._nodes[event.node]
        if node.powered and not node.paused:
            node.pause()
            self._cluster.switch.changed()
            await self._lasting(event, node.resume)
            self._cluster.switch.changed()

    @_play.register
    async def _reboot(self, event: story.Reboot) -> None:
        node = self._nodes[event.node]
        if not node.is_up:
            return
        if event.gracefully:
            await node.kubelet.shut_down()
        await self._stay_off(node, event)

    @_play.register
    async def _power_off(self, event: story.PowerOff) -> None:
        node = self._nodes[event.node]
        if node.is_up:
            node.kubelet.stop_with_host(event.embedded_s, killed=event.killed)
            if self._cluster.stacked is not None:
                self._cluster.stacked.shut_down(node)
            await asyncio.sleep(event.halt_s or HALT_S)
            await self._stay_off(node, event)

    @_play.register
    async def _starved_reboot(self, event: story.StarvedReboot) -> None:
        node = self._nodes[event.node]
        others = [other for other in self._control_plane.nodes if other is not node]
        starving = [
            self._world.spawn(other.starve_speaker(event.stall_s, STARVED_BEFORE_S + event.seconds)) for other in others
        ]
        await asyncio.sleep(STARVED_BEFORE_S)
        if node.is_up:
            await self._stay_off(node, event)
        await asyncio.gather(*starving)

    async def _stay_off(self, node: Node, event: story.Downtime) -> None:
        self._cluster.power_off(node)
        await asyncio.sleep(event.seconds)
        has_endpoints = any(map(self._is_endpoint, self._control_plane.pods_of("dns", node)))
        has_backends = any(map(self._is_backend, self._control_plane.pods_of(plan.BACKEND, node)))
        self._next_step(Disruption.EARLY_BOOT if has_endpoints or has_backends else Disruption.BOOT)
        node.routes_late_s = event.routes_late_s
        await self._boot(node, event.kube_proxy_late_s, event.first_sync_s, reuses_ips=event.reuses_ips)

    def _is_endpoint(self, pod: Pod) -> bool:
        """kube-proxy follows the API server a moment later."""
        proxies = [node.kube_proxy for node in self._control_plane.nodes if node.powered]
        in_rules = any(pod in endpoints for proxy in proxies for endpoints in proxy.inside_rules.values())
        return pod.ready_in_api or in_rules

    def _is_backend(self, pod: Pod) -> bool:
        proxies = [proxy.container for proxy in self._control_plane.pods_of(plan.INGRESS) if proxy.runs]
        return any(pod in proxy.endpoints for proxy in proxies)

    async def _boot(self, node: Node, kube_proxy_late_s: float, first_sync_s: float, *, reuses_ips: bool = False) -> None:
        self._cluster.boot(node, kube_proxy_late_s, reuses_ips=reuses_ips)
        proxy = node.kube_proxy
        proxy.first_sync_s = first_sync_s
        await self._world.until(lambda: proxy.synced or proxy.process.exited)

    @_play.register
    async def _remove_node(self, event: story.RemoveNode) -> None:
        await self._api()
        node = self._nodes[event.node]
        control_plane = self._control_plane
        in_service = [other for other in control_plane.nodes if not other.in_maintenance]
        if node not in in_service or len(in_service) <= 2 or node.name in self._cluster.layout.control_plane:
            return
        await self._start_maintenance(node, drain=True)
        await self._world.until(lambda: not control_plane.pods_of("mail", node), DRAIN_MAX_S)
        await self._world.until(lambda: node.is_up)
        self._next_step(Disruption.SHUTDOWN)
        await node.kubelet.shut_down()
        self._cluster.power_off(node)
        await self._api()
        control_plane.remove_node(node)
        node.in_maintenance = False

    @_play.register
    async def _add_node(self, event: story.AddNode) -> None:
        await self._api()
        node = self._nodes[event.node]
        if node not in self._control_plane.nodes:
            self._control_plane.add_node(node)
            await self._boot(node, 0, event.first_sync_s)

    # The network.

    @_play.register(story.Isolate)
    @_play.register(story.Partition)
    async def _cut_off(self, event: story.Isolate | story.Partition) -> None:
        with self._cut(event.nodes, from_outsiders=isinstance(event, story.Isolate)):
            await self._lasting(event, lambda: None)

    def _cut(self, names: Collection[str], *, from_outsiders: bool) -> AbstractContextManager[None]:
        switch = self._cluster.switch
        some = [self._nodes[name] for name in names]
        others = [node for node in self._nodes.values() if node not in some]
        if from_outsiders:
            some = self._behind_uplink(names)
            others += [host for host in switch.outsiders.values() if host not in some]
        return switch.cut(some, others)

    def _behind_uplink(self, names: Collection[str]) -> list[Host]:
        behind: list[Host] = [self._nodes[name] for name in names]
        if self._cluster.layout.gateway_behind_uplink:
            behind.append(self._cluster.switch.outsiders["r1"])
        return behind

    @_play.register
    async def _flap_uplink(self, event: story.FlapUplink) -> None:
        for flap in range(event.times):
            if flap:
                await asyncio.sleep(event.up_s)
            self._world.note("uplink", "fails")
            with self._cut(event.nodes, from_outsiders=True):
                await asyncio.sleep(event.down_s)
            self._world.note("uplink", "is back")

    @_play.register
    async def _cut_second_link(self, event: story.CutSecondLink) -> None:
        node = self._nodes[event.node]
        if SECOND in node.networks:
            await self._cut_links(node, [SECOND], event.seconds, keeps_carrier=event.keeps_carrier)

    @_play.register
    async def _flap_link(self, event: story.FlapLink) -> None:
        node = self._nodes[event.node]
        for flap in range(event.times):
            if flap:
                await asyncio.sleep(event.up_s)
            await self._cut_links(node, list(node.networks), event.down_s, keeps_carrier=False)

    async def _cut_links(self, node: Node, networks: list[plan.Network], seconds: float, *, keeps_carrier: bool) -> None:
        if node.dead_links:
            return
        node.dead_links += networks
        if not keeps_carrier:
            node.without_carrier += networks
        self._world.note(node.name, "loses a link")
        self._cluster.switch.changed()
        await asyncio.sleep(seconds)
        node.dead_links.clear()
        node.without_carrier.clear()
        self._world.note(node.name, "has its link back")
        self._cluster.switch.changed()

    @_play.register
    async def _lose_packets(self, event: story.LosePackets) -> None:
        await self._lose(event, sending=event.share, receiving=event.share)

    @_play.register
    async def _cut_one_way(self, event: story.CutOneWay) -> None:
        if event.direction == "sending":
            await self._lose(event, sending=1, receiving=0)
        else:
            await self._lose(event, sending=0, receiving=1)

    async def _lose(self, event: story.LosePackets | story.CutOneWay, *, sending: float, receiving: float) -> None:
        set_loss = partial(self._cluster.switch.set_loss, self._nodes[event.node])
        set_loss(sending=sending, receiving=receiving)
        await self._lasting(event, partial(set_loss, sending=0, receiving=0))

    @_play.register
    async def _lose_on_uplink(self, event: story.LoseOnUplink) -> None:
        behind = self._behind_uplink(event.nodes)

        def set_loss(share: float) -> None:
            for node in behind:
                self._cluster.switch.set_loss(node, sending=share, receiving=share, shared_with=behind)

        set_loss(event.share)
        await self._lasting(event, partial(set_loss, 0))

    @_play.register
    async def _drop_datagrams(self, event: story.DropDatagrams) -> None:
        dropped = self._cluster.gossip.dropped
        node = self._nodes[event.node]
        dropped[node] = event.share
        await self._lasting(event, partial(dropped.pop, node, None))

    @_play.register
    async def _flood(self, event: story.Flood) -> None:
        address = self._cluster.services_on(event.host)[0].addresses[0]
        for _ in range(round(event.seconds / FLOOD_STEP_S)):
            speakers = filter(None, map(self._running_speaker, self._nodes))
            owners = [each.pod.node for each in speakers if address in each.speaker.layer2.ownership.owned()]
            for node in owners:
                node.received_bytes += round(FLOOD_BYTES_PER_S * FLOOD_STEP_S)
                self._cluster.switch.set_loss(node, sending=0, receiving=FLOOD_LOSS)
            await asyncio.sleep(FLOOD_STEP_S)
            for node in owners:
                self._cluster.switch.set_loss(node, sending=0, receiving=0)
        self._world.note("END OF", str(event))

    @_play.register
    async def _refuse_session(self, event: story.RefuseSession) -> None:
        router = self._cluster.pools[event.mode].router
        node = self._nodes[event.node]
        if router is None:
            return
        router.refuses.append(node)
        router.end_session(node)
        await asyncio.sleep(event.seconds / 2)
        if event.replaces_speaker:
            self._next_step(Disruption.SPEAKER_REPLACED)
            await self.play(story.ReplaceSpeaker(node=event.node, seconds=0))
        await asyncio.sleep(event.seconds / 2)
        router.refuses.remove(node)
        self._world.note("END OF", str(event))

    # Kubernetes.

    @_play.register
    async def _stop_api(self, event: story.StopApi) -> None:
        api = self._cluster.api
        if api.up:
            api.crash()
            await self._lasting(event, api.restart)

    @_play.register
    async def _stall_watches(self, event: story.StallWatches) -> None:
        node = self._nodes[event.node]

        def catch_up() -> None:
            node.watch_stalls -= 1

        node.watch_stalls += 1
        await self._lasting(event, catch_up)

    @_play.register
    async def _stall_kube_proxy(self, event: story.StallKubeProxy) -> None:
        proxy = self._nodes[event.node].kube_proxy
        if proxy.synced:
            await self._stall(proxy.process, event)

    @_play.register
    async def _kill_controller(self, event: story.KillController) -> None:
        if not self._cluster.controller.exited:
            self._cluster.controller.kill()
            await self._lasting(event, self._cluster.start_controller)

    # Edits.

    @_play.register
    async def _toggle_policy(self, event: story.TogglePolicy) -> None:
        await self._api()
        service, *sharers = self._cluster.services_on(event.host)
        if not sharers:
            self._cluster.edit(service, policy="Cluster" if service.ip.policy == "Local" else "Local")

    @_play.register
    async def _toggle_direct(self, event: story.ToggleDirect) -> None:
        await self._api()
        for service in self._cluster.services_on(event.host):
            self._cluster.edit(service, direct=not service.ip.direct)

    @_play.register
    async def _change_prefix(self, event: story.ChangePrefix) -> None:
        await self._api()
        pool = self._cluster.pools[event.mode]
        pool.renumbered = not pool.renumbered
        self._cluster.write_pool(pool)

    @_play.register
    async def _deselect(self, event: story.Deselect) -> None:
        await self._api()
        pool = self._cluster.pools[event.mode]
        node = self._nodes[event.node]
        pool.deselected.append(node)
        self._cluster.write_pool(pool)
        await asyncio.sleep(event.seconds)
        await self._api()
        pool.deselected.remove(node)
        self._cluster.write_pool(pool)
        self._world.note("END OF", str(event))

    @_play.register
    async def _add_peer(self, event: story.AddPeer) -> None:
        await self._api()
        self._cluster.add_peer(refuses=event.refuses)

    # Clients.

    @_play.register
    async def _idle(self, event: story.Idle) -> None:
        await asyncio.sleep(event.seconds)
