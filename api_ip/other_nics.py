"""Finds this node's other NICs on the segment, and tells the other nodes about them. Needs CAP_NET_RAW.

By default Linux answers ARP for each of its addresses on every interface. Such a reply would look like a foreign host's, and it
comes even when the IP's own interface is cut off. NDP has no such problem.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from ipaddress import IPv4Address
from math import inf
from typing import Final

from api_ip import heartbeat
from api_ip.heartbeat import Flaw, Heartbeat, State
from api_ip.interface import Interface, read_link
from api_ip.lan import is_copy
from metallb_py.kernel.packets import arp, bpf, sockets

MAX_NICS: Final = 8
INTRODUCE_S: Final = 0.9
"""The time between the heartbeats of each NIC. It is shorter than a new standby waits before its first probe."""


class OtherNics:
    """This node's other interfaces on which copies of heartbeats arrive, even of its own. `stack` closes the socket."""

    def __init__(self, ip: IPv4Address, interface: Interface, stack: ExitStack) -> None:
        self.macs: dict[str, bytes] = {}  # By name; the one that was heard on longest ago comes first.
        self._ip = ip
        self._same_segment: set[str] = set()
        self._introduce_at = -inf
        self._socket = stack.enter_context(sockets.open_socket(arp.ETHERTYPE_ARP))
        not_on_interface = (
            bpf.Instruction(bpf.LOAD_WORD, 0, 0, bpf.INTERFACE),
            bpf.Instruction(bpf.JUMP_EQUAL, 0, 1, interface.index),
            bpf.Instruction(bpf.RETURN, 0, 0, bpf.DROP),
        )
        program = (*not_on_interface, *bpf.matching(*is_copy(ip)))
        sockets.attach(self._socket, bpf.restrict_to_link(program))
        list(sockets.waiting(self._socket))  # These came before the filter.

    def heartbeats(self) -> Iterator[tuple[Heartbeat, bool]]:
        """Yield each heartbeat that has arrived, and whether its NIC is known to be on the IP's segment."""
        with suppress(OSError):  # No frame is left, or an interface is gone.
            for _ in range(sockets.FRAMES_PER_WAKE):
                frame, (name, *_) = self._socket.recvfrom(arp.MIN_FRAME)
                if message := heartbeat.decode_copy(self._ip, frame):
                    self._remember(name)
                    yield message, name in self._same_segment

    def confirm(self, copies: Iterable[Heartbeat]) -> None:
        """Take the copies that the IP's interface has received. A NIC whose heartbeat is among them is on its segment."""
        senders = {copy.mac for copy in copies if copy.state is State.OTHER_NIC}
        self._same_segment |= {name for name, mac in self.macs.items() if mac in senders}

    def introduce(self, now: float) -> None:
        """Send a heartbeat from each NIC, if that is due."""
        if now < self._introduce_at or not self.macs:
            return
        self._introduce_at = now + INTRODUCE_S
        for name in list(self.macs):
            try:
                mac = _mac(name)
                self.macs[name] = mac
                if mac:
                    message = Heartbeat(mac, State.OTHER_NIC, flaw=Flaw.NONE)
                    frame = heartbeat.encode_copy(self._ip, message, arp.probe(mac, self._ip))
                    self._socket.sendto(frame, (name, arp.ETHERTYPE_ARP))
            except OSError:  # It is down or gone.
                self._forget(name)

    def _remember(self, name: str) -> None:
        known_mac = self.macs.pop(name, b"")  # Inserting it again moves it to the end.
        self.macs[name] = known_mac or _mac(name)
        if len(self.macs) > MAX_NICS:
            oldest = next(iter(self.macs))
            self._forget(oldest)

    def _forget(self, name: str) -> None:
        del self.macs[name]
        self._same_segment.discard(name)


def _mac(name: str) -> bytes:
    return read_link(socket.if_nametoindex(name)).mac
