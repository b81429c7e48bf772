"""Lists, in order, all that a speaker does when memberlist reports an event, such as a node's death.

An exception in on_event() would restart memberlist, which calls it. So a reaction only records a fact and wakes a
task, and whatever does more is put off to the next turn of the event loop.
"""

from __future__ import annotations

import asyncio
from functools import partial

import msgspec

from config.model import NodeName
from memberlist import effects
from speaker import gossip_decoder, optional
from speaker.gossip.hosts.api_servers import DeadApiServers
from speaker.gossip.hosts.runner import Hosts
from speaker.gossip.membership import Membership
from speaker.gossip.messages import Findings, SamplesAnswer, SamplesQuery, ShutdownNotice, SpeakerInfo, StickyMessage, Vote
from speaker.health.checks import HealthChecker
from speaker.health.link.reliability import Reliability
from speaker.health.preempt_delay.preempt_runner import PreemptRunner
from speaker.health.reports import messages as health
from speaker.health.reports.exchange import HealthExchange
from speaker.subsystems.context import Tasks
from speaker.subsystems.route_failover import RouteFailover


# No dataclass: since Python 3.15, that would look up `optional.Steering`, and so import it.
class Reactions(msgspec.Struct, frozen=True):
    """Passes memberlist's events and the results of host probes to the parts of a speaker. A part that is off is None."""

    memberlist: Membership
    api_servers: DeadApiServers | None = None
    hosts: Hosts | None = None
    reports: HealthExchange | None = None
    checks: HealthChecker | None = None
    link: Reliability | None = None
    preempt: PreemptRunner | None = None
    steering: optional.Steering | None = None
    workloads: optional.WorkloadExchange | None = None
    route_failover: RouteFailover | None = None
    fast_failover: optional.FastFailover | None = None

    def tasks(self, caches_synced: asyncio.Event) -> Tasks:
        """Return the tasks that call this class, by name. memberlist joins only after `caches_synced` is set."""
        tasks: Tasks = {"gossip": partial(self.memberlist.run, caches_synced, self.on_event)}
        if self.hosts:
            tasks["hosts"] = partial(self.hosts.run, self.on_hosts_changed)
        return tasks

    def on_event(self, event: effects.MemberEvent) -> None:
        """React to an event of memberlist."""
        self.memberlist.record(event)  # A change of the members wakes the reconcile loop, which repeats the elections.
        if self.hosts and self.hosts.enabled:
            self.hosts.follow(event)  # It probes the host of a suspected or lost member, and calls on_hosts_changed().
        elif self.api_servers:
            self.api_servers.wake()

        match event:
            case effects.Suspected(member=member):
                if self.link:
                    self.link.member_missed()
                if self.preempt:
                    self.preempt.member_missed(member)
            case effects.Left(member=member, cause=effects.Cause.FAILED):  # Declared dead.
                if self.reports:
                    self.reports.forget(member)
                if self.link:
                    self.link.member_missed()
                if self.preempt:
                    self.preempt.member_missed(member)
            case effects.Left(member=member):
                if self.reports:
                    self.reports.keep_for_successor(member)
                if self.preempt:
                    self.preempt.keep_for_successor(member)
            case effects.Refuted(member=member):
                if self.link:
                    self.link.member_regained()
                if self.preempt:
                    self.preempt.member_missed(member)
                if self.route_failover:
                    self.route_failover.wake()
                if self.fast_failover:
                    self.fast_failover.forget_votes(member)
            case effects.Joined(member=member):
                was_dead = member.name in self.memberlist.peers.out_of_touch()
                if self.reports:
                    self.reports.member_joined(member)
                if self.link and was_dead:
                    self.link.member_regained()
                if self.preempt and was_dead:
                    self.preempt.member_missed(member)
                if self.preempt:
                    self.preempt.member_joined(member)
                if self.route_failover:
                    self.route_failover.member_joined(member)
                if self.fast_failover:
                    self.fast_failover.member_joined(member)
            case effects.Updated(member=member) if self.reports:
                self.reports.learn(member)
            case effects.PingLost() if self.link:
                self.link.ping_lost(event)
            case effects.Starved() if self.link:
                self.link.starved(event)
            case effects.MessageReceived(payload=data) | effects.UserStateReceived(state=data):
                for line in data.splitlines():
                    self._on_message(gossip_decoder.decode(line))

        self.memberlist.follow(event)  # The partition guard holds takeovers if this node may be the one that is cut off.

    def on_hosts_changed(self) -> None:
        """React after a member is suspected, lost or back, and after each finding about a host."""
        self.memberlist.follow_hosts()
        if self.steering:
            self.steering.step_soon()  # Endpoint avoidance redirects new connections away from a silent host.
        if self.route_failover:
            self.route_failover.wake()
        if self.api_servers:
            self.api_servers.wake()
        if self.fast_failover:
            self.fast_failover.wake()

    def _on_message(self, message: gossip_decoder.Message | None) -> None:
        soon = asyncio.get_running_loop().call_soon
        match message:
            case SpeakerInfo():
                self.memberlist.learn_info(message, self._on_declared_dead)
            case StickyMessage():
                self.memberlist.learn_sticky(message)
            case Findings() | ShutdownNotice() if self.hosts and self.hosts.enabled:
                self.hosts.receive(message)
            case Vote() if self.fast_failover:
                self.fast_failover.receive(message)
            case SamplesQuery() | SamplesAnswer() if self.workloads:
                soon(self.workloads.receive, message)
            case (sender, about_health):  # Only health messages are decoded into a pair.
                soon(self._on_health_message, sender, about_health)

    def _on_health_message(self, sender: NodeName, message: health.Message) -> None:
        match message:
            case health.ProbeFailed() | health.ProbeRequest() | health.ProbePassed() if self.checks:
                self.checks.receive(sender, message)
            case health.LinkQuery() | health.LinkReport() if self.link:
                self.link.receive(sender, message)
            case health.PredecessorLeft() if self.preempt:
                self.preempt.inherit(message)
            case health.PredecessorReport() if self.reports:
                self.reports.inherit(message)

    def _on_declared_dead(self) -> None:
        """React when a member turns out to have declared this speaker dead."""
        if self.preempt:
            self.preempt.declared_dead()
