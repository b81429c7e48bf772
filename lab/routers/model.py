"""Router configuration and routing tables in one form for FRR, BIRD and GoBGP.

bird.py, frr.py and gobgp.py translate these values. Addresses are strings, so that they can be sent to the supervisor as JSON.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from lab.paths import LabError

IPV4: Final = "ipv4"
IPV6: Final = "ipv6"
EXTERNAL: Final = 0
"""A neighbour's AS that may be any but the router's own (FRR and BIRD)."""


class Kind(StrEnum):
    """Which program the router runs."""

    FRR = "frr"
    BIRD = "bird"
    GOBGP = "gobgp"


class RouterError(LabError):
    """A router is misconfigured or failed; the message names the router, the field and the remedy."""


@dataclass(frozen=True, slots=True)
class Bfd:
    """BFD settings: the transmit and receive interval, and the detect multiplier (RFC 5880 section 6.8.4)."""

    interval_ms: int = 300
    multiplier: int = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Neighbor:
    """A speaker as configured on a router. If `passive`, the router waits for it to connect.

    With an `interface` and no `address` the session is unnumbered (FRR). `hops` is the multihop TTL; 0 means directly
    connected. `own_asn` is a local-as override. `ttl_security` enables GTSM (RFC 5082). `graceful_restart_s` is the restart
    time (RFC 4724); 0 disables graceful restart. Without `capabilities`, its OPEN has none (FRR and BIRD).
    """

    name: str
    asn: int
    own_asn: int = 0
    address: str = ""
    local: str = ""
    interface: str = ""
    password: str = ""
    hold_time_s: int = 90
    families: tuple[str, ...] = (IPV4, IPV6)
    extended_next_hop: bool = False
    graceful_restart_s: int = 0
    passive: bool = True
    hops: int = 0
    ttl_security: bool = False
    bfd: Bfd | None = None
    capabilities: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Router:
    """One router. `paths` is the ECMP limit for kernel routes; 0 installs none.

    `more` is configuration in the program's own syntax, added at the end. With `asn` 0, no BGP is generated (FRR, BIRD).
    """

    kind: Kind
    asn: int
    router_id: str
    neighbors: tuple[Neighbor, ...] = ()
    port: int = 179
    paths: int = 0
    more: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceivedRoute:
    """A route as one neighbour announced it. `local_pref` is None if the program does not show it."""

    neighbor: str
    next_hop: str
    as_path: tuple[int, ...] = ()
    local_pref: int | None = None
    communities: frozenset[str] = frozenset()
    """Standard and large ones, as users write them: `65000:1`, `large:65000:1:2`; well-known ones as numbers too."""


Routes = dict[str, list[ReceivedRoute]]
"""Each prefix with the announcements of all neighbours, sorted by the neighbours' names."""


def kinds(text: str) -> tuple[Kind, ...]:
    """Return the kinds in a comma-separated list.

    Raises:
        RouterError: an entry is unknown.
    """
    names = text.replace(",", " ").split()
    unknown = sorted(set(names) - set(Kind))
    if unknown or not names:
        raise RouterError(f"unknown router kind {', '.join(unknown) or repr(text)}; choose from {', '.join(Kind)}")
    return tuple(map(Kind, names))


def check(router: Router) -> None:
    """Check for settings that no program supports.

    Raises:
        RouterError: there is one.
    """
    for neighbor in router.neighbors:
        where = f"router {router.router_id}, neighbor {neighbor.name}"
        if not neighbor.address and not neighbor.interface:
            raise RouterError(f"{where}: address is missing; give one, or an interface for an unnumbered session")
        if not neighbor.address and router.kind is not Kind.FRR:
            raise RouterError(f"{where}: only FRR finds a neighbour by its interface; give its address")
        if '"' in neighbor.password or not neighbor.password.isprintable():
            raise RouterError(f"{where}: password has a quote or a control character; choose another one")
        if router.kind is Kind.BIRD and neighbor.bfd and neighbor.hops and not neighbor.local:
            raise RouterError(f"{where}: BIRD needs local for multihop BFD; give the router's address")
        if router.kind is Kind.GOBGP and (neighbor.bfd or neighbor.asn == EXTERNAL or router.paths):
            raise RouterError(
                f"{where}: GoBGP has no BFD, needs the neighbour's AS, and writes no kernel routes; use FRR or BIRD"
            )


def by_name(neighbors: Sequence[Neighbor], address: str) -> str:
    """Return the name of the neighbour with an address; the address itself if there is none."""
    return next((one.name for one in neighbors if address in (one.address, one.interface)), address)


def ordered(found: dict[str, list[ReceivedRoute]]) -> Routes:
    """The same routes, each prefix's paths in order of the neighbours' names."""
    return {prefix: sorted(paths, key=lambda path: path.neighbor) for prefix, paths in found.items() if paths}
