"""Classifies BFD packets in the kernel, so that routine keepalives do not wake the process.

Nearly all packets of an established session only say that it is still up. Waking for each would dominate the cost of BFD, so
they queue in a separate socket (sockets.py) until engine.py wakes anyway. State changes, Poll and Final are urgent. So is every
packet without an established session, which keeps foreign hosts from filling the routine socket.

program() builds the filter. A routine packet is read late, but the detection time must count from its arrival.
ArrivalClock derives that moment from the timestamp that the kernel gave the packet.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from metallb_py.kernel.packets.bpf import AND, JUMP_EQUAL, LOAD_BYTE, LOAD_WORD, RETURN, Instruction

URGENT: Final = 0
ROUTINE: Final = 1
"""The program's return value: the index of a socket in the SO_REUSEPORT group."""
MAX_SESSIONS: Final = 100
"""The most sessions whose keepalives the filter treats as routine.

The packets of any further sessions are urgent, because the routine socket's buffer is limited.
"""
_STATE_OFFSET: Final = 1
_YOUR_DISCRIMINATOR_OFFSET: Final = 8
_STATE_POLL_FINAL_MASK: Final = 0xF0
_STILL_UP: Final = 0xC0
"""State Up, with neither Poll nor Final."""


def program(up: Iterable[int]) -> list[Instruction]:
    """Return the classic BPF program that classifies packets, given the local discriminators of established sessions.

    The kernel runs it on the payload of each datagram. A packet too short for a load counts as urgent.
    """
    # The two middle numbers of a jump say how many instructions to skip if equal, and if not.
    instructions = [
        Instruction(LOAD_BYTE, 0, 0, _STATE_OFFSET),
        Instruction(AND, 0, 0, _STATE_POLL_FINAL_MASK),
        Instruction(JUMP_EQUAL, 1, 0, _STILL_UP),
        Instruction(RETURN, 0, 0, URGENT),
        Instruction(LOAD_WORD, 0, 0, _YOUR_DISCRIMINATOR_OFFSET),
    ]
    for discriminator in islice(up, MAX_SESSIONS):
        instructions.append(Instruction(JUMP_EQUAL, 0, 1, discriminator))
        instructions.append(Instruction(RETURN, 0, 0, ROUTINE))
    instructions.append(Instruction(RETURN, 0, 0, URGENT))
    return instructions


class ArrivalClock:
    """Converts the kernel's wall-clock timestamps to the monotonic clock.

    The wall clock may have been stepped since a packet arrived. The later of the two possible times is used, so that a clock
    step never looks like a path failure.
    """

    def __init__(self, now: float, wall: float) -> None:
        """Measure the initial offset between the two clocks.

        `now` and `wall` are the same moment on the monotonic clock and on the wall clock.
        """
        self._offset = now - wall
        self._previous_offset = self._offset
        self._now = now

    def sync(self, now: float, wall: float) -> None:
        """Measure the offset between the clocks; call this before converting each batch of timestamps."""
        self._now = now
        self._previous_offset = self._offset
        self._offset = now - wall

    def arrival_time(self, wall_timestamp: float) -> float:
        """Return the monotonic arrival time; valid for packets that arrived since the previous sync()."""
        latest_arrival = wall_timestamp + max(self._offset, self._previous_offset)
        return min(self._now, latest_arrival)
