"""Parses conntrack's flows, and computes the same buckets and hashes as the nftables rules do. Pure."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address
from typing import Final, NamedTuple

import msgspec

from config.model import IPAddress

MODULUS: Final = 0xFFFFFFFF
"""The modulus of nft's `jhash` expression. jhash() also uses it as a mask of 32 bits."""

_ENTRY: Final = re.compile(
    rb"^(tcp|udp) +\d+ (?:\d+ )?(?:(\w+) )?src=(\S+) dst=(\S+) sport=(\d+) dport=(\d+) .*?src=(\S+)", re.MULTILINE
)
"""A line of `conntrack --dump`. An entry that is offloaded to a flowtable lacks the timeout, and may lack the state."""
_ENDED: Final = frozenset({"TIME_WAIT", "CLOSE"})
_MIX: Final = (4, 6, 8, 16, 19, 4)  # The rotations of lookup3's mix(), and below of its final().
_FINAL: Final = (14, 11, 25, 16, 4, 14, 24)


class Frontend(msgspec.Struct, frozen=True):
    """A port of an external IP or of a Pod. `protocol` is tcp or udp."""

    address: IPAddress
    protocol: str
    port: int


class Client(msgspec.Struct, frozen=True):
    """A client's IP, and a port to which it connects on any host."""

    address: IPAddress
    protocol: str
    port: int


type FlowGroup = tuple[Frontend | Client, IPAddress]
"""The flows through a frontend, or from a client, that end at an endpoint with this IP."""


class Flow(msgspec.Struct, frozen=True, gc=False):
    """A conntrack entry. `state` is empty for UDP. `endpoint` is where kube-proxy has sent it."""

    protocol: str
    state: str
    client: IPAddress
    client_port: int
    address: IPAddress
    port: int
    endpoint: str = ""

    @property
    def ended(self) -> bool:
        """Whether the connection was closed or reset."""
        return self.state in _ENDED

    def bucket(self, *, by_client: bool) -> int:
        """Return the last byte of the client's port; of its IP if `by_client`, or for UDP."""
        by_address = by_client or self.protocol == "udp"
        return self.client.packed[-1] if by_address else self.client_port & 0xFF


def parse(lines: bytes, addresses: Mapping[bytes, IPAddress]) -> Iterator[Flow]:
    """Yield the flows in the output of `conntrack --dump` that go to these IPs, which are given by their text."""
    for protocol, state, client, address, client_port, port, endpoint in _ENTRY.findall(lines):
        if address in addresses:
            source = ip_address(client.decode())
            yield Flow(
                protocol.decode(), state.decode(), source, int(client_port), addresses[address], int(port), endpoint.decode()
            )


class Translation(NamedTuple):
    """A destination NAT of TCP connections. The IPs are text, because parsing them all would be slow."""

    address: str
    port: int
    endpoint: str


def translations_in(lines: bytes) -> Iterator[Translation]:
    """Yield the translation of each open TCP connection in the output of `conntrack --dump` that has one."""
    for protocol, state, _, address, _, port, endpoint in _ENTRY.findall(lines):
        if protocol == b"tcp" and address != endpoint and state.decode() not in _ENDED:
            yield Translation(address.decode(), int(port), endpoint.decode())


class GroupFinder:
    """Finds out which of some groups have an open flow. It compares text, because parsing every IP would take much longer."""

    def __init__(self, groups: Iterable[FlowGroup]) -> None:
        self._by_text: dict[tuple[type, bytes, bytes, bytes, bytes], FlowGroup] = {}
        for origin, endpoint in groups:
            address = str(origin.address).encode()
            port = str(origin.port).encode()
            self._by_text[type(origin), address, origin.protocol.encode(), port, str(endpoint).encode()] = (origin, endpoint)

    def open_in(self, lines: bytes) -> Iterator[FlowGroup]:
        """Yield the groups of each open flow in the output of `conntrack --dump`."""
        for protocol, state, client, address, _, port, endpoint in _ENTRY.findall(lines):
            for kind, own_address in ((Frontend, address), (Client, client)):
                group = self._by_text.get((kind, own_address, protocol, port, endpoint))
                if group is not None and state.decode() not in _ENDED:
                    yield group


def jhash(key: bytes, initial: int) -> int:
    """Return what nft's `jhash KEY mod MODULUS seed INITIAL` computes, which is Bob Jenkins' lookup3."""
    padded = key + bytes(-len(key) % 4)
    words = struct.unpack(f"={len(padded) // 4}I", padded)
    a = b = c = 0xDEADBEEF + len(key) + initial
    # lookup3 repeats one step with the roles of a, b and c rotated. Here the values rotate instead, so a loop can repeat it.
    for start in range(0, len(words), 3):
        block = (*words[start : start + 3], 0, 0)  # The last one may be short.
        a = (a + block[0]) & MODULUS
        b = (b + block[1]) & MODULUS
        c = (c + block[2]) & MODULUS
        is_last_block = start + 3 >= len(words)
        if not is_last_block:
            for bits in _MIX:
                mixed = ((a - c) & MODULUS) ^ _rotated(c, bits)
                a = b
                b = (c + b) & MODULUS
                c = mixed
    for bits in _FINAL:
        mixed = ((c ^ b) - _rotated(b, bits)) & MODULUS
        c = a
        a = b
        b = mixed
    return (b * MODULUS) >> 32  # The kernel scales the hash to the modulus; it takes no remainder.


def _rotated(word: int, bits: int) -> int:
    return (word << bits | word >> (32 - bits)) & MODULUS
