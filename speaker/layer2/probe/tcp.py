"""Sends TCP SYN probes to hosts on the segment, concurrently, and collects the responses. See packets/syn.py."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket
from collections.abc import Sequence
from itertools import product
from typing import Final

from msgspec.structs import replace

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.packets import syn
from metallb_py.kernel.packets.sockets import Key, Listeners, OpenSocket, PacketSocket, Protocol
from metallb_py.kernel.packets.syn import Flow, Outcome
from metallb_py.kernel.timer import wait_until

TRIES: Final = 8
"""How many SYNs a probe sends. Each has its own source port, so that they do not all go to one endpoint."""
TRY_S: Final = 0.25
"""How long to wait after each try. Replies to earlier tries still count."""
_PROTOCOLS: Final = {4: Protocol.TCP, 6: Protocol.TCP6}

Response = tuple[Outcome, float]
"""The outcome, and the seconds since the first SYN."""


async def connect(
    flows: Sequence[tuple[InterfaceName, Flow]], open_socket: OpenSocket = PacketSocket
) -> Sequence[Response | None]:
    """Return the response for each flow; None for a timeout. The flows' source ports are ignored.

    Raises:
        OSError: an interface cannot be used.
    """
    loop = asyncio.get_running_loop()
    responses: dict[tuple[IPAddress, int], Response] = {}
    wanted = {(flow.target, flow.target_port) for _, flow in flows}
    complete = asyncio.Event()
    sequence = secrets.randbits(32)
    with contextlib.ExitStack() as stack:
        ports = [_reserve_port(stack) for _ in range(TRIES)]
        sent: dict[tuple[IPAddress, int, int], Flow] = {}

        def read(key: Key) -> None:
            with contextlib.suppress(OSError):  # The interface went down: the probes will time out.
                for frame, port in product(sockets[key].frames(), ports):
                    found = syn.read(frame, port)
                    if found is not None and (flow := sent.get((*found[:2], port))):
                        responses.setdefault(found[:2], (found[2], loop.time() - began))
                        if found[2] is Outcome.ACCEPTED:
                            with contextlib.suppress(OSError):
                                sockets[key].send(syn.rst_frame(flow, sequence))
            if len(responses) == len(wanted):
                complete.set()

        sockets: Listeners = stack.enter_context(contextlib.closing(Listeners(read, open_socket)))
        for name, flow in flows:
            sockets.listen((name, _PROTOCOLS[flow.source.version]), [port.to_bytes(2, "big") for port in ports])
        began = loop.time()
        for port in ports if wanted else ():
            for name, flow in flows:
                if (flow.target, flow.target_port) not in responses:
                    bound = sent[flow.target, flow.target_port, port] = replace(flow, source_port=port)
                    with contextlib.suppress(OSError):
                        sockets[name, _PROTOCOLS[flow.source.version]].send(syn.syn_frame(bound, sequence))
            await wait_until(complete, loop.time() + TRY_S)
    return [responses.get((flow.target, flow.target_port)) for _, flow in flows]


def _reserve_port(stack: contextlib.ExitStack) -> int:
    """Return a local port that is reserved until the stack closes, in both IP families if available."""
    family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET
    holder = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
    if family == socket.AF_INET6:
        holder.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    holder.bind(("", 0))
    return int(holder.getsockname()[1])
