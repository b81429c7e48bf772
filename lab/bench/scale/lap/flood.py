"""Frames that belong to no connection, and their sending at a fixed rate."""

from __future__ import annotations

import os
import socket
import struct
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from itertools import islice
from typing import Final

from lab.bench.scale.lap.network import PORT
from metallb_py.kernel.packets import ip

SOURCES: Final = IPv4Network("198.18.0.0/15")
BATCHES_PER_S: Final = 100
_ACK: Final = 0x10
_TCP_CHECKSUM_OFFSET: Final = 16


def _flow(address: IPv4Address, number: int) -> tuple[bytes, bytes]:
    """Return the IPs and the ports of a flow. Each number has other ones."""
    port, host = divmod(number, SOURCES.num_addresses)
    return SOURCES[host].packed + address.packed, struct.pack("!HH", 1024 + port, PORT)


def stray_ack(macs: bytes, address: IPv4Address, number: int) -> bytes:
    """Return a frame with an ACK. `macs` are its destination and source."""
    addresses, ports = _flow(address, number)
    segment = ports + struct.pack("!IIBBH4x", 1, 1, 5 << 4, _ACK, 1024)
    segment = ip.with_checksum(segment, _TCP_CHECKSUM_OFFSET, ip.pseudo_header(addresses, socket.IPPROTO_TCP, segment))
    return macs + ip.packet(addresses, socket.IPPROTO_TCP, segment)


def new_flow(macs: bytes, address: IPv4Address, number: int) -> bytes:
    """Return a frame with an empty datagram."""
    addresses, ports = _flow(address, number)
    return macs + ip.packet(addresses, socket.IPPROTO_UDP, ports + struct.pack("!H2x", 8))


def batches(rates: Sequence[tuple[Iterator[bytes], int]], seconds: int) -> list[list[bytes]]:
    """Return a flood, given each kind of frame with its number in a second. Building frames is slower than sending them."""
    timed: list[tuple[float, bytes]] = []
    for frames, per_s in rates:
        timed += [(number / per_s, frame) for number, frame in enumerate(islice(frames, per_s * seconds))]
    made: list[list[bytes]] = [[] for _ in range(seconds * BATCHES_PER_S)]
    for at, frame in sorted(timed):
        made[int(at * BATCHES_PER_S)].append(frame)
    return made


def send(wire: socket.socket, flood: Sequence[list[bytes]]) -> float:
    """Send the batches from all cores, for as long as they should take. Return the part that this host has managed."""
    cores = os.process_cpu_count() or 1
    parts = [[batch[core::cores] for batch in flood] for core in range(cores)]
    with ThreadPoolExecutor(cores) as threads:
        sent = sum(threads.map(partial(_send_in_time, wire), parts))
    return sent / sum(map(len, flood))


def _send_in_time(wire: socket.socket, flood: Sequence[list[bytes]]) -> int:
    began_at = time.monotonic()
    ends_at = began_at + len(flood) / BATCHES_PER_S
    sent = 0
    for number, batch in enumerate(flood):
        time.sleep(max(0, began_at + number / BATCHES_PER_S - time.monotonic()))
        for frame in batch:
            if time.monotonic() > ends_at:
                break
            wire.send(frame)
            sent += 1
    return sent
