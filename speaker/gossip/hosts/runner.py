"""Runs the probes that show whether an unresponsive speaker's host is alive, as host_watch.py schedules them.

Its findings go into the table of peers. It needs no API server, and sends nothing while all members respond.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Container, Mapping
from functools import partial
from typing import Final

import msgspec

from config.model import IPAddress, NodeName
from memberlist.effects import Endpoint, Member, MemberEvent
from memberlist.messages import State
from metallb_py.kernel.timer import wait_until
from metallb_py.telemetry.log import get_logger
from speaker.decide.peer_table import Host, PodSign, SpeakerState
from speaker.gossip.hosts import host_probe
from speaker.gossip.hosts.host_sockets import OpenPings
from speaker.gossip.hosts.host_watch import CHECKERS, HostWatch, ProbeHost, SendToMembers
from speaker.gossip.membership import Membership
from speaker.gossip.messages import Findings, HostState, ShutdownNotice

SENDS_AT_ONCE: Final = 32
NOTICE_COPIES: Final = 3
"""How often a shutdown notice is sent, because it is a datagram that nobody acknowledges."""


class Hosts:
    """Probes the hosts of suspected and lost speakers, and shares the results.

    Keep run() running. `node_addresses` returns a node's further IPs. Unless `enabled`, only replies() sends probes.
    """

    def __init__(
        self,
        membership: Membership,
        node_addresses: Callable[[NodeName], Collection[IPAddress]],
        open_pings: OpenPings,
        *,
        enabled: bool,
    ) -> None:
        self.watch = HostWatch(membership.peers)
        self._peers = membership.peers
        self._membership = membership
        self._node_addresses = node_addresses
        self._log = get_logger("speaker")
        self._now = asyncio.get_running_loop().time
        self._wake = asyncio.Event()
        self._prober = host_probe.HostProber(open_pings)
        self._measuring: set[str] = set()
        """The members whose late reply is being awaited."""
        self.enabled = enabled

    def keep(self, needed: Container[str | None]) -> None:
        """Set the hosts that must go on being probed. Otherwise probing ends a minute after a host was lost or last needed."""
        self.watch.keep(needed, self._now())

    def expect(self, speakers: Mapping[NodeName, IPAddress]) -> None:
        """Start probing hosts that may have died before this speaker joined: their Nodes are ready, but not in memberlist."""
        missing = sorted(speakers.keys() - self._peers.members.keys())
        most_are_missing = len(missing) > 1 + len(self._peers.members)  # Then the fault is probably here.
        if not self.enabled or most_are_missing:
            return
        for node in missing:
            member = Member(node, speakers[node], self._membership.port, b"", State.DEAD, 0)
            self.watch.lost_earlier(member, self._now())
        self._wake.set()

    async def replies(self, member: Member) -> bool:
        """Return whether a member's host answers a ping or a TCP connection, however late."""
        return await self._prober.measure(member.name, self._addresses(member))

    async def announce_shutdown(self) -> None:
        """Tell all members that this host shuts down."""
        self._log.info("host_shutting_down")
        members = tuple(Endpoint(member.address, member.port) for member in self._peers.members.values())
        notice = msgspec.json.encode(ShutdownNotice(self._peers.me))
        await self._send(SendToMembers(members * NOTICE_COPIES, notice))

    async def run(self, on_change: Callable[[], None]) -> None:
        """Run the host probes and send their results to the other speakers, until cancelled. Each round calls `on_change`."""
        async with asyncio.TaskGroup() as group:
            while True:
                self._wake.clear()
                for effect in self.watch.tick(self._now()):
                    if isinstance(effect, SendToMembers):
                        group.create_task(self._send(effect), name="tell findings")
                        continue
                    group.create_task(self._probe(effect), name="probe host")
                    host = self._peers[NodeName(effect.target.name)].host
                    if host is not Host.ANSWERS:
                        group.create_task(self._await_late_reply(effect.target), name="await a late reply")
                on_change()
                await wait_until(self._wake, self.watch.wake_at())

    def receive(self, message: Findings | ShutdownNotice) -> None:
        """Store what another speaker says about hosts."""
        self.watch.receive(message, self._now())
        self._wake.set()

    def follow(self, event: MemberEvent) -> None:
        """Start or stop probing a member's host."""
        if self.watch.handle(event, self._now()):
            self._wake.set()

    def _addresses(self, member: Member) -> list[IPAddress]:
        addresses = [member.address, *self._node_addresses(NodeName(member.name))]
        return list(dict.fromkeys(addresses))

    async def _send(self, send: SendToMembers) -> None:
        for number, to in enumerate(send.to, start=1):
            self._membership.send(to, send.payload)
            if number % SENDS_AT_ONCE == 0:
                await asyncio.sleep(0)

    async def _probe(self, probe: ProbeHost) -> None:
        control_names = [control.name for control in probe.controls]
        patience = partial(self._prober.patience, probe.target.name, *control_names)
        state = HostState.UNKNOWN
        has_stopped = False
        try:
            state, has_stopped = await asyncio.gather(self._compare(probe, patience), self._has_stopped(probe))
            if has_stopped:  # Nothing there serves, so all treat it like a host without power.
                state = HostState.SILENT
                self._membership.expect_no_restart(NodeName(probe.target.name))
        finally:
            extra_s = patience() * host_probe.ROUND_S
            changed = self.watch.probed(probe, state, self._now(), extra_s=extra_s)
            if changed:
                self._log.info("host_probed", member=probe.target.name, result="stopped" if has_stopped else state.value)
            self._wake.set()

    async def _has_stopped(self, probe: ProbeHost) -> bool:
        """Return whether a node's kubelet and containers were killed.

        A speaker that has left, or that Kubernetes knows to be down, may lack its sidecar because its Pod is being replaced.
        """
        target = probe.target
        row = self._peers[NodeName(target.name)]
        was_killed = row.speaker is SpeakerState.DEAD and (row.pod is PodSign.STILL_READY or row.host is Host.SILENT)
        if not probe.controls or not (was_killed or row.speaker is SpeakerState.SUSPECTED):
            return False
        control = None if row.host is Host.SILENT else probe.controls[0].address  # Its kubelet would log each repetition.
        return await self._prober.has_stopped(target.address, target.port, control)

    async def _compare(self, probe: ProbeHost, patience: Callable[[], int]) -> HostState:
        """Return whether a host is alive, by probing it together with the hosts of live members (the "controls").

        The first control shows that no firewall drops the probes. The last is probed on the memberlist port too,
        and shows that this node is not cut off.
        """
        firewall_control = self._addresses(probe.controls[0]) if probe.controls else ()
        target_probe = self._prober.probe(self._addresses(probe.target), firewall_control, probe.target.port, patience)
        control_probes = []
        if probe.controls:
            last_control = probe.controls[-1]
            control_probes.append(self._prober.probe([last_control.address], (), last_control.port, patience))
        state, *control_states = await asyncio.gather(target_probe, *control_probes)
        cut_off = any(control_state is not HostState.ALIVE for control_state in control_states)
        # UNKNOWN: neither the target nor the first control replied. If the network works, a firewall may be why.
        if state is HostState.UNKNOWN and not cut_off:
            return HostState.UNCONFIRMED
        return state

    async def _await_late_reply(self, member: Member) -> None:
        """Wait beyond the probe timeout for a host's reply, to learn whether it is only slow."""
        if member.name not in self._measuring and len(self._measuring) < CHECKERS:
            self._measuring.add(member.name)
            try:
                await self.replies(member)
            finally:
                self._measuring.discard(member.name)
