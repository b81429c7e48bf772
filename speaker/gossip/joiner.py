"""Joins the memberlist cluster through the other speaker Pods: the I/O around the state machine in joining.py.

It also reports speakers that respond but share no memberlist key with this one (key_mismatch.py).
"""

from __future__ import annotations

import asyncio
import heapq
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Final, assert_never

from config.model import IPAddress, NodeName
from memberlist.agent import Agent
from memberlist.safeguards import CHECKERS
from speaker.gossip.joining import Effect, Join, JoinEnded, JoinState, MembersChanged, PodsListed, ReleaseCause, Released
from speaker.gossip.key_mismatch import KeyMismatches, mismatch_message
from telemetry.log_protocol import Logger

PODS_LOGGED_MAX: Final = 16


class Joiner:
    """Runs join attempts. membership.py calls sync() when `wake` is set and at state.wake_at().

    `port` is the memberlist port of all nodes. `members` returns the members, including this one. `others` returns the other
    running speaker Pods by IP, or None until they have been listed. `dirty` is set when this speaker may announce.
    `on_key_mismatch` gets the node of a live speaker without a common key, and a message. `forming` returns whether no member
    announces yet.
    """

    def __init__(
        self,
        me: NodeName,
        port: int,
        members: Callable[[], frozenset[NodeName]],
        others: Callable[[], Mapping[IPAddress, NodeName] | None],
        on_key_mismatch: Callable[[NodeName, str], None],
        *,
        forming: Callable[[], bool],
        wake: asyncio.Event,
        dirty: asyncio.Event,
        log: Logger,
    ) -> None:
        self._me = me
        self._port = port
        self._members = members
        self._others = others
        self._on_key_mismatch = on_key_mismatch
        self._forming = forming
        self._wake = wake
        self._dirty = dirty
        self._log = log
        self.released = False
        """Whether this speaker may announce. It stays true even if memberlist restarts."""
        self.unreached: frozenset[NodeName] = frozenset()
        """The speakers to which this one defers because it could not join them; see admission/split_brain.py."""
        self.lost_address = ""
        """Why they could not be joined, if the cause is this node's own address."""
        self._never_joined: frozenset[NodeName] = frozenset()
        self._logged_join_wait = ""
        self._unanswered: set[IPAddress] = set()
        self._unanswered_among: tuple[int, int] = (0, 0)
        self.key_mismatches = KeyMismatches(me)
        self.reset()

    def reset(self) -> None:
        """Forget all join attempts, for a new agent."""
        self.state = JoinState(random.Random())  # noqa: S311 - picks Pods, not a secret
        self._listed: Mapping[IPAddress, NodeName] | None = None
        self._known = MembersChanged(frozenset())

    def sync(self, agent: Agent, group: asyncio.TaskGroup) -> None:
        """Feed changes to the state machine and carry out its effects."""
        now = asyncio.get_running_loop().time()
        effects = self._sync_members(now)
        others = self._others()
        if others is not None and others is not self._listed and others != self._listed:
            self._listed = others
            self.key_mismatches.listed(others)
            names = {"others": sorted(others.values())} if len(others) <= PODS_LOGGED_MAX else {}
            self._log.info("speaker_pods_listed", count=len(others), **names)
            effects += self.state.handle(PodsListed(others), now)
        self._perform([*effects, *self.state.tick(now)], agent, group)
        join_wait = "" if self.released else self.state.join_wait
        if join_wait and join_wait != self._logged_join_wait:
            self._log.info("announcing_held_back", detail=join_wait)
        self._logged_join_wait = join_wait

    def defer(self, lost_address: str) -> None:
        """While this node's address is lost, defer to each speaker that is no member, until it has been joined again."""
        if lost_address and self.released:
            self._never_joined |= frozenset((self._others() or {}).values())
            self._update_unreached(lost_address)

    def release_if_alone(self) -> None:
        """Allow announcements without an agent, if no other speaker is listed."""
        if not self.released and self._others() == {}:
            self._log.info("announcing_allowed", cause=ReleaseCause.ALONE.value, detail="no other speaker Pod is listed")
            self.released = True
            self._dirty.set()

    def _sync_members(self, now: float) -> list[Effect]:
        members, forming = self._members(), not self.released and self._forming()
        if members is self._known.names and forming == self._known.forming:
            return []
        self._known = MembersChanged(members, forming, search=self._me in heapq.nsmallest(CHECKERS, members))
        return self.state.handle(self._known, now)

    def _perform(self, effects: Sequence[Effect], agent: Agent, group: asyncio.TaskGroup) -> None:
        for effect in effects:
            match effect:
                case Join():
                    for seed in effect.seeds:
                        group.create_task(self._join(seed, effect.limit_s, agent, group), name=f"join {seed}")
                case Released():
                    emit = self._log.warning if effect.cause is ReleaseCause.NOBODY_ANSWERED else self._log.info
                    emit("announcing_allowed", cause=effect.cause.value, detail=effect.detail)
                    if not self.released:
                        self._never_joined = frozenset((self._listed or {}).values())
                    self.released = True
                    self._dirty.set()
                    self._wake.set()
                case _:
                    assert_never(effect)
        if self._never_joined:
            self._update_unreached()

    def _update_unreached(self, lost_address: str = "") -> None:
        """Defer to speakers that ran before this one and were never joined, if they have another key or are no minority.

        A dead node's Pod stays listed, so a majority must not defer to every silent Pod: that would delay each failover.
        """
        members = self._members()
        self._never_joined -= members
        running = self._never_joined.intersection((self._listed or self._others() or {}).values())
        unreached = running if len(running) >= len(members) or self.key_mismatches.count else frozenset()
        lost_address = (lost_address or self.lost_address) if unreached else ""
        if (unreached, lost_address) != (self.unreached, self.lost_address):
            self.unreached, self.lost_address = unreached, lost_address
            self._dirty.set()

    async def _join(self, seed: IPAddress, limit_s: float, agent: Agent, group: asyncio.TaskGroup) -> None:
        answered = await agent.join([(str(seed), self._port)], timeout_s=limit_s)
        now = asyncio.get_running_loop().time()
        if not self.key_mismatches.ended(seed, self._listed or {}) and not answered:
            self._log_unanswered(seed)
        self._perform([*self._sync_members(now), *self.state.handle(JoinEnded(seed, answered=answered > 0), now)], agent, group)
        if not self.state.in_progress:
            self._report_key_mismatches()
        self._wake.set()

    def _report_key_mismatches(self) -> None:
        """Report speakers without a common key, but only after all listed ones were tried: until then the larger side is unknown."""
        present = self._members()
        met = len(present) - 1 + self.key_mismatches.count
        if not self.released and met < len(self._listed or {}):
            return
        for node in self.key_mismatches.take_unreported(present):
            self._log.warning("speaker_with_other_key", node=node, detail=mismatch_message(node))
            if self._me in {node, min(present)}:  # One speaker of the group reports it for all.
                self._on_key_mismatch(node, mismatch_message(node))

    def _log_unanswered(self, seed: IPAddress) -> None:
        """Log unresponsive Pods once per change of members or Pods, because a Pod may be retried four times a second."""
        among = (len(self._members()), id(self._listed))
        if among != self._unanswered_among:
            self._unanswered_among, self._unanswered = among, set()
        if seed not in self._unanswered and len(self._unanswered) < PODS_LOGGED_MAX:
            self._unanswered.add(seed)
            self._log.info("join_unanswered", seed=str(seed))
