"""Validates the requests of speaker/reporting/probe_api.py.

The API must not be usable as a network scanner, so it probes only the IPs and ports of our own Services, at a limited rate.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import msgspec

from config.model import InterfaceAddress, InterfaceName, IPAddress
from config.text import TextError, sanitize
from config.values import parse_address
from speaker.decide import interfaces
from speaker.decide.world import Link

MAX_TARGETS: Final = 32
"""The maximum number of targets in one request."""
CONNECTIONS_DEFAULT: Final = 8
CONNECTIONS_MAX: Final = 64
CONNECTIONS_PER_REQUEST: Final = MAX_TARGETS * CONNECTIONS_DEFAULT
BURST, RATE_PER_S = 64, 4
"""The token bucket of probe targets for this node."""

Ports = Mapping[IPAddress, Collection[int]]
"""The addresses of all Services that we serve, with their TCP ports."""


class ProbeTarget(msgspec.Struct, frozen=True):
    """An IP to resolve, and a TCP port to probe on it; port 0 skips the TCP probe."""

    address: str
    port: int = 0
    connections: int = CONNECTIONS_DEFAULT
    """How many connections to try, so that each endpoint gets one."""


class RequestBody(msgspec.Struct, frozen=True):
    """The body of a request."""

    questions: tuple[ProbeTarget, ...]


class DiagnosticProbe(msgspec.Struct, frozen=True):
    """A validated target, with the interface, MAC address (6 bytes) and source IP from which to probe it."""

    address: IPAddress
    port: int
    interface: InterfaceName
    mac: bytes
    source: IPAddress
    connections: int = CONNECTIONS_DEFAULT


def parse_request(body: bytes) -> Sequence[ProbeTarget] | str:
    """Return the targets in a request body, or an error message."""
    try:
        questions = msgspec.json.decode(body, type=RequestBody).questions
    except (msgspec.DecodeError, RecursionError) as error:
        return f'expected {{"questions": [{{"address": "192.0.2.1", "port": 80}}]}}: {sanitize(str(error))}'
    if not 0 < len(questions) <= MAX_TARGETS:
        return f"questions must have 1 to {MAX_TARGETS} entries, not {len(questions)}"
    return questions


def connections(probes: Sequence[DiagnosticProbe]) -> list[int]:
    """Return how many connections each probe of a request may try. Probes of the same IP and port share that limit."""
    repeats = Counter((probe.address, probe.port) for probe in probes)
    counts = []
    for probe in probes:
        limit = min(CONNECTIONS_PER_REQUEST // len(probes), CONNECTIONS_MAX // repeats[probe.address, probe.port])
        counts.append(max(1, min(probe.connections, limit)))
    return counts


def validate(
    target: ProbeTarget,
    ports: Ports,
    owned: Collection[IPAddress],
    links: Sequence[Link],
    addresses: Mapping[InterfaceName, Sequence[InterfaceAddress]],
) -> DiagnosticProbe | str:
    """Return how to probe a target, or a message that says why it is rejected."""
    try:
        address = parse_address(target.address)
    except TextError as problem:
        return f"{problem.message}; {problem.remedy}"
    if address not in ports:
        return f"{address} is not the IP of a Service that this speaker handles, so it is not tested"
    if target.port and target.port not in ports[address]:
        return f"no Service at {address} has TCP port {target.port}, so it is not tested"
    if address in owned:
        return f"this node announces {address} itself and cannot test it: use another node"
    why_not = interfaces.unusable_reason if address.version == 4 else interfaces.unusable_reason_ipv6
    for link in links:
        for own in addresses.get(link.name, ()):
            if address in own.network and own.ip != address and why_not(link) is None:
                return DiagnosticProbe(address, target.port, link.name, link.mac, own.ip, target.connections)
    return f"no interface of this node is in the same subnet as {address}"
