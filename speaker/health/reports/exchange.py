"""Publishes this speaker's health report through memberlist, and collects the reports of the others."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import replace

import msgspec

from config.model import NodeName
from memberlist.effects import Member
from metallb_py.kernel.timer import Timer
from speaker.decide.health import Rules
from speaker.decide.world import Speakers
from speaker.gossip.membership import Membership
from speaker.health.damping import CommonFaults
from speaker.health.reports import messages, report
from speaker.health.reports.report import HealthReport
from speaker.health.reports.session_relay import SessionRelay


class HealthExchange:
    """Wraps Membership: `speakers` also has the nodes' health."""

    def __init__(self, me: NodeName, membership: Membership, dirty: asyncio.Event) -> None:
        self.me = me
        self.reports: dict[NodeName, HealthReport | None] = {}
        self.predecessor: HealthReport | None = None
        """The last report of this node's previous speaker, from a peer that saw it leave."""
        self._relay = SessionRelay()
        self.membership = membership
        self._dirty = dirty
        # The others may see this report before the BGP resources are read.
        self._own = HealthReport(rules=Rules.FULL, bgp_starting=True, med=None)
        self._derived_from: Speakers | None = None
        self._speakers = Speakers()
        self._common = CommonFaults()
        self._timer = Timer(self._invalidate)
        self._publish()

    @property
    def speakers(self) -> Speakers:
        """The current memberlist members with their health; the same object as before if nothing has changed."""
        plain = self.membership.speakers
        if plain is not self._derived_from:
            now = asyncio.get_running_loop().time()
            published = report.cluster_health(plain.members or (), self.reports)
            health = self._common.apply(published, now)
            self.membership.peers.follow_sessions(health)
            health = self.membership.peers.with_earlier_sessions(health)
            self._timer.set(self._common.wake_at())
            self._derived_from = plain
            # With fixed memberlist timings, a member's metadata lacks our marker. Its report proves that it runs metallb-py.
            self._speakers = replace(plain, health=health, all_ours=True) if health else plain
        return self._speakers

    def others(self) -> Iterator[HealthReport]:
        """Yield the reports of the other members."""
        reports = (published for node, published in self.reports.items() if node != self.me)
        return (published for published in reports if published is not None)

    def update(self, **fields: object) -> None:
        """Change fields of this speaker's report."""
        own = msgspec.structs.replace(self._own, **fields)
        if own != self._own:
            self._own = own
            self._publish()

    def send(self, node: NodeName, message: messages.Message, *, reliably: bool = False) -> None:
        """Send a message to a node, if it is a member."""
        self.membership.send_to_node(node, messages.encode(self.me, message), reliably=reliably)

    def _publish(self) -> None:
        meta = report.encode(self._own)
        self._learn(self.me, meta)  # encode() may shorten the report, and this node must elect by the version that others see.
        self.membership.set_meta(meta)

    def _learn(self, node: NodeName, meta: bytes) -> None:
        self.reports[node] = report.decode(meta)
        self._invalidate()

    def _invalidate(self) -> None:
        self._derived_from = None
        self._dirty.set()

    def learn(self, member: Member) -> None:
        """Store a member's report."""
        self._learn(NodeName(member.name), member.meta)

    def forget(self, member: Member) -> None:
        """Drop the report of a member that is gone."""
        self.reports.pop(NodeName(member.name), None)

    def keep_for_successor(self, member: Member) -> None:
        """Set the report of a member that has left aside, for the next speaker on its node."""
        self.forget(member)
        self._relay.on_left(NodeName(member.name), member.meta, asyncio.get_running_loop().time())

    def member_joined(self, member: Member) -> None:
        """Store a new member's report, and send it that of its predecessor."""
        self.learn(member)
        node = NodeName(member.name)
        message = self._relay.on_joined(node, asyncio.get_running_loop().time())
        if message is not None:
            self.send(node, message)

    def inherit(self, message: messages.PredecessorReport) -> None:
        """Store the last report of this node's previous speaker."""
        self.predecessor = report.decode(message.meta)
        self._dirty.set()  # This speaker's own report must pass on which sessions it waits for.
