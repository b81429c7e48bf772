"""The work queue of Services to re-evaluate after a change.

Evaluating thousands of Services at once would block the event loop for longer than memberlist tolerates, so reconcile.py takes
them in batches. Priority goes to Services that a lost node announced (those with recent ARP or NDP requests first), then to
Services that changed, then to those that another change may affect.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide.affected import may_change
from speaker.decide.plan import Decision
from speaker.decide.world import Service

SERVICES_PER_BATCH = 50
"""The most Services to decide in one turn of the event loop. Each Service may cost a few frames, log lines and an Event."""
CANDIDATE_CHECKS_PER_BATCH = 1500
"""Limits Services times candidates: checking and hashing one pair takes a few microseconds."""

_ORPHANED = 0
_CHANGED = 1
_AFFECTED = 2
"""The queues, in order of priority."""


def batch_size(candidates: int) -> int:
    """Return how many Services to evaluate in one turn of the event loop, if each has this many candidates or routes."""
    affordable = CANDIDATE_CHECKS_PER_BATCH // max(1, candidates)
    return min(SERVICES_PER_BATCH, max(1, affordable))


class Changes(msgspec.Struct, frozen=True):
    """What changed since the previous World.

    `services` were added, updated or deleted. `lost` are nodes that are no longer candidates. With `all_services` any decision
    may change; with `own_services`, those that this node won (its interfaces or its permission to announce changed). `touched`
    nodes have returned or may rank differently. With those, `demoted` lists all nodes that may have a penalty (affected.py).
    """

    services: frozenset[ServiceKey] = frozenset()
    lost: frozenset[NodeName] = frozenset()
    all_services: bool = False
    own_services: bool = False
    touched: frozenset[NodeName] = frozenset()
    demoted: frozenset[NodeName] = frozenset()

    def __bool__(self) -> bool:
        return bool(self.services or self.lost or self.all_services or self.own_services or self.touched)


class Backlog:
    """The queue of Services to re-evaluate, with three priorities. A Service is queued once, at the highest that applies."""

    def __init__(self) -> None:
        self._queues: tuple[dict[ServiceKey, None], ...] = ({}, {}, {})
        self._queue_of: dict[ServiceKey, int] = {}

    def __len__(self) -> int:
        return len(self._queue_of)

    def add(
        self,
        changes: Changes,
        decisions: Mapping[ServiceKey, Decision],
        services: Mapping[ServiceKey, Service],
        me: NodeName,
        requested: Sequence[IPAddress] = (),
    ) -> None:
        """Queue the Services that the changes may affect.

        `services` are all existing Services; `requested` are the IPs that clients use, the most important first.
        """
        if changes.lost:
            orphans = [key for key, decision in decisions.items() if decision.winner in changes.lost]
            position = {address: number for number, address in enumerate(requested)}
            if position:
                orphans.sort(key=lambda key: position.get(decisions[key].addresses[0], len(position)))
            self._put(_ORPHANED, orphans)
        self._put(_CHANGED, sorted(changes.services))
        if changes.all_services:
            self._put(_AFFECTED, services)
            return
        if changes.lost:
            ranking_lost = [key for key, decision in decisions.items() if not changes.lost.isdisjoint(decision.ranking)]
            self._put(_AFFECTED, ranking_lost)
        if changes.touched:
            in_doubt = []
            for key, service in services.items():
                decision = decisions.get(key)
                if decision is None or may_change(decision, service, changes.touched, changes.demoted):
                    in_doubt.append(key)
            self._put(_AFFECTED, in_doubt)
        if changes.own_services:
            won = [key for key, decision in decisions.items() if decision.winner == me]
            self._put(_AFFECTED, won)

    def take(self, candidates: int) -> tuple[ServiceKey, ...]:
        """Remove and return the next batch of Services. It is smaller if there are many candidate nodes."""
        size = batch_size(candidates)
        taken: list[ServiceKey] = []
        for queue in self._queues:
            while queue and len(taken) < size:
                key = next(iter(queue))
                del queue[key]
                del self._queue_of[key]
                taken.append(key)
        return tuple(taken)

    def _put(self, priority: int, keys: Iterable[ServiceKey]) -> None:
        for key in keys:
            before = self._queue_of.get(key)
            if before is not None:
                if before <= priority:
                    continue
                del self._queues[before][key]
            self._queue_of[key] = priority
            self._queues[priority][key] = None
