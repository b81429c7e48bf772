"""Turns desired routes into ExaBGP commands, and tracks what each neighbor was sent (its Adj-RIB-Out).

No I/O: methods return effects, which supervisor.py carries out. Each neighbor has a NeighborState (bgp/state.py),
whose `sent` routes must come to match its `desired` ones. A changed prefix normally takes three steps:

1. want() marks it `dirty`, and queues its neighbor.
2. _issue_commands() announces or withdraws it, and updates `sent` at once. It is now `in_flight`.
3. ExaBGP acknowledges the command, which makes room for further ones.

There are three detours:

    deferred    it changed again in flight; it waits for step 3, or ExaBGP might reorder the two changes
    retry_at    ExaBGP rejected its command; it becomes dirty again after a backoff
    uncertain   the router may or may not have it, so it is announced or withdrawn once more

A prefix becomes uncertain when its command is rejected, or when the session is re-established,
because ExaBGP may then replay old routes. A neighbor that is down gets no commands.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from itertools import chain, islice
from typing import Final

import msgspec
from msgspec.structs import replace

from speaker.bgp.exabgp import api
from speaker.bgp.model import Neighbor, NeighborKey, PeerNotification, PeerOpen, Prefix, Route
from speaker.bgp.state import NeighborState, Routes

MAX_QUEUED_STEPS: Final = 150
"""How much unacknowledged work ExaBGP may have. A command costs one step per prefix, plus one.

ExaBGP runs 50 steps per iteration of its loop, and then sleeps for 0.07 s unless another command
has arrived. So we queue only three full commands (api.PREFIXES_PER_LINE), and hold back the rest.
Each iteration then acknowledges a command, and the one that we send in return keeps ExaBGP awake.
"""
RETRY_S: Final = (1.0, 2.0, 5.0, 15.0, 60.0)
"""The backoff before each retry of a rejected prefix."""
GRACEFUL_SHUTDOWN_S: Final = 0.2
"""How long a route is tagged GRACEFUL_SHUTDOWN (RFC 8326) before its withdrawal; FRR needs 0.07 s to react."""


class Command(msgspec.Struct, frozen=True):
    """Effect: write this line to ExaBGP."""

    line: str


class SessionUp(msgspec.Struct, frozen=True):
    """Effect: a session is established."""

    neighbor: Neighbor


class SessionDown(msgspec.Struct, frozen=True):
    """Effect: a session is lost; `reason` is ExaBGP's text."""

    neighbor: Neighbor
    reason: str


class Rejected(msgspec.Struct, frozen=True):
    """Effect: ExaBGP rejected a command for these prefixes; they will be retried."""

    neighbor: Neighbor
    prefixes: tuple[Prefix, ...]


Effect = Command | SessionUp | SessionDown | Rejected


class _PendingCommand(msgspec.Struct, frozen=True):
    """A command that waits for its acknowledgement."""

    state: NeighborState
    prefixes: tuple[Prefix, ...]

    @property
    def steps(self) -> int:
        """How much of ExaBGP's queue this command takes, counted against MAX_QUEUED_STEPS."""
        return 1 + len(self.prefixes)


class _UpdateBatch(msgspec.Struct, frozen=True):
    """The next changes to send to one neighbor."""

    withdraw: list[Prefix]
    announce: dict[Prefix, Route]


class ExaBgpSessions:
    """The sessions of one ExaBGP.

    Pass in the desired routes with want(), and ExaBGP's output with handle(). Call tick() at the
    time that wake_at() returns, and started() and stopped() when ExaBGP starts and exits.
    """

    def __init__(self) -> None:
        self.states: dict[NeighborKey, NeighborState] = {}
        self._removed: dict[NeighborKey, NeighborState] = {}
        """The states of removed neighbors, kept in case they are added again.

        ExaBGP may then still have the session, or may replay its old routes.
        """
        self._pending: deque[_PendingCommand] = deque()
        """The unacknowledged commands of all neighbors. ExaBGP acknowledges them in this order."""
        self._queued_steps = 0
        self._running = False
        self._paused = False
        self.complete = True
        """Whether the desired routes are complete. End-of-RIB is not sent until they are."""
        self._neighbor_queue: dict[NeighborKey, None] = {}
        """The neighbors that may need commands, as an ordered set."""
        self.ending: list[NeighborState] = []
        """The sessions whose routes leave() withdraws."""

    @property
    def idle(self) -> bool:
        """Whether every command has been acknowledged."""
        return not self._pending

    def want(
        self,
        neighbors: Iterable[Neighbor],
        routes: Mapping[NeighborKey, Routes],
        touched: Collection[Prefix] | None = None,
        *,
        graceful_until: float | None = None,
        complete: bool = True,
    ) -> list[Effect]:
        """Set the desired neighbors and routes, and return the ExaBGP commands to send.

        `complete` says that all initial routes are among them.
        A caller that edits its route tables in place can list the changed prefixes in `touched`, so
        that only those are compared. Until `graceful_until`, the routes that this call removes are
        tagged GRACEFUL_SHUTDOWN instead of withdrawn.
        """
        self.complete = complete
        by_key = {neighbor.key: neighbor for neighbor in neighbors}
        for key in self.states.keys() - by_key.keys():
            removed = self.states.pop(key)
            removed.desired = {}
            self._removed[key] = removed
            self._neighbor_queue.pop(key, None)

        for key, neighbor in by_key.items():
            desired = routes.get(key, {})
            state = self._ensure_state(neighbor, desired)
            edited_in_place = state.desired is desired
            state.neighbor = neighbor
            state.desired = desired
            if edited_in_place and touched is not None:
                state.update_draining(touched, graceful_until)
                self._mark_dirty(state, touched)
            else:
                state.update_draining(state.sent, graceful_until)
                self._mark_all_dirty(state)
        return self._issue_commands()

    def _ensure_state(self, neighbor: Neighbor, desired: Routes) -> NeighborState:
        """Return a neighbor's state: the current one, the one from before its removal, or a new one."""
        key = neighbor.key
        if key in self._removed:
            self.states[key] = self._removed.pop(key)
        elif key not in self.states:
            self.states[key] = NeighborState(neighbor, desired)
        return self.states[key]

    def _mark_dirty(self, state: NeighborState, prefixes: Iterable[Prefix]) -> None:
        state.dirty |= dict.fromkeys(prefixes)
        self._enqueue(state)

    def _mark_all_dirty(self, state: NeighborState) -> None:
        uncertain = sorted(state.uncertain, key=str)
        self._mark_dirty(state, [*state.sent, *uncertain, *state.desired])

    def _is_removed(self, state: NeighborState) -> bool:
        return state.neighbor.key not in self.states

    def _enqueue(self, state: NeighborState) -> None:
        """Queue a neighbor for processing, unless it was removed."""
        if not self._is_removed(state):
            self._neighbor_queue[state.neighbor.key] = None

    def leave(self, now: float, *, restarting: bool = True) -> list[Effect]:
        """Start withdrawing all routes gracefully; `left` says when that is done.

        If the speaker is `restarting`, routers with graceful restart keep their routes.
        """
        self.ending = []
        for state in self.states.values():
            if restarting and state.keeps_routes:
                continue
            self.ending.append(state)
            state.desired = {}
            state.update_draining(state.sent, now + GRACEFUL_SHUTDOWN_S)
            self._mark_all_dirty(state)
        return self._issue_commands()

    @property
    def left(self) -> bool:
        """Whether ExaBGP has acknowledged all route withdrawals of the shutdown."""
        for state in self.ending:
            may_have_routes = state.sent or state.uncertain or state.unacknowledged
            if state.up and may_have_routes:
                return False
        return True

    def started(self) -> None:
        """Reset for a new ExaBGP process: no session is up and nothing has been advertised."""
        self._pending.clear()
        self._removed.clear()
        self._queued_steps = 0
        self._running = True
        for state in self.states.values():
            state.up = False
            state.down_reason = ""
            state.unacknowledged = 0
            state.in_flight.clear()
            state.deferred.clear()
            state.sent.clear()
            state.uncertain.clear()

    def stopped(self, reason: str) -> list[Effect]:
        """Record that ExaBGP has exited, which ends all sessions."""
        self._running = False
        self._pending.clear()
        self._queued_steps = 0
        effects: list[Effect] = []
        for state in self.states.values():
            effects += self._went_down(state, reason)
        return effects

    def pause(self) -> None:
        """Issue no commands until resume(), so that supervisor.py can make a request of its own.

        An acknowledgement does not name its command, so the two kinds must not be mixed.
        """
        self._paused = True

    def resume(self) -> list[Effect]:
        """Resume commands after pause()."""
        self._paused = False
        self._neighbor_queue |= dict.fromkeys(self.states)
        return self._issue_commands()

    def reloaded(self) -> list[Effect]:
        """Resend End-of-RIB after a reload, which drops any that ExaBGP had not sent yet.

        A router may be waiting for it before it drops the stale routes of an earlier session.
        """
        for state in self.states.values():
            if state.keeps_routes:  # The session uses graceful restart.
                state.end_of_rib_due = True
                self._enqueue(state)
        return self._issue_commands()

    def handle(self, message: api.Message, now: float) -> list[Effect]:
        """Handle an acknowledgement or event from ExaBGP."""
        if isinstance(message, api.Ack):
            effects = self._acknowledged(done=message.done, now=now)
            return effects + self._issue_commands()
        if isinstance(message, api.Text | api.Other | api.Unreadable):
            return []
        state = self._state_for(message.key)
        if state is None:
            return []

        match message:
            case api.StateChange(up=True):
                state.local = message.key.local
                return self._came_up(state)
            case api.StateChange(reason=reason):
                return self._went_down(state, reason)
            case api.Negotiated():
                state.families = message.families
                state.hold_time_s = message.hold_time_s
                if state.up:
                    self._mark_all_dirty(state)
                    return self._issue_commands()
            case PeerOpen():
                state.peer = message
                state.opening = not state.up
            case PeerNotification():
                state.notification = message
            case api.MessageCounters():
                state.messages.update(message.counts)
        return []

    def _state_for(self, key: NeighborKey) -> NeighborState | None:
        """Return the state of the neighbor that an event is about.

        Without a fixed source address, our key has `local=None`, but events name the address in use.
        """
        any_source = replace(key, local=None)
        for states in (self.states, self._removed):
            state = states.get(key) or states.get(any_source)
            if state is not None:
                return state
        return None

    def _came_up(self, state: NeighborState) -> list[Effect]:
        state.up = True
        state.down_reason = ""
        state.established += 1
        state.opening = False
        state.uncertain |= state.sent.keys()  # ExaBGP may replay the routes of the last session.
        state.sent.clear()
        state.tries.clear()
        state.retry_at.clear()
        state.end_of_rib_due = True
        self._mark_all_dirty(state)
        if self._is_removed(state):
            return []
        return [SessionUp(state.neighbor), *self._issue_commands()]

    def _went_down(self, state: NeighborState, reason: str) -> list[Effect]:
        state.down_reason = reason
        if not state.up:
            return []
        state.up = False
        state.lost_reason = reason
        state.end_of_rib_due = False
        if self._is_removed(state):
            return []
        return [SessionDown(state.neighbor, reason)]

    def _acknowledged(self, *, done: bool, now: float) -> list[Effect]:
        """Complete the oldest pending command; `done` is false if ExaBGP rejected it."""
        if not self._pending:
            return []
        command = self._pending.popleft()
        self._queued_steps -= command.steps
        state = command.state
        state.unacknowledged -= 1
        state.in_flight.difference_update(command.prefixes)

        changed_meanwhile = state.deferred.intersection(command.prefixes)
        if changed_meanwhile:
            state.deferred -= changed_meanwhile
            self._mark_dirty(state, changed_meanwhile)
        if not state.unacknowledged:
            self._enqueue(state)  # End-of-RIB may be waiting for this.

        if not done:
            return self._retry_later(state, command.prefixes, now)
        for prefix in command.prefixes:
            state.tries.pop(prefix, None)
        return []

    def _retry_later(self, state: NeighborState, prefixes: tuple[Prefix, ...], now: float) -> list[Effect]:
        for prefix in prefixes:
            state.sent.pop(prefix, None)
            state.uncertain.add(prefix)
            earlier_tries = state.tries.get(prefix, 0)
            backoff_s = RETRY_S[min(earlier_tries, len(RETRY_S) - 1)]
            state.tries[prefix] = earlier_tries + 1
            state.retry_at[prefix] = now + backoff_s
        if not prefixes or self._is_removed(state):
            return []
        return [Rejected(state.neighbor, prefixes)]

    def wake_at(self) -> float | None:
        """Return when tick() must be called next; None if no timer is set."""
        deadlines: list[float] = []
        for state in self.states.values():
            if state.up:
                deadlines.extend(state.retry_at.values())
            deadlines.extend(islice(state.draining_until.values(), 1))  # The first is the earliest.
        return min(deadlines, default=None)

    def tick(self, now: float) -> list[Effect]:
        """Retry rejected prefixes, and withdraw routes whose graceful shutdown period is over."""
        for state in self.states.values():
            for deadlines in (state.draining_until, state.retry_at):
                due = [prefix for prefix, at in deadlines.items() if at <= now]
                for prefix in due:
                    del deadlines[prefix]
                if due:
                    self._mark_dirty(state, due)
        return self._issue_commands()

    def _issue_commands(self) -> list[Effect]:
        """Issue commands until ExaBGP's queue is full or nothing is left to send."""
        if not self._running or self._paused:
            return []
        effects: list[Effect] = []
        while self._neighbor_queue and self._has_room():
            key = next(iter(self._neighbor_queue))
            del self._neighbor_queue[key]
            state = self.states[key]
            if not state.up:
                continue
            had_room = self._send_updates(state, effects)
            if had_room:
                self._send_end_of_rib_if_due(state, effects)
            else:
                self._enqueue(state)  # At the back, so that the neighbors take turns.
        return effects

    def _has_room(self) -> bool:
        return self._queued_steps < MAX_QUEUED_STEPS

    def _send_updates(self, state: NeighborState, effects: list[Effect]) -> bool:
        """Append the commands for one neighbor to `effects`; return whether ExaBGP had room for all."""
        self._clear_if_nothing_desired(state, effects)
        key = state.neighbor.key
        while state.dirty:  # _next_batch() and record_sent() remove prefixes from it.
            batch = self._next_batch(state)
            withdrawals = api.withdraw(key, batch.withdraw)
            announcements = api.announce(key, batch.announce.values())
            for line, prefixes in chain(withdrawals, announcements):
                if not self._has_room():
                    return False
                effects.append(self._issue(state, line, prefixes))
                for prefix in prefixes:
                    state.record_sent(prefix, batch.announce.get(prefix))  # None for a withdrawal.
        return True

    @staticmethod
    def _next_batch(state: NeighborState) -> _UpdateBatch:
        """Return the next announcements and withdrawals for a neighbor, and dequeue the prefixes that need no command now."""
        batch = _UpdateBatch(withdraw=[], announce={})
        oldest = list(islice(state.dirty, api.PREFIXES_PER_LINE))
        for prefix in oldest:
            if prefix in state.in_flight:
                state.deferred.add(prefix)
                del state.dirty[prefix]
                continue
            if prefix in state.retry_at:
                del state.dirty[prefix]  # tick() marks it again after the backoff.
                continue
            # What the router should have now. While it drains, a removed route is still due, with its tag.
            route = state.due(prefix)
            if route is None and state.router_may_have(prefix):
                batch.withdraw.append(prefix)
            elif route is not None and route != state.sent.get(prefix):
                batch.announce[prefix] = route
            else:
                del state.dirty[prefix]  # The router is up to date.
        return batch

    def _send_end_of_rib_if_due(self, state: NeighborState, effects: list[Effect]) -> None:
        """Append the End-of-RIB commands to `effects`, once all routes have been acknowledged.

        End-of-RIB makes a router drop stale routes, so it must follow all of ours (RFC 4724).
        """
        all_routes_sent = self.complete and not state.unacknowledged and not state.retry_at
        if state.end_of_rib_due and all_routes_sent:
            state.end_of_rib_due = False
            for family in sorted(state.families):
                line = api.end_of_rib(state.neighbor.key, family)
                effects.append(self._issue(state, line, ()))

    def _clear_if_nothing_desired(self, state: NeighborState, effects: list[Effect]) -> None:
        """Withdraw all routes with a single command, which is faster than one for each."""
        must_wait = state.draining_until or state.in_flight
        if state.desired or must_wait:
            return
        advertised = state.sent.keys() | state.uncertain
        prefixes = tuple(prefix for prefix in advertised if prefix not in state.retry_at)
        if len(prefixes) > 1:
            effects.append(self._issue(state, api.clear(state.neighbor.key), prefixes))
            state.sent.clear()
            state.uncertain.clear()

    def _issue(self, state: NeighborState, line: str, prefixes: tuple[Prefix, ...]) -> Command:
        """Record a command as pending, and return the effect that sends it."""
        command = _PendingCommand(state, prefixes)
        self._pending.append(command)
        self._queued_steps += command.steps
        state.in_flight.update(prefixes)
        state.unacknowledged += 1
        state.updates += len(prefixes)
        return Command(line)
