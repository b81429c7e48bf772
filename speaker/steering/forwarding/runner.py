"""Runs connection forwarding: the I/O around its state machine (forwarder.py).

    elections, layer 2 announcements  --+                   +-->  rules to load (loading/)
    messages of other speakers        --+-->  Forwarder  ---+-->  messages to other speakers
    the loader and the tunnel         --+                   +-->  this node's published state: no, loading or ready

An input only updates the state machine, and asks for a *step*. step() then produces all outputs, so many inputs can share one.
speaker/steering/runner.py owns the timer that calls it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import chain
from typing import Final

import msgspec
from msgspec.structs import replace

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide.direct_return import Shares
from speaker.decide.health import Steers
from speaker.decide.plan import Plan
from speaker.decide.steering_facts import SteeringFacts
from speaker.gossip.membership import Membership
from speaker.gossip.ring_messages import Message
from speaker.inputs.observe import Observer
from speaker.layer2.planned_moves import PlannedMoves
from speaker.steering.forwarding import full_conntrack, published
from speaker.steering.forwarding.loading.loader import TICK_S, Loader, Watched
from speaker.steering.forwarding.machine.forwarder import Forwarder
from speaker.steering.forwarding.machine.move_follower import Change
from speaker.steering.forwarding.model import loader_requests
from speaker.steering.forwarding.model.startup import PhaseEvent
from speaker.steering.forwarding.problems import ForwardingProblems
from speaker.steering.forwarding.reporter import ForwardingReporter
from speaker.steering.forwarding.routing.move_readiness import MoveReadiness
from speaker.steering.forwarding.step_pacing import StepPacing
from speaker.steering.forwarding.tunnel.device import OpenTunnel
from speaker.steering.forwarding.tunnel.runner import Tunnel
from speaker.steering.rule_loading.environment import Environment

LAST_LOAD_S: Final = 2.0
"""How long a speaker that stops waits for its rules."""
LAST_LOAD_POLL_S: Final = 0.05
DATAGRAM_MAX: Final = 1000
"""A message with more bytes than this is sent over TCP."""


class ConnectionForwarding:
    """Keeps open connections working when their IP moves to or from this node.

    Call step() after every change of the other nodes' state, and at the `forwarder`'s wake_at().
    Keep the tasks of `loader` and `tunnel` running.
    Ask held_until() whether an announcement must wait for its rules, and `problems` whether forwarding works.

    Args:
        observer: Has the current snapshot of the cluster.
        plan: This node's layer 2 decisions.
        membership: Carries messages to the other speakers, and knows which are alive.
        environment: This node's kernel and Service proxy.
        reporter: Shows the state to operators.
        step_soon: Asks the caller for a step() in the next turn of the event loop.
        publish: Tells the other speakers what this one can do.
        open_tunnel: Opens this node's end of the tunnel.
    """

    def __init__(
        self,
        observer: Observer,
        plan: Plan,
        membership: Membership,
        environment: Environment,
        reporter: ForwardingReporter,
        *,
        step_soon: Callable[[], None],
        publish: Callable[[Steers, SteeringFacts], None],
        open_tunnel: OpenTunnel,
    ) -> None:
        self.on_release: Callable[[], None] = lambda: None
        """Lets the announcements go out that no longer wait for their rules. Call it after each step."""
        self._observer = observer
        self._membership = membership
        self._peers = membership.peers
        self._environment = environment
        self._reporter = reporter
        self._step_soon = step_soon
        self._publish = publish
        self._now = asyncio.get_running_loop().time
        self.forwarder = Forwarder(observer.world, plan, self._peers)
        self._state = self.forwarder.state
        self.loader = Loader(environment, self._on_result)
        """Runs nft and reads conntrack in the background."""
        self.tunnel = Tunnel(observer.world, self._follow_tunnel, environment, open_tunnel)
        self._conntrack_full = False
        self._move_readiness = MoveReadiness(plan, self._state.neighbors)
        self.problems = ForwardingProblems(self._state, environment, self.loader, self.tunnel, self._move_readiness)
        self._inbox: deque[Message] = deque()
        self._pacing = StepPacing()

    # Inputs

    def attach(self, planned_moves: PlannedMoves, on_release: Callable[[], None]) -> None:
        """Register the IPs that layer 2 is handing to other nodes, and a callback for when delayed announcements may go out."""
        self._state.planned_moves = planned_moves
        self.on_release = on_release

    def decided(
        self,
        services: Collection[ServiceKey],
        changed: Collection[Change],
        shares: Mapping[IPAddress, Shares],
        *,
        complete: bool,
    ) -> float | None:
        """Pass a batch of election results to the state machine. Return in how many seconds a step is due, if at all.

        `services` were elected, and `changed` lists those with a new result. `shares` says how direct server return divides
        each IP's connections. `complete` says that no further Service waits for its election.
        """
        world = self._observer.world
        has_backlog = not complete  # Further batches will follow.
        backlog_began_or_ended = has_backlog != self._pacing.has_backlog
        cluster_changed = world.cluster is not self._state.world.cluster or world.links is not self._state.world.links
        self._pacing.has_backlog = has_backlog

        self.tunnel.follow(world)
        self._move_readiness.decided(service for service, _before, _after in changed)
        self._follow_support()  # kube-proxy may just have started. That enables forwarding, and lets this node win IPs.
        self.forwarder.services_changed(world, services)
        self.forwarder.moves.decided(world, changed, shares, self._now())
        if complete:
            self.forwarder.advance(PhaseEvent.PLAN_COMPLETE, self._now())

        needs_step = changed or backlog_began_or_ended or cluster_changed or self.forwarder.is_behind
        if not needs_step:
            return None
        self._pacing.batches_since_step += 1
        is_urgent = self._pacing.is_step_urgent(services, len(self._state.placement.rings), self._observer.world)
        return 0 if is_urgent else TICK_S

    def announcing(self, addresses: Collection[IPAddress]) -> None:
        """Prepare the forwarding rules before these IPs are announced again, since another node may have served them."""
        with self._observer.failures.isolate("traffic steering", "preparing for an announcement"):
            self.forwarder.partitions.announcing(addresses, self._now(), cut_off=self.is_cut_off())
        self._step_soon()

    def claimed(self, address: IPAddress, node: NodeName) -> None:
        """Record that another node has announced one of this node's IPs, and so may have accepted connections to it."""
        self.forwarder.partitions.claimed(address, node, self._now())
        self._step_soon()

    def receive(self, message: Message) -> None:
        """Queue another speaker's message."""
        self._inbox.append(message)
        if len(self._inbox) == 1:
            asyncio.get_running_loop().call_soon(self._receive_next)  # Not now: an exception here would stop memberlist.

    def member_joined(self) -> None:
        """Ask for a step, which answers the queries that arrived before their sender joined."""
        if self.forwarder.answerer.deferred:
            self._step_soon()

    def _receive_next(self) -> None:
        """Handle one message in this turn of the event loop. All nodes may answer at once, each about thousands of IPs."""
        message = self._inbox.popleft()
        if self._inbox:
            asyncio.get_running_loop().call_soon(self._receive_next)
        self.forwarder.received(message, self._now())
        self._step_soon()

    def _on_result(self, result: loader_requests.LoaderResult) -> None:
        self.forwarder.follow_kernel(result, self._now())
        self._environment.changed()  # That leads to a step.

    def _follow_tunnel(self) -> None:
        self._move_readiness.tunnel_changed()
        self.forwarder.follow_tunnel(self.tunnel.state, self._now())
        self._step_soon()

    # What the rest of the speaker asks

    def held_until(self, address: IPAddress) -> float:
        """Return until when an IP's announcement waits for its forwarding rules; 0 once they are loaded."""
        return self._state.announcement_delays.until.get(address, 0.0)

    def is_starting(self) -> bool:
        """Return whether this node has no forwarding rules yet, but should have them soon."""
        return self.problems.is_starting()

    def is_cut_off(self) -> bool:
        """Return whether this node hears neither another host nor a client. Then the others' silence proves nothing."""
        can_count_packets = not self.problems.unsupported()
        # While this node is alone, its rules count the clients' packets. `hears_clients` is None until those counters are read.
        may_hear_clients = can_count_packets and self.loader.hears_clients is not False
        return self._peers.is_alone() and not may_hear_clients

    # Steps

    @property
    def has_scheduled_step(self) -> bool:
        """Whether elections are queued and decided() has already asked for a step. Other changes should wait for that step.

        Each earlier step would find new rules to load, and each load would cause the next step.
        """
        return self._pacing.batches_since_step > 0 and self._pacing.has_backlog

    def step(self, other_ips: Iterable[IPAddress] = ()) -> None:
        """Recompute the rules, request that they be loaded, and tell the other speakers.

        While this node hears no other host, the rules count the clients' packets for is_cut_off(): those to the IPs that
        have forwarding rules, and those to `other_ips`.
        """
        self._pacing.batches_since_step = 0
        self._follow_support()
        request = self.forwarder.step(self._now(), cut_off=self.is_cut_off())
        self._send()
        own_addresses = self._state.neighbors.addresses(self._observer.world.me)
        self.loader.carry_out(request, self._to_watch(other_ips), own_addresses)
        self._follow_loading()
        self._publish_state()
        if not self._pacing.has_backlog:
            self._move_readiness.update(self._observer.world)

    def report(self) -> None:
        """Pass the number of forwarded connections to the log, Events and metrics."""
        if not self.forwarder.is_behind:
            self._reporter.forwarded_connections(dict(self._state.review.forwarded))

    async def finish_loading(self, step_now: Callable[[], None]) -> None:
        """Wait until the loaded rules reflect that this node has handed its IPs over. The speaker's exit would kill nft."""
        self._state.placement.handed_over()
        step_now()
        gives_up_at = self._now() + LAST_LOAD_S
        while self._state.phase.is_ready and self._now() < gives_up_at:
            if self._state.is_all_loaded():
                return
            await asyncio.sleep(LAST_LOAD_POLL_S)

    def _follow_support(self) -> None:
        """Turn forwarding on or off, according to whether kube-proxy, the kernel and the network support it."""
        event = PhaseEvent.CANNOT_FORWARD if self.problems.unsupported() else PhaseEvent.CAN_FORWARD
        self.forwarder.advance(event, self._now())

    def _to_watch(self, other_ips: Iterable[IPAddress]) -> Watched:
        """Return the interfaces and IPs on which to count client packets, to find out whether this node is partitioned."""
        if not self._peers.is_alone() or not self._state.phase.can_forward:
            return frozenset()
        placement = self._state.placement
        devices = self._state.neighbors.devices
        ips = chain(placement.rings, other_ips)
        return {(device, ip) for ip in ips for device in devices(ip, routed=placement.is_routed(ip))}

    def _send(self) -> None:
        for node, message in self.forwarder.take_outbox():
            payload = msgspec.json.encode(message)
            self._membership.send_to_node(node, payload, reliably=len(payload) > DATAGRAM_MAX)

    def _follow_loading(self) -> None:
        """Advance the start-up phase when the rules have been loaded, or have failed to load."""
        if self.loader.problem:
            self.forwarder.advance(PhaseEvent.UPDATES_FAIL, self._now())
        elif self._rules_are_current():
            self.forwarder.advance(PhaseEvent.RULES_COMPLETE, self._now())

    def _rules_are_current(self) -> bool:
        """Return whether the loaded rules reflect all elections and shares."""
        if self._pacing.has_backlog or not self._state.is_all_loaded():
            return False
        return published.has_reached_snapshot(self._observer.world)

    def _publish_state(self) -> None:
        """Tell the other speakers whether this node forwards (`Steers`), and whether it can serve what they forward."""
        world = self._observer.world
        tunnel = self.tunnel.state
        read_sysctl = self._environment.host.read_sysctl
        self._conntrack_full = full_conntrack.explains_fault(world, read_sysctl, did_before=self._conntrack_full)
        steering_facts = replace(tunnel.steering_facts, conntrack_full=self._conntrack_full)
        self._publish(published.steers(self._state.phase, tunnel, world), steering_facts)
