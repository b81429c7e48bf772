"""The inputs and outputs of the forwarding checks' state machines: probes to send, and their replies."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from config.model import InterfaceName, IPAddress, NodeName, ServiceKey
from metallb_py.kernel.packets.trace import Sighting
from speaker.decide.world import Link
from speaker.health.forwarding_check.targets import ProbeGroup
from speaker.health.reports.messages import ProbeMessage

LATE_ROUNDS: Final = 3
"""For how many rounds the reply to a SYN counts. On its way to a Pod and back it may cross a slow link four times."""


@dataclass(frozen=True, slots=True, eq=False)
class Syn:
    """Send a SYN for a Service to the MAC address of the node `via`."""

    group: ProbeGroup
    via: NodeName
    mac: bytes
    service: ServiceKey
    address: IPAddress
    port: int


@dataclass(frozen=True, slots=True)
class Resolve:
    """Send an ARP request or Neighbor Solicitation for a node's own address; by unicast if `mac` is given."""

    group: ProbeGroup
    address: IPAddress
    mac: bytes | None = None


@dataclass(frozen=True, slots=True)
class Trace:
    """Send a node a test packet for a Service, so that it can see whether the packet reaches nftables. No reply is expected."""

    group: ProbeGroup
    mac: bytes
    address: IPAddress
    protocol: int
    port: int


@dataclass(frozen=True, slots=True)
class Notify:
    """Send a message to a node's speaker."""

    node: NodeName
    message: ProbeMessage


Effect = Syn | Resolve | Trace | Notify


@dataclass(slots=True)
class Replies:
    """What came back in a round. `receiving` are interfaces on which any frame arrived.

    `answered` has the source MAC address of the reply to each SYN. A reset counts as a reply.
    """

    answered: dict[Syn, bytes] = field(default_factory=dict)
    macs: dict[IPAddress, bytes] = field(default_factory=dict)
    receiving: set[InterfaceName] = field(default_factory=set)
    repeated: list[IPAddress] = field(default_factory=list)
    """An entry for each further ARP or NDP reply of a host, which belongs to an earlier round."""


@dataclass(frozen=True, slots=True)
class Watched:
    """The test packets that have `arrived` on an interface, and those that have `passed` its tc and nftables hooks."""

    link: Link
    arrived: list[Sighting]
    passed: list[Sighting]


class LinkCounters(NamedTuple):
    """An interface's byte and packet counters, each the sum of both directions."""

    octets: int = 0
    packets: int = 0
