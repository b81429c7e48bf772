"""Collects this node's impairments from memberlist's events and the other speakers' messages."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from config.model import NodeName
from memberlist import effects
from memberlist.effects import MemberEvent
from metallb_kernel.timer import Timer
from speaker.health import impairments
from speaker.health.exchange import HealthExchange
from speaker.health.flapping import Flaps, State, Witness
from speaker.health.impairments import Impairment, Kind
from speaker.health.messages import Message, WasLost

MEASUREMENT_LASTS_S: Final = 15.0
"""memberlist repeats a measurement sooner than this, for as long as it holds."""


class Reliability:
    """Calls `on_change` when `impairments` has changed."""

    def __init__(self, exchange: HealthExchange, on_change: Callable[[], None]) -> None:
        self.impairments: Mapping[Kind, Impairment] = {}
        self._exchange = exchange
        self._membership = exchange.membership
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._witness = Witness()
        self._own_flaps = Flaps(self._loop.time())
        self._unlocated_flaps = Flaps(self._loop.time())
        self._lacked_carrier = False
        """Whether this node had no carrier when it last declared a death."""
        self._measured: dict[Kind, tuple[Impairment, float]] = {}
        """Each with the time at which it expires."""
        self._timer = Timer(self._update)
        exchange.on_message.append(self._received)
        self._membership.listeners.append(self._on_event)

    @property
    def ranks_last(self) -> bool:
        """Whether other nodes would serve clients better."""
        return any(impairment.ranks_last for impairment in self.impairments.values())

    def _on_event(self, event: MemberEvent) -> None:
        now = self._loop.time()
        match event:
            case effects.Left(member=member, cause=effects.Cause.FAILED):
                self._lost(NodeName(member.name), now)
                self._timer.set(now)
            case effects.Isolated():
                self._witness.tell_nobody()
            case effects.Joined(member=member):
                node = NodeName(member.name)
                if message := self._witness.returned(node, now):
                    self._exchange.send(node, message, reliably=True)
            case effects.LossMeasured():
                self._record(Kind.PACKET_LOSS, impairments.of_loss(event), now)
            case effects.Starved():
                self._record(Kind.SPEAKER_STARVED, impairments.of_starvation(event), now)

    def _lost(self, node: NodeName, now: float) -> None:
        speakers = self._membership.speakers
        self._lacked_carrier = not speakers.carrier
        self._witness.lost(node, now, remaining=len(speakers.members or ()))
        if speakers.isolation or not speakers.carrier or self.ranks_last:
            self._witness.tell_nobody()

    def _record(self, kind: Kind, impairment: Impairment, now: float) -> None:
        self._measured[kind] = (impairment, now + MEASUREMENT_LASTS_S)
        self._timer.set(now)  # Not from within memberlist, which an exception would stop.

    def _received(self, _sender: NodeName, message: Message) -> None:
        if not isinstance(message, WasLost):
            return
        now = self._loop.time()
        began_at = now - message.lost_s
        is_own = message.confirmed or self._lacked_carrier
        flaps = self._own_flaps if is_own else self._unlocated_flaps
        flaps.outage_ended(began_at, now)
        self._update()

    def _is_silence_own(self) -> bool:
        """With carrier, the others may have died. This node then must not rank last while it could yield an IP to one of them."""
        speakers = self._membership.speakers
        has_lost_all = bool(speakers.isolation) and not self._membership.peers.members
        return has_lost_all or not speakers.carrier

    def _update(self) -> None:
        now = self._loop.time()
        self._own_flaps.update(now, heard_at=self._membership.heard_at(), silence_is_own=self._is_silence_own())
        self._unlocated_flaps.update(now)
        current = {}
        wake_times = [self._own_flaps.wake_at, self._unlocated_flaps.wake_at]
        for kind, (impairment, expires_at) in self._measured.items():
            if now < expires_at:
                current[kind] = impairment
                wake_times.append(expires_at)
        if self._own_flaps.state is State.FLAPPING:
            current[Kind.LINK_FLAPPING] = impairments.OWN_FLAPPING
        elif self._unlocated_flaps.state is State.FLAPPING:
            current[Kind.LINK_FLAPPING] = impairments.UNLOCATED_FLAPPING
        self._timer.set(min((at for at in wake_times if at is not None), default=None))
        if current != self.impairments:
            self.impairments = current
            self._on_change()
