"""Runs connection forwarding: tells the lap's rules what the speaker knows, and the speaker how far those rules are.

    elections and shares    -->  lap/ips.py         --+
    memberlist, the tunnel  -->  lap/nodes.py       --+-->  lap/tables.py  -->  announcements that have waited go out
    this node's health      -->  lap/own_faults.py  --+

An input only records a fact, and asks for a *step*. step() then produces all outputs, so many inputs can share one.
speaker/steering/runner.py owns the timer that calls it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide.direct_return import Shares
from speaker.decide.health import Steers
from speaker.decide.peer_table import Host, PeerTable
from speaker.decide.plan import Change, Plan
from speaker.decide.steering_facts import SteeringFacts
from speaker.decide.world import Cluster, World
from speaker.inputs.observe import Observer
from speaker.inputs.stores import all_not_ready
from speaker.steering.forwarding import full_conntrack
from speaker.steering.forwarding.lap.drains import Drains
from speaker.steering.forwarding.lap.ips import SETTLE_S, History, IpHistories
from speaker.steering.forwarding.lap.nodes import LapNodes
from speaker.steering.forwarding.lap.own_faults import OwnFaults
from speaker.steering.forwarding.lap.route_changes import RouteChanges
from speaker.steering.forwarding.lap.rules import ONLY_ANSWERS, Lap
from speaker.steering.forwarding.lap.tables import LapTables
from speaker.steering.forwarding.move_readiness import MoveReadiness
from speaker.steering.forwarding.problems import ForwardingProblems
from speaker.steering.forwarding.reporter import ForwardingReporter
from speaker.steering.forwarding.tunnel.device import OpenTunnel
from speaker.steering.forwarding.tunnel.runner import Tunnel
from speaker.steering.rule_loading.environment import Environment

HOLD_S: Final = 5.0
"""The longest that an announcement waits for its rules."""


class ConnectionForwarding:
    """Keeps open connections working when their packets begin to reach this node, or cease to.

    Call step() after every change of the other nodes' state, and at wake_at(). Keep the tasks of `tables`, `drains` and
    `tunnel` running. Ask held_until() whether an announcement must wait for its rules, and `problems` whether forwarding works.

    Args:
        observer: Has the current snapshot of the cluster.
        plan: This node's layer 2 decisions.
        peers: Says which speakers and hosts are alive.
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
        peers: PeerTable,
        environment: Environment,
        reporter: ForwardingReporter,
        *,
        step_soon: Callable[[], None],
        publish: Callable[[Steers, SteeringFacts], None],
        open_tunnel: OpenTunnel,
    ) -> None:
        self.on_release: Callable[[], None] = lambda: None
        """Lets the announcements go out that no longer wait for their rules. Call it after each step."""
        self._world = observer.world
        self._peers = peers
        self._environment = environment
        self._reporter = reporter
        self._step_soon = step_soon
        self._publish = publish
        self._now = asyncio.get_running_loop().time
        self.ips = IpHistories(observer.world)
        self._nodes = LapNodes(peers, lambda node: all_not_ready(observer.stores.nodes, [node]))
        self._own_faults = OwnFaults()
        self._route_changes = RouteChanges(peers)
        self.tables = LapTables(environment, on_lost=self._restore_tunnel)
        self.tunnel: Tunnel = Tunnel(observer.world, step_soon, environment, open_tunnel, self.tables.connect)
        self.drains = Drains(self.ips, environment, lambda: self._lap.node_ips)
        self._move_readiness = MoveReadiness(plan)
        self.problems = ForwardingProblems(lambda: self._world, environment, self.tables, self.tunnel, self._move_readiness)

        self._has_plan = False
        """Whether every Service has had an election since this speaker has joined, with its own report in the snapshot."""
        self._lap = ONLY_ANSWERS
        self._histories: tuple[int, Mapping[IPAddress, History]] = (-1, {})
        """A copy of the IPs' histories, with its version."""
        self._waiting_routers: set[IPAddress] = set()
        """The IPs whose shares have `router_waits`."""
        self._has_new_shares = False
        self._has_backlog = True
        self._held: dict[IPAddress, float] = {}
        self._asks_all_until = 0.0
        """Until when any node may have UDP flows without saying so, as after a partition."""
        self._conntrack_full = False

    # Inputs

    def attach(self, on_release: Callable[[], None]) -> None:
        """Register the callback for when delayed announcements may go out."""
        self.on_release = on_release

    def decided(
        self,
        world: World,
        services: Collection[ServiceKey],
        changes: Collection[Change],
        shares: Mapping[IPAddress, Shares],
        reshared: Collection[IPAddress],
        *,
        complete: bool,
    ) -> None:
        """Apply a batch of election results.

        `services` were elected, and `changes` lists those with a new result. Of the IPs with `shares` of direct server return,
        `reshared` have changed. `complete` says that no further Service waits for its election.
        """
        before = self._world
        self._world = world
        self.tunnel.follow(world)
        self._move_readiness.decided(change.key for change in changes)
        self.ips.follow(world, services, changes, is_starting=not self._has_plan)
        self.ips.follow_shares(shares, reshared)
        self._waiting_routers.difference_update(reshared)
        self._waiting_routers.update(ip for ip in reshared if ip in shares and shares[ip].router_waits)
        self._has_new_shares |= bool(reshared)
        self._has_backlog = not complete
        moved = self.ips.take_moved()
        self._unsettle(moved)
        if world.cluster is not before.cluster:
            self._follow_routing(before.cluster, world.cluster)

        if self._has_plan:
            decisions = (decision for change in changes for decision in (change.before, change.after) if decision)
            self.drains.review([*moved, *(address for decision in decisions for address in decision.addresses)])
        elif complete and not world.join_wait and self._is_own_report_in(world.cluster):
            self._has_plan = True
            self.drains.review(self.ips.by_ip, from_before_start=True)
        for _, earlier, decision in changes:
            if decision is not None and decision.announce is not None and (earlier is None or earlier.announce is None):
                self._hold(ip for ip in decision.addresses if ip in self.ips.by_ip and self.ips.by_ip[ip].previous)
        self._step_soon()

    def _is_own_report_in(self, cluster: Cluster) -> bool:
        """Return whether the snapshot says that this node forwards, if it does. Shares are computed from that."""
        report = cluster.health.get(self._world.me)
        return report is None or report.steers is not Steers.NO or bool(self.problems.unsupported())

    def _follow_routing(self, before: Cluster, cluster: Cluster) -> None:
        """Unsettle the BGP IPs if the nodes that advertise them may have changed, and notice if this one has ceased to."""
        if self._route_changes.follow_cluster(cluster):
            self._unsettle_routes()
        if self._has_plan and _eligibility_of(self._world.me, cluster) != _eligibility_of(self._world.me, before):
            self.drains.review(self.ips.by_ip)

    def _unsettle_routes(self) -> None:
        """Unsettle the BGP IPs after a change, but not while their new flows would visit a node that may be dead."""
        asked = () if self.tables.loaded is None else self.tables.loaded.order.udp
        if self._route_changes.take_due(asked, self._now()):
            self._unsettle(self.ips.routed())

    def _unsettle(self, addresses: Collection[IPAddress]) -> None:
        if addresses:
            self.tables.unsettle(addresses)
            self.tunnel.test(self._lap.order.udp)

    def announcing(self, addresses: Collection[IPAddress]) -> None:
        """Prepare the rules before these IPs are announced again, since any other node may have served them."""
        if addresses:
            self._unsettle(addresses)
            self._asks_all_until = self._now() + SETTLE_S
            self._hold(addresses)
            self._step_soon()

    def claimed(self, address: IPAddress, node: NodeName) -> None:
        """Record that another node has announced one of this node's IPs, and so may have accepted connections to it."""
        self.ips.claimed(address, node)
        self.tables.unsettle([address])
        self._step_soon()

    def _restore_tunnel(self) -> None:
        self.tunnel.restore()

    def _hold(self, addresses: Iterable[IPAddress]) -> None:
        for address in addresses:
            self._held.setdefault(address, self._now() + HOLD_S)

    # What the rest of the speaker asks

    def held_until(self, address: IPAddress) -> float:
        """Return until when an IP's announcement waits for its forwarding rules; 0 once they are loaded."""
        return self._held.get(address, 0.0)

    def is_starting(self) -> bool:
        """Return whether this node has no forwarding rules yet, but should have them soon."""
        return self.problems.is_starting()

    def is_cut_off(self) -> bool:
        """Return whether this node hears neither another host nor a client. Then the others' silence proves nothing."""
        may_hear_clients = not self.problems.unsupported() and self.tables.hears_clients is not False
        return self._peers.is_alone() and not may_hear_clients

    def asked_nodes(self) -> frozenset[NodeName]:
        """Return the nodes that get packets. It matters whether their hosts are alive."""
        return self._lap.order.reachable

    # Steps

    def step(self) -> None:
        """Plan the rules, release the announcements whose rules are loaded, and tell the other speakers."""
        world = self._world
        self.tunnel.watch(self._peers.with_host(Host.ANSWERS))
        self._route_changes.follow_hosts()
        self._unsettle_routes()
        read_sysctl = self._environment.host.read_sysctl
        self._conntrack_full = full_conntrack.explains_fault(world, read_sysctl, did_before=self._conntrack_full)

        before = self._lap
        self._lap = ONLY_ANSWERS if self.problems.unsupported() else self._plan_lap()
        self._held = {ip: until for ip, until in self._held.items() if self._now() < until and self._awaits_rules(ip)}
        if self._has_plan:
            # A new Service can wait, and so can an IP that has moved between other nodes, and shares of which more follow.
            has_all_shares = self._has_new_shares and not self._has_backlog
            is_urgent = bool(self._held) or has_all_shares or replace(before, ips={}) != replace(self._lap, ips={})
            self.tables.want(self._lap, is_urgent=is_urgent)
            self._has_new_shares &= self._has_backlog

        drains = not self._has_plan or bool(self.drains.counts)
        facts = replace(self.tunnel.state.steering_facts, drains=drains)
        self._publish(self.problems.steers(), facts)
        self._move_readiness.update(world, self.tunnel.state)

    def _plan_lap(self) -> Lap:
        world = self._world
        cluster = world.cluster
        now = self._now()
        if self._histories[0] != self.ips.version:
            self._histories = (self.ips.version, dict(self.ips.by_ip))
        ips = self._histories[1]
        order = self._nodes.order(
            cluster,
            self.tunnel.state,
            now,
            cut_off=self.is_cut_off(),
            asks_all=now < self._asks_all_until or bool(cluster.config.peers),
            router_waits=bool(self._waiting_routers),
        )
        disowned = self._own_faults.disowned(world, ips, now, conntrack_full=self._conntrack_full)
        return Lap(ips, order, disowned, _node_ips(cluster), listens=self._peers.is_alone())

    def _awaits_rules(self, address: IPAddress) -> bool:
        """Return whether rules are on their way without which an IP's packets could miss their connections."""
        if self.problems.unsupported() or self.tables.job.problem:
            return False
        loaded = self.tables.loaded
        if loaded is None or address not in loaded.ips:
            return True
        order = self._lap.order
        return not (order.reachable <= loaded.order.reachable and set(order.udp) <= set(loaded.order.udp))

    def wake_at(self) -> float | None:
        """Return when the next step() is due."""
        times = (self._nodes.wake_at, self._own_faults.wake_at, self._asks_all_until, *self._held.values())
        return min((at for at in times if self._now() < at < math.inf), default=None)

    def report(self) -> None:
        """Pass the number of draining connections to the log, Events and metrics."""
        self._reporter.draining(self.drains.counts)

    async def stop(self, *, replaced: bool, uninstalled: bool) -> None:
        """Remove the rules and the tunnel, unless a speaker follows, or other nodes may have to reach connections here."""
        self.tables.unsettle(self.ips.by_ip)  # Nobody will tell the rules of the next moves.
        may_be_asked = bool(self.tunnel.state.open_to) and self.drains.has_served
        remove = uninstalled or not (replaced or may_be_asked)
        await self.tables.close(remove=remove)
        await self.tunnel.device.close(remove=remove)


def _eligibility_of(node: NodeName, cluster: Cluster) -> object:
    """Return what decides, besides the Services, whether a node advertises routes."""
    health = cluster.health.get(node)
    return cluster.config, cluster.nodes.get(node), health and health.faults


@lru_cache(maxsize=1)  # A Cluster is compared by identity.
def _node_ips(cluster: Cluster) -> frozenset[IPAddress]:
    reports = filter(None, map(cluster.last_health, cluster.nodes))
    reported = frozenset(own.ip for health in reports for own in health.addresses)
    return reported.union(*(node.addresses for node in cluster.nodes.values()))
