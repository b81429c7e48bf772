"""Sends TCP SYN probes to hosts on the segment, concurrently, and collects the responses. See packets/syn.py."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket
from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from config.model import InterfaceName, IPAddress
from metallb_py.kernel.packets import syn
from metallb_py.kernel.packets.sockets import Key, Listeners, OpenSocket, PacketSocket, Protocol
from metallb_py.kernel.packets.syn import Flow, Outcome
from metallb_py.kernel.timer import wait_until

TRIES: Final = 8
"""How often a SYN is sent. Its source port stays, so that a repetition goes to the same endpoint."""
TRY_S: Final = 0.25
"""How long to wait after each try. Replies to earlier tries still count."""
_PROTOCOLS: Final = {4: Protocol.TCP, 6: Protocol.TCP6}

Response = tuple[Outcome, float]
"""The outcome, and the seconds since the first SYN."""
_FlowKey = tuple[IPAddress, int, int]
"""The remote IP, the remote port and the local port."""


async def connect(
    flows: Sequence[tuple[InterfaceName, Flow]], open_socket: OpenSocket = PacketSocket
) -> Sequence[Response | None]:
    """Return the response for each flow; None for a timeout. The flows' source ports are ignored, and free ones are used.

    Raises:
        OSError: an interface cannot be used.
    """
    loop = asyncio.get_running_loop()
    responses: dict[_FlowKey, Response] = {}
    complete = asyncio.Event()
    sequence = secrets.randbits(32)
    with contextlib.ExitStack() as stack:
        sent = _with_source_ports(flows, stack)

        def send(name: InterfaceName, flow: Flow, frame: bytes) -> None:
            with contextlib.suppress(OSError):
                sockets[name, _PROTOCOLS[flow.source.version]].send(frame)

        def read(key: Key) -> None:
            with contextlib.suppress(OSError):  # The interface went down: the probes will time out.
                for response in filter(None, map(syn.read_any, sockets[key].frames())):
                    flow_key = response.remote, response.remote_port, response.local_port
                    if flow_key not in sent:
                        continue
                    responses.setdefault(flow_key, (response.outcome, loop.time() - began))
                    name, flow = sent[flow_key]
                    if response.outcome is Outcome.ACCEPTED:
                        send(name, flow, syn.rst_frame(flow, sequence))
            if len(responses) == len(sent):
                complete.set()

        sockets: Listeners = stack.enter_context(contextlib.closing(Listeners(read, open_socket)))
        ports = sorted({flow.source_port.to_bytes(2, "big") for _, flow in sent.values()})
        for name, flow in flows:
            sockets.listen((name, _PROTOCOLS[flow.source.version]), ports)
        began = loop.time()
        for _ in range(TRIES if sent else 0):
            for flow_key, (name, flow) in sent.items():
                if flow_key not in responses:
                    send(name, flow, syn.syn_frame(flow, sequence))
            await wait_until(complete, loop.time() + TRY_S)
    return [responses.get(flow_key) for flow_key in sent]


def _with_source_ports(
    flows: Sequence[tuple[InterfaceName, Flow]], stack: contextlib.ExitStack
) -> dict[_FlowKey, tuple[InterfaceName, Flow]]:
    """Return the flows in order. Those to the same IP and port get different source ports, and the others share them."""
    ports: list[int] = []
    repeats: Counter[tuple[IPAddress, int]] = Counter()
    bound = {}
    for name, flow in flows:
        position = repeats[flow.target, flow.target_port]
        repeats[flow.target, flow.target_port] += 1
        if position == len(ports):
            ports.append(_reserve_port(stack))
        bound[flow.target, flow.target_port, ports[position]] = name, replace(flow, source_port=ports[position])
    return bound


def _reserve_port(stack: contextlib.ExitStack) -> int:
    """Return a local port that is reserved until the stack closes, in both IP families if available."""
    family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET
    reservation = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
    if family == socket.AF_INET6:
        reservation.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    reservation.bind(("", 0))
    return int(reservation.getsockname()[1])
