"""Ten sessions of 100 ms times 3 between two CPU-starved processes, for half a minute of virtual time.

The delays here are those of real processes beside busy loops: gaps of up to 0.13 s between packets.
"""

from __future__ import annotations

import random
from collections import deque
from ipaddress import ip_address

from config.model import IPAddress
from speaker.bfd.hub import SINGLE_HOP_PORT, TTL, BfdPath, Datagram, Hub, HubEffect, SessionConfig, Transmit
from speaker.bfd.kernel_filter import ROUTINE
from speaker.bfd.packet import SessionState
from speaker.bfd.session import Timers
from tests.unit.speaker.bfd.packets import sorted_by

TIMERS = Timers(desired_min_tx_us=100_000, required_min_rx_us=100_000)
LATE_S, SELDOM_LATER_S = 0.02, 0.06


class Process:
    """One end of all sessions, as engine.py is.

    It runs late, and routine packets do not wake it. It reads what arrived, and only then lets time run out.
    """

    def __init__(self, seed: int, paths: list[tuple[IPAddress, IPAddress]]) -> None:
        self.chance = random.Random(seed)  # noqa: S311  (repeatable)
        self.hub = Hub(self.chance.random, lambda: self.chance.getrandbits(32))
        self.hub.apply([SessionConfig(BfdPath(peer, local=local), TIMERS) for local, peer in paths], 0.0)
        self.routine: deque[tuple[Datagram, float]] = deque()
        self.urgent: deque[Datagram] = deque()
        self.runs_at = self.stalled_until = 0.0

    def schedule(self, now: float) -> None:
        """Set its next run: when a timer is due or a packet has arrived, plus the scheduling delay."""
        at = now if self.urgent else self.hub.wake_at() or now
        self.runs_at = max(at, now, self.stalled_until) + self.chance.random() * (
            SELDOM_LATER_S if self.chance.random() < 0.01 else LATE_S
        )

    def take(self, datagram: Datagram, now: float) -> None:
        up = [session.discriminator for session in self.hub.sessions.values() if session.state is SessionState.UP]
        if sorted_by(up, datagram.data) == ROUTINE:
            self.routine.append((datagram, now))
        else:
            self.urgent.append(datagram)

    def run(self, now: float) -> list[HubEffect]:
        effects: list[HubEffect] = []
        while self.routine:
            effects += self.hub.receive(*self.routine.popleft())
        while self.urgent:
            effects += self.hub.receive(self.urgent.popleft(), now)
        return effects + self.hub.tick(now)

    def downs(self) -> int:
        return sum(stats.downs for stats in self.hub.stats.values())

    def up(self) -> int:
        return sum(session.state is SessionState.UP for session in self.hub.sessions.values())


def play(minutes: float, *, stalled_s: float = 0.0) -> tuple[Process, Process]:
    """Run both; the first gets no CPU for a while in the middle."""
    paths = [(ip_address(f"192.0.2.{10 + number}"), ip_address(f"192.0.2.{110 + number}")) for number in range(10)]
    one, other = Process(1, paths), Process(2, [(peer, local) for local, peer in paths])
    now, stall_at = 0.0, 30.0 * minutes
    while now < 60 * minutes:
        running, waiting = (one, other) if one.runs_at <= other.runs_at else (other, one)
        now = running.runs_at
        if stalled_s and running is one and now >= stall_at:
            one.runs_at = one.stalled_until = now + stalled_s
            stalled_s = 0.0
            continue
        for effect in running.run(now):
            if isinstance(effect, Transmit):
                source = effect.path.local
                assert source is not None
                waiting.take(Datagram(effect.data, source, effect.path.peer, SINGLE_HOP_PORT, TTL, "eth0"), now)
        running.schedule(now)
        if waiting.urgent and waiting.runs_at > now + LATE_S:
            waiting.schedule(now)
    return one, other


def test_no_session_goes_down_while_the_machine_is_busy() -> None:
    one, other = play(minutes=0.5)
    assert (one.up(), other.up()) == (10, 10)
    assert (one.downs(), other.downs()) == (0, 0)


def test_stall_beyond_the_detection_time_drops_sessions() -> None:
    one, other = play(minutes=0.5, stalled_s=0.5)
    assert other.downs() == 10
    assert (one.up(), other.up()) == (10, 10)
