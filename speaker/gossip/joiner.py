"""Joins the memberlist cluster through the other speaker Pods: the I/O around the state machine in joining.py.

A new speaker that knows no members would win every election. So it announces nothing until it is
"released": it has joined, or is alone, or has given up waiting. After that, it defers to any
speakers that it could not join (deferral.py).

This module also reports speakers that respond but share no memberlist key with this one (key_mismatch.py).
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
from metallb_py.telemetry.log_protocol import Logger
from speaker.gossip.deferral import Deferral
from speaker.gossip.joining import Effect, Join, JoinState, ReleaseCause, Released
from speaker.gossip.key_mismatch import KeyMismatches, mismatch_message

PODS_LOGGED_MAX: Final = 16


class Joiner:
    """Runs join attempts. membership.py calls sync() when `wake` is set and at join_state.wake_at().

    Args:
        me: This speaker's node.
        port: The memberlist port of all nodes.
        members: Returns the members, including this one.
        others: Returns the nodes of the other running speaker Pods by IP; None until they are listed.
        on_key_mismatch: Gets the node of a live speaker without a common key, and a message.
        forming: Returns whether the cluster is still forming, so that no member announces yet.
        others_may_be_off: Returns whether the nodes of the other speaker Pods may be without power.
        wake: Is set to request a call of sync().
        dirty: Is set to wake the reconcile loop, when `released` or `deferral` changes.
        log: The speaker's logger.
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
        others_may_be_off: Callable[[], bool],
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
        self._others_may_be_off = others_may_be_off
        self._wake = wake
        self._dirty = dirty
        self._log = log
        self.released = False
        """Whether this speaker may announce. It stays true even if memberlist restarts."""
        self.deferral = Deferral()
        self._logged_join_wait = ""
        self._logged_seeds: set[IPAddress] = set()
        """The seeds (IPs of Pods to join through) that _log_unanswered() need not log again."""
        self._logged_member_count = 0
        self.key_mismatches = KeyMismatches(me)
        self.reset()

    def reset(self) -> None:
        """Forget all join attempts, because memberlist starts or restarts.

        Whether this speaker may announce does not change.
        """
        self.join_state = JoinState(random.Random())  # noqa: S311 - picks Pods, not a secret
        self._listed_pods: Mapping[IPAddress, NodeName] | None = None
        self._listed_as_off = False
        self._last_members: frozenset[NodeName] = frozenset()
        self._was_forming = False
        self._logged_seeds.clear()

    def sync(self, agent: Agent, group: asyncio.TaskGroup) -> None:
        """Update the join state from the members and the speaker Pods, and start the join attempts that are due."""
        now = asyncio.get_running_loop().time()
        effects = self._sync_members(now)
        effects += self._sync_pods(now)
        effects += self.join_state.tick(now)
        self._perform(effects, agent, group)
        self._log_join_wait()

    def defer_if_address_lost(self, address_problem: str) -> None:
        """If this node has lost its address, yield to other speakers' announcements until they are joined again.

        `address_problem` describes the loss. It is empty if there is none.
        """
        if address_problem and self.released:
            self.deferral.expect(_nodes_of(self._others()))
            self._update_deferral()
            if self.deferral.unreached and address_problem != self.deferral.address_problem:
                self.deferral.address_problem = address_problem
                self._dirty.set()

    def release_if_alone(self) -> None:
        """Allow announcements even if memberlist is not running, provided that there is no other speaker."""
        if not self.released and self._others() == {}:  # None would mean that the Pods are not listed yet.
            self._log.info("announcing_allowed", cause=ReleaseCause.ALONE.value, detail="no other speaker Pod is listed")
            self.released = True
            self._dirty.set()

    def _sync_members(self, now: float) -> list[Effect]:
        """Pass the members to the state machine, if they have changed."""
        members = self._members()
        forming = not self.released and self._forming()
        # The set is replaced on every change, so its identity is enough.
        if members is self._last_members and forming == self._was_forming:
            return []
        self._last_members = members
        self._was_forming = forming
        # Only the first few members by name search for missing speakers, or all would call a dead node.
        searchers = heapq.nsmallest(CHECKERS, members)
        return self.join_state.members_changed(members, now, forming=forming, search=self._me in searchers)

    def _sync_pods(self, now: float) -> list[Effect]:
        """Pass the other speaker Pods to the state machine, if they have changed."""
        pods = self._others()
        may_be_off = not self.released and self._others_may_be_off()
        # Testing identity first saves comparing thousands of Pods.
        unchanged = pods is self._listed_pods or pods == self._listed_pods
        if pods is None or (unchanged and may_be_off == self._listed_as_off):
            return []
        self._listed_as_off = may_be_off
        if not unchanged:
            self._note_pods(pods)
        return self.join_state.pods_listed(pods, now, may_be_off=may_be_off)

    def _note_pods(self, pods: Mapping[IPAddress, NodeName]) -> None:
        self._listed_pods = pods
        self._logged_seeds.clear()
        self.key_mismatches.listed(pods)
        if len(pods) <= PODS_LOGGED_MAX:
            self._log.info("speaker_pods_listed", count=len(pods), others=sorted(pods.values()))
        else:
            self._log.info("speaker_pods_listed", count=len(pods))

    def _perform(self, effects: Sequence[Effect], agent: Agent, group: asyncio.TaskGroup) -> None:
        for effect in effects:
            match effect:
                case Join():
                    for seed in effect.seeds:
                        attempt = self._join(seed, effect.limit_s, agent, group)
                        group.create_task(attempt, name=f"join {seed}")
                case Released():
                    self._release(effect)
                case _:
                    assert_never(effect)
        if self.deferral.still_to_join:
            self._update_deferral()

    def _release(self, effect: Released) -> None:
        gave_up = effect.cause is ReleaseCause.NOBODY_ANSWERED
        emit = self._log.warning if gave_up else self._log.info
        emit("announcing_allowed", cause=effect.cause.value, detail=effect.detail)
        if not self.released:  # Only the first release counts. Each reset() leads to another.
            # Start with all speakers. _update_deferral() removes those that are members.
            self.deferral.expect(_nodes_of(self._listed_pods))
        self.released = True
        self._dirty.set()
        self._wake.set()

    def _update_deferral(self) -> None:
        other_key_seen = self.key_mismatches.count > 0
        changed = self.deferral.update(self._members(), self._nodes_with_pods(), other_key_seen=other_key_seen)
        if changed:
            self._dirty.set()

    def _nodes_with_pods(self) -> frozenset[NodeName]:
        """Return the other nodes that have a speaker Pod."""
        # `_listed_pods` is None from reset() to the next sync(), which lasts as long as memberlist has no address.
        return _nodes_of(self._listed_pods or self._others())

    async def _join(self, seed: IPAddress, limit_s: float, agent: Agent, group: asyncio.TaskGroup) -> None:
        """Try to join through the Pod with the IP `seed`, and pass the result to the state machine."""
        answer_count = await agent.join([(str(seed), self._port)], timeout_s=limit_s)
        answered = answer_count > 0
        now = asyncio.get_running_loop().time()
        has_other_key = self.key_mismatches.ended(seed, self._listed_pods or {})
        if not answered and not has_other_key:
            self._log_unanswered(seed)

        # The members come first, because the state machine judges by them whether to contact more Pods.
        effects = self._sync_members(now)
        effects += self.join_state.join_ended(seed, now, answered=answered)
        self._perform(effects, agent, group)
        if not self.join_state.in_progress:
            self._report_key_mismatches()
        self._wake.set()

    def _report_key_mismatches(self) -> None:
        """Report the speakers whose key differs from that of the majority.

        If this speaker is in the minority, it reports only itself.
        """
        members = self._members()
        other_member_count = len(members) - 1
        responding_count = other_member_count + self.key_mismatches.count
        listed_count = len(self._listed_pods or {})
        if not self.released and responding_count < listed_count:
            return  # It is still unknown which key most speakers have.
        for node in self.key_mismatches.take_unreported(members):
            message = mismatch_message(node)
            self._log.warning("speaker_with_other_key", node=node, detail=message)
            # All members log it, but an Event comes only from `node` itself and from the first member by name.
            if self._me in {node, min(members)}:
                self._on_key_mismatch(node, message)

    def _log_join_wait(self) -> None:
        """Log why this speaker must not announce yet, whenever the reason changes."""
        join_wait = "" if self.released else self.join_state.join_wait
        if join_wait and join_wait != self._logged_join_wait:
            self._log.info("announcing_held_back", detail=join_wait)
        self._logged_join_wait = join_wait

    def _log_unanswered(self, seed: IPAddress) -> None:
        """Log an unresponsive Pod once per change of members or Pods. It may be retried four times a second."""
        member_count = len(self._members())
        if member_count != self._logged_member_count:
            self._logged_member_count = member_count
            self._logged_seeds.clear()
        if seed not in self._logged_seeds and len(self._logged_seeds) < PODS_LOGGED_MAX:
            self._logged_seeds.add(seed)
            self._log.info("join_unanswered", seed=str(seed))


def _nodes_of(pods: Mapping[IPAddress, NodeName] | None) -> frozenset[NodeName]:
    if pods is None:
        return frozenset()
    return frozenset(pods.values())
