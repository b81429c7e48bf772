"""Runs this node's preempt delay (preempt.py), and publishes it in the health report."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final

from config.model import NodeName
from memberlist.effects import Member
from metallb_py.kernel.timer import Timer
from metallb_py.telemetry.log import get_logger
from speaker.decide.health import LAST_PLACE, UNKNOWN_END, PreemptDelay, PreemptState, has_stayed
from speaker.gossip.joining import JOIN_WAIT_MAX_S
from speaker.health.damping import HOLD_DOWN_MAX_S
from speaker.health.link.reliability import Reliability
from speaker.health.preempt_delay.dropouts import Dropouts
from speaker.health.preempt_delay.predecessors import Predecessors, ran_since_boot
from speaker.health.preempt_delay.preempt import PreemptTimer
from speaker.health.reports import messages, report
from speaker.health.reports.exchange import HealthExchange
from speaker.health.service_proxy.boot import STARTING

_AWAY_POLL_S: Final = 1.0


class PreemptRunner:
    """Runs the delay before this node takes IPs back after a boot or repeated outages.

    Call update() with each snapshot, and after each change of the `link`.
    """

    def __init__(
        self,
        exchange: HealthExchange,
        link: Reliability,
        delay_s: float,
        *,
        has_just_booted: bool,
        uptime_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._exchange = exchange
        self._membership = exchange.membership
        self._link = link
        self._delay_s = delay_s
        self._uptime_s = uptime_s
        self._predecessors = Predecessors()
        self._now = asyncio.get_running_loop().time
        self._delay = PreemptTimer(delay_s, has_just_booted=has_just_booted)
        self._dropouts = Dropouts(self._membership.peers)
        self._covers_routes = has_just_booted
        self._place = LAST_PLACE  # This node's position among the waiting nodes, in the order in which they began to wait.
        self._knows_predecessor = False
        self._expects_others_until = self._now() + JOIN_WAIT_MAX_S
        self._published: tuple[PreemptState | None, float, bool] = (None, math.inf, False)
        self._timer = Timer(self.update)
        self._publish()

    def member_missed(self, member: Member) -> None:
        """Record that a member was out of touch, which may have been this node's fault."""
        self._dropouts.on_member_missed(NodeName(member.name), self._now())

    def keep_for_successor(self, member: Member) -> None:
        """Remember the preempt delay of a member that has left, for the next speaker on its node."""
        self._predecessors.on_left(NodeName(member.name), report.decode(member.meta), self._now())

    def member_joined(self, member: Member) -> None:
        """Tell a new member when its predecessor left."""
        node = NodeName(member.name)
        message = self._predecessors.on_joined(node, self._exchange.reports.get(node), self._now())
        if message is not None:
            self._exchange.send(node, message)

    def inherit(self, message: messages.PredecessorLeft) -> None:
        """Resume the delay of this node's previous speaker, unless the node has booted since."""
        if ran_since_boot(message, self._uptime_s()):
            self._resume(message.preempt_delay, self._now())
            self.update()

    def declared_dead(self) -> None:
        """Count a dropout if this node's own outage made a member declare it dead."""
        now = self._now()
        if self._dropouts.is_dropout(now):
            self._delay.on_dropout(now)
            # Not from within memberlist, but before the reconcile loop announces this node's old IPs again.
            asyncio.get_running_loop().call_soon(self.update)

    def update(self) -> None:
        """Update the preempt delay from the members, the link and the time."""
        now = self._now()
        self._predecessors.expire(now)
        self._dropouts.update(
            now,
            has_carrier=self._link.memberlist_has_carrier,
            router_is_silent=self._link.router_is_silent,
            hears_nobody=self._membership.is_cut_off(now),
        )
        if self._dropouts.is_away:
            self._delay.on_dropout(now)
        others_stayed = any(has_stayed(other.preempt_delay) for other in self._exchange.others())
        is_ready = self._delay.state is not PreemptState.BOOTING or self._is_ready(now)
        self._delay.update(now, is_ready=is_ready, others_stayed=others_stayed)
        self._follow_routers(now)
        self._publish()
        self._timer.set(now + _AWAY_POLL_S if self._dropouts.is_away else self._delay.wake_at)
        if not is_ready and now < self._expects_others_until:
            self._timer.no_later_than(self._expects_others_until)

    def _follow_routers(self, now: float) -> None:
        """Extend the delay to BGP routes if a session has ended, or a router was silent and other nodes kept serving."""
        own = self._exchange.reports[self._exchange.me]
        self._dropouts.follow_sessions(own.peers_down if own else (), now)
        state = self._delay.state
        if state in {None, PreemptState.WAIVED}:
            self._covers_routes = False
        elif self._dropouts.has_lost_session(now):
            self._covers_routes = True
        elif state is PreemptState.AFTER_DROPOUTS:
            self._covers_routes |= self._dropouts.has_missed_router(now)

    def _is_ready(self, now: float) -> bool:
        speakers = self._exchange.speakers
        own = speakers.health.get(self._exchange.me)
        waits_for_proxy = own is not None and STARTING in own.faults
        # The wait to join may end before any other speaker is met. Only such a meeting shows whether the others kept serving.
        has_met_nobody = bool(speakers.unreached) and len(self._membership.peers.names) == 1
        expects_others = has_met_nobody and now < self._expects_others_until
        return not speakers.join_wait and not waits_for_proxy and not expects_others

    def _resume(self, last: PreemptDelay | None, now: float) -> None:
        if self._knows_predecessor:
            return
        self._knows_predecessor = True
        if last is None:
            self._delay.resume(None, math.inf)
        elif last.ends_at != UNKNOWN_END:
            longest_s = self._delay_s
            if last.state is PreemptState.AFTER_DROPOUTS:
                longest_s = max(longest_s, HOLD_DOWN_MAX_S)
            left_s = min(last.ends_at - time.time(), longest_s)  # The clock may have been set back.
            self._delay.resume(last.state, now + left_s)
            self._covers_routes = last.covers_routes
            self._place = last.place

    def _next_place(self) -> int:
        delays = filter(None, (other.preempt_delay for other in self._exchange.others()))
        taken = [delay.place for delay in delays if delay.place < LAST_PLACE]
        return 1 + max(taken, default=0)

    def _publish(self) -> None:
        state = self._delay.state
        ends_at = self._delay.ends_at
        if (state, ends_at, self._covers_routes) == self._published:
            return
        state_before, *_ = self._published
        self._published = (state, ends_at, self._covers_routes)
        if ends_at == math.inf:
            self._place = LAST_PLACE
        elif self._place == LAST_PLACE:
            self._place = self._next_place()
        log = get_logger("health")
        if state is None:
            delay = None
            if state_before is not PreemptState.WAIVED:
                log.info("preempt_delay_ended")
        elif ends_at == math.inf:
            delay = PreemptDelay(state, UNKNOWN_END, self._covers_routes)
        else:
            left_s = ends_at - self._now()
            delay = PreemptDelay(state, round(time.time() + left_s), self._covers_routes, self._place)
            log.info("preempt_delay", state=state.name.lower(), seconds=round(left_s))
        self._exchange.update(preempt_delay=delay)
