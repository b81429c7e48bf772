"""A client that sends ARP requests, and times the replies."""

from __future__ import annotations

import random
import select
import socket
import struct
import time
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address
from typing import Final

from lab.network.setns import inside
from metallb_py.kernel.packets.arp import ETHERTYPE_ARP, request

CLIENT_MAC: Final = bytes.fromhex("020000002099")
CLIENT_IP: Final = IPv4Address("198.18.0.0")
REQUESTS: Final = 250
FLOOD_S: Final = 2.0
_SO_RCVBUFFORCE: Final = 33  # asm-generic/socket.h; the socket module names neither.
_SO_TIMESTAMPNS: Final = 35


def open_socket(namespace: str, port: str, protocol: int = ETHERTYPE_ARP) -> socket.socket:
    """Open a packet socket in a namespace, with a large buffer and the kernel's time stamps."""
    with inside(namespace):
        opened = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(protocol))
    try:
        opened.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 25)
    except PermissionError:  # In a user namespace.
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 25)
    opened.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
    opened.bind((port, protocol))
    return opened


def receive(client: socket.socket) -> tuple[bytes, float]:
    """Return the start of the next frame, and the time at which it arrived."""
    frame, ((_, _, stamp),), _, _ = client.recvmsg(64, 64)
    seconds, nanoseconds = struct.unpack("qq", stamp)
    return frame, seconds + nanoseconds / 1e9


def drain(client: socket.socket) -> None:
    """Discard the frames that have arrived."""
    while select.select([client], [], [], 0)[0]:
        client.recv(2048)


def latencies(client: socket.socket, addresses: Sequence[IPv4Address]) -> list[float]:
    """Return the ARP reply latencies for random IPs among these, in milliseconds."""
    chance, took = random.Random(1), []  # noqa: S311  (repeatable on purpose)
    for _ in range(REQUESTS):
        target = chance.choice(addresses)
        drain(client)
        began = time.perf_counter()
        client.send(request(CLIENT_MAC, CLIENT_IP, target))
        while True:
            if not select.select([client], [], [], 1.0)[0]:
                raise RuntimeError(f"{target} was not answered")
            frame = client.recv(2048)
            if frame[:6] == CLIENT_MAC and frame[28:32] == target.packed:  # The reply to us: its sender IP is the target.
                break
        took.append(1000 * (time.perf_counter() - began))
    return took


def flood(client: socket.socket, addresses: Sequence[IPv4Address], cpu_s: Callable[[], float]) -> tuple[int, int, float]:
    """Flood ARP requests; return requests per second, replies per second, and the speaker's CPU per reply in microseconds.

    `cpu_s` returns the speaker's CPU time so far.
    """
    asked = answered = 0
    before = cpu_s()
    client.setblocking(False)
    frames = [request(CLIENT_MAC, CLIENT_IP, address) for address in addresses]
    ends = time.perf_counter() + FLOOD_S
    while time.perf_counter() < ends:
        for frame in frames:
            try:
                client.send(frame)
                asked += 1
            except BlockingIOError:
                break
            while True:
                try:
                    answered += client.recv(2048)[:6] == CLIENT_MAC
                except BlockingIOError:
                    break
    client.setblocking(True)
    cost_us = 1e6 * (cpu_s() - before) / max(1, answered)
    return round(asked / FLOOD_S), round(answered / FLOOD_S), cost_us
