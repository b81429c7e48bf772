"""The packet sockets of steering probes. They need CAP_NET_RAW.

A probe counts where the forwarding rules would see it, which on a bridge is at the ports, before the node's firewall. The other frames
only arrange the test, so they go around the node's tc filters, which may admit nothing but IP and ARP.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Final, Protocol, TypeAlias

from metallb_kernel.packets import bpf, sockets
from metallb_kernel.packets.ip import IP_ETHERTYPE
from speaker.decide.world import Link
from speaker.steering.probe.frames import BODY_OFFSET, ETHERTYPE, EVERY_HOST, MAGIC

_DESTINATION_OFFSET: Final = {4: bpf.IPV4_TARGET_OFFSET, 6: bpf.IPV6_DESTINATION_OFFSET}


class ProbePort(Protocol):
    """What steering probes need from a Port."""

    def send(self, frame: bytes) -> None:
        """Send a frame."""

    def close(self) -> None:
        """Stop receiving."""


OpenPort: TypeAlias = Callable[[Link, int, Callable[[bytes], None], Sequence[Link]], ProbePort]


class Port:
    """Sends frames on one link, and passes those of other speakers to `receive` until close().

    Raises:
        OSError: the interface is gone, or the capability is missing.
    """

    def __init__(self, link: Link, version: int, receive: Callable[[bytes], None], bridge_ports: Sequence[Link] = ()) -> None:
        self._receive = receive
        ethertype = IP_ETHERTYPE[version]
        loop = asyncio.get_running_loop()
        # No client's packet has this destination, whatever its payload.
        to_every_host = bpf.LOAD_WORD, _DESTINATION_OFFSET[version], int.from_bytes(EVERY_HOST[version].packed[:4])
        mac_start = (bpf.LOAD_WORD, 0, int.from_bytes(link.mac[:4]))
        mac_end = (bpf.LOAD_HALF, 4, int.from_bytes(link.mac[4:]))
        probes = bpf.matching(*_ours(ethertype), to_every_host, mac_start, mac_end)
        others = bpf.restrict_to_link(bpf.matching(*_ours(ETHERTYPE)), link.index)
        with ExitStack() as stack:
            self._probes = stack.enter_context(sockets.listen(link.name, ethertype, bpf.restrict_to_link(probes, link.index)))
            self._others = stack.enter_context(sockets.tap(link.name, others))
            sockets.bypass_egress_filters(self._others)
            taps = [stack.enter_context(sockets.tap(port.name, probes, port.pvid)) for port in bridge_ports]
            self._sockets = [self._probes, *taps, self._others]
            for opened in self._sockets:
                loop.add_reader(opened, self._read)
                stack.callback(loop.remove_reader, opened)
            self._opened = stack.pop_all()

    def close(self) -> None:
        """Close the sockets."""
        self._opened.close()

    def send(self, frame: bytes) -> None:
        """Send a frame. An error is one more way to lose it."""
        ethertype = int.from_bytes(frame[12:14])
        through = self._others if ethertype == ETHERTYPE else self._probes
        with suppress(OSError):
            through.send(frame)

    def _read(self) -> None:
        """Probes come first: one would count as dropped if a later frame were answered before it."""
        for source in self._sockets:
            for frame in sockets.waiting(source):
                self._receive(frame)


def _ours(ethertype: int) -> list[tuple[int, int, int]]:
    return [(bpf.LOAD_HALF, bpf.ETHERTYPE_OFFSET, ethertype), (bpf.LOAD_WORD, BODY_OFFSET[ethertype], int.from_bytes(MAGIC))]
