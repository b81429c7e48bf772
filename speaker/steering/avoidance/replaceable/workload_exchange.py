"""Lets speakers share their samples of workloads (workloads.py), so that Pods are read once, not once per node.

A *sample* is what a speaker has learnt about a workload by reading one of its Pods, such as whether it is stateless.
With 2,000 workloads and 100 nodes, a new speaker would need over an hour at its share of the rate limit. So a speaker with a
*backlog* of unread workloads asks another speaker for its samples, over memberlist, once per round.

The speakers that take part say so in their health reports. They form a tree in the order of their names, and each asks its
parent. The root is the *leader*. It asks the second speaker once, and then reads the rest from the API server at a higher rate.
Nothing depends on an answer, because every speaker also goes on reading at its own slow rate.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

import msgspec

from config.model import NodeName, ServiceKey
from speaker.gossip.messages import SamplesAnswer, SamplesQuery
from speaker.health.reports.exchange import HealthExchange
from speaker.steering.avoidance.replaceable.workloads import Workloads

ROUND_S: Final = 1.0
"""The time between two queries of a speaker with a backlog."""
CHILDREN: Final = 8
"""The children of each speaker in the tree. A thousand speakers are then at most four rounds behind their leader."""


class WorkloadExchange:
    """Asks another speaker for the samples that this one lacks, and answers such queries.

    Call reset() when a backlog begins, and ask() every ROUND_S while it lasts. `speaker_count` returns the number of running
    speaker Pods, whether they are members or not.
    """

    def __init__(self, health: HealthExchange, workloads: Workloads, speaker_count: Callable[[], int]) -> None:
        self.leader_share = 0.0
        """The share of the leader's rate limit that this speaker may use: 0 unless it is the leader, and usually 1 if it is.

        In a network partition each side has a leader, whose share is its side's fraction of all speakers.
        """
        self.listeners: list[Callable[[Collection[ServiceKey]], None]] = []
        """Called with the Services whose samples have arrived."""
        self._health = health
        self._membership = health.membership
        self._workloads = workloads
        self._speaker_count = speaker_count
        self._has_asked = False
        health.update(shares_workloads=True)

    def reset(self) -> None:
        """Begin a new backlog. The root asks another speaker before it reads as the leader again."""
        self.leader_share = 0.0
        self._has_asked = False

    def ask(self) -> None:
        """Ask for the samples of the unread Services, and find out whether this speaker is the leader."""
        if not self._membership.joined.is_set():
            return
        me = self._health.me
        members = self._membership.peers.members
        speakers = sorted([me, *filter(self._takes_part, members)])
        position = speakers.index(me)
        is_root = position == 0
        if len(speakers) > 1:
            parent_position = (position - 1) // CHILDREN
            recipient = speakers[1] if is_root else speakers[parent_position]
            self._send(recipient, SamplesQuery(me, list(self._workloads.unread)))

        # The root waits one round for the answer, which after its own restart leaves it nothing to read.
        if is_root and self._has_asked:
            member_count = len(members) + 1
            self.leader_share = member_count / max(member_count, self._speaker_count())
        else:
            self.leader_share = 0.0
        self._has_asked = True

    def _takes_part(self, node: NodeName) -> bool:
        report = self._health.reports.get(node)
        return report is not None and report.shares_workloads

    def _send(self, node: NodeName, message: SamplesQuery | SamplesAnswer) -> None:
        self._membership.send_to_node(node, msgspec.json.encode(message), reliably=True)

    def receive(self, message: SamplesQuery | SamplesAnswer) -> None:
        """Adopt the samples of an answer, or answer a query."""
        if isinstance(message, SamplesAnswer):
            adopted = self._workloads.adopt(message.samples)
            for listener in self.listeners:
                listener(adopted)
        elif samples := self._workloads.samples.export(message.services):
            self._send(message.node, SamplesAnswer(samples))
