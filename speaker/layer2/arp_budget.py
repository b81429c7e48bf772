"""Limits the ARP frames that a speaker sends of its own accord. A pure state machine.

ARP inspection commonly shuts down a switch port that sends more than 15 in a second. In any second, an interface may send:

    one announcement of each IP    so that no takeover, and no round of repeats, waits for anything else
    SHARED_MIN further frames      for all probes, link tests and other announcements; or one for each IP, if that is more

With five IPs that makes 13, which leaves two for the kernel. Replies and NDP are not limited.
A sender that is refused has sent nothing, and must not take the missing answer for silence.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Collection
from typing import Final, NamedTuple

from config.model import InterfaceName, IPAddress

SHARED_MIN: Final = 8
WINDOW_S: Final = 1.05
"""A little more than a second, because frames take different times to reach the switch."""
RETRY_S: Final = 0.05
"""How soon a sender that was refused asks again."""
_KEEPS_PLACE_S: Final = 5 * RETRY_S


class _Waiter(NamedTuple):
    interfaces: Collection[InterfaceName]
    asked_at: float


class ArpBudget:
    """The frames of the last second, and the senders that wait. Ask just before sending. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._ips: set[IPAddress] = set()
        self._announced_at: OrderedDict[tuple[InterfaceName, IPAddress], float] = OrderedDict()
        self._sent_at: dict[InterfaceName, deque[float]] = {}
        self._waiters: dict[object, _Waiter] = {}
        """In the order of their arrival."""

    def follow(self, address: IPAddress, *, is_ours: bool) -> None:
        """Record whether this node announces an IP, or will once its probes allow that."""
        if is_ours and address.version == 4:
            self._ips.add(address)
        else:
            self._ips.discard(address)

    def take_announcement(self, interface: InterfaceName, address: IPAddress, now: float) -> bool:
        """Return whether an IP may be announced now, and count the frame. A second one within a second needs a shared frame."""
        while self._announced_at and next(iter(self._announced_at.values())) <= now - WINDOW_S:
            self._announced_at.popitem(last=False)
        if (interface, address) in self._announced_at:
            return self.take_now(interface, now)
        self._announced_at[interface, address] = now
        return True

    def take_now(self, interface: InterfaceName, now: float, *, leave_half: bool = False) -> bool:
        """Take a shared frame if one is left after those that wait, and say so. With `leave_half`, half must stay unused."""
        self._expire(now)
        left_to_others = self._shared // 2 if leave_half else 0
        if self._room(interface, sender=None) <= left_to_others:
            return False
        self._record([interface], now)
        return True

    def take_in_turn(self, sender: object, interfaces: Collection[InterfaceName], now: float) -> bool:
        """Take a shared frame on each interface, or none; return whether they were taken.

        A sender that is refused keeps its place while it asks every RETRY_S, so that no other can starve it.
        """
        self._expire(now)
        if any(self._room(interface, sender) <= 0 for interface in interfaces):
            self._waiters[sender] = _Waiter(interfaces, now)
            return False
        self._waiters.pop(sender, None)
        self._record(interfaces, now)
        return True

    @property
    def _shared(self) -> int:
        return max(SHARED_MIN, len(self._ips))

    def _room(self, interface: InterfaceName, sender: object) -> int:
        """Return how many shared frames are left, after one for each sender that has waited longer."""
        room = self._shared - len(self._sent_at.get(interface, ()))
        for other, waiter in self._waiters.items():
            if other is sender:
                break
            if interface in waiter.interfaces:
                room -= 1
        return room

    def _record(self, interfaces: Collection[InterfaceName], now: float) -> None:
        for interface in interfaces:
            self._sent_at.setdefault(interface, deque()).append(now)

    def _expire(self, now: float) -> None:
        self._waiters = {sender: waiter for sender, waiter in self._waiters.items() if now < waiter.asked_at + _KEEPS_PLACE_S}
        for interface, times in list(self._sent_at.items()):
            while times and times[0] <= now - WINDOW_S:
                times.popleft()
            if not times:
                del self._sent_at[interface]
