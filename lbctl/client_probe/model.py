"""Defines the results of testing an IP from a client. None always means that something was not checked."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from config.model import IPAddress


class Path(StrEnum):
    """How this machine reaches an IP."""

    ON_LINK = "on-link"
    ROUTED = "routed"
    LOCAL = "local"
    NONE = "none"


class Outcome(StrEnum):
    """How an attempt to connect ended."""

    ACCEPTED = "accepted"
    REFUSED = "refused"
    SILENT = "silent"
    STALLED = "stalled"
    """The connection opened, but our next packet, a FIN, was never acknowledged."""
    UNREACHABLE = "unreachable"


class Icmp(StrEnum):
    """What an ICMP error says, in either family."""

    UNREACHABLE = "unreachable"
    PORT_UNREACHABLE = "port unreachable"
    PROHIBITED = "administratively prohibited"
    TIME_EXCEEDED = "time exceeded"


@dataclass(frozen=True, slots=True)
class IcmpError:
    """An ICMP error that ended a connection, and its source address."""

    sender: str
    kind: Icmp


@dataclass(frozen=True, slots=True)
class Datagrams:
    """What became of the datagrams to one UDP port. ACCEPTED stands for a reply; SILENT proves nothing."""

    outcomes: tuple[Outcome, ...]
    icmp_error: IcmpError | None = None

    @property
    def rejected(self) -> bool:
        """Whether any was answered with an error."""
        return not {Outcome.REFUSED, Outcome.UNREACHABLE}.isdisjoint(self.outcomes)


@dataclass(frozen=True, slots=True)
class Route:
    """The kernel's route to an IP. `prefix` is the destination of the matching entry."""

    path: Path
    interface: str = ""
    source: str = ""
    gateway: str = ""
    prefix: str = ""


@dataclass(frozen=True, slots=True)
class Neighbor:
    """An entry of the neighbor cache. `mac` is empty if the IP is not resolved, and `state` too if there is no entry."""

    mac: str = ""
    state: str = ""


@dataclass(frozen=True, slots=True)
class Observation:
    """All results for one IP. `replies` are the MAC addresses that answered ARP or NDP."""

    address: IPAddress
    route: Route | None = None
    neighbor: Neighbor | None = None
    replies: tuple[str, ...] | None = None
    ports: Mapping[int, tuple[Outcome, ...]] = field(default_factory=dict)
    skipped: tuple[str, ...] = ()
    icmp_errors: Mapping[int, IcmpError] = field(default_factory=dict)
    udp: Mapping[int, Datagrams] = field(default_factory=dict)

    @property
    def answering_udp_ports(self) -> list[int]:
        """The UDP ports from which a reply came."""
        return [port for port, datagrams in self.udp.items() if Outcome.ACCEPTED in datagrams.outcomes]

    @property
    def path(self) -> Path | None:
        """How this machine reaches the IP."""
        return None if self.route is None else self.route.path

    @property
    def protocol(self) -> str:
        """The protocol that resolves the IP."""
        return "ARP" if self.address.version == 4 else "NDP"

    @property
    def outcomes(self) -> frozenset[Outcome]:
        """The outcomes of all TCP ports together."""
        return frozenset(outcome for of_port in self.ports.values() for outcome in of_port)
