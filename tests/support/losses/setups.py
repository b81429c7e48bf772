"""The set-ups: each is one Service, and many share one lab and one event.

To add a way of announcing, such as an annotation, add a Mode to MODES. It gets a pool and all the Services of IP_USERS.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from speaker.decide.direct_return import DIRECT_RETURN

HOLD_TIME_S: Final = 9
BFD_INTERVAL_MS: Final = 300
BFD_MULTIPLIER: Final = 10
"""More than users need, because on a busy machine a router may be silent for a second."""


@dataclass(frozen=True, slots=True)
class Peer:
    """A BGPPeer. A router has one for each IP version, and each carries both families. r1 is FRR, and r2 is BIRD."""

    router: str
    ip_version: int
    graceful_restart: bool = False
    bfd: bool = False

    @property
    def name(self) -> str:
        return f"{self.router}-ipv{self.ip_version}"


@dataclass(frozen=True, slots=True)
class Mode:
    """How an IP is announced: to a peer, or else in layer 2 mode.

    Modes may share a peer. The annotations go on the Services.
    """

    name: str
    peer: Peer | None = None
    annotations: tuple[tuple[str, str], ...] = ()


DIRECT: Final = (DIRECT_RETURN, "true")
LAYER2: Final = Mode("layer2")
BGP: Final = Mode("bgp", Peer("r2", 4))
BGP_RECOMMENDED: Final = Mode("bgp-graceful", Peer("r1", 4, graceful_restart=True))
MODES: Final = (
    LAYER2,
    BGP,
    BGP_RECOMMENDED,
    Mode("bgp-bfd", Peer("r2", 6, bfd=True)),
    Mode("bgp-graceful-bfd", Peer("r1", 6, graceful_restart=True, bfd=True)),
)
DIRECT_MODES: Final = (
    Mode("bgp-direct", BGP.peer, (DIRECT,)),
    Mode("bgp-direct-graceful-bfd", Peer("r1", 6, graceful_restart=True, bfd=True), (DIRECT,)),
)
"""BGP with direct server return. These have their own lab: with more Services in one, kube-proxy falls too far behind."""


@dataclass(frozen=True, slots=True)
class Workload:
    """A Deployment with one Pod, or a DaemonSet. Its Services have this port for TCP and for UDP."""

    name: str
    kind: str
    port: int


MAIL: Final = Workload("mail", "Deployment", 25)
DNS: Final = Workload("dns", "DaemonSet", 53)
WEB: Final = Workload("web", "DaemonSet", 443)
WORKLOADS: Final = (MAIL, DNS, WEB)

IpUsers = Sequence[tuple[str, tuple[Workload, ...]]]
IP_USERS: Final[IpUsers] = (
    ("Local", (MAIL,)),
    ("Local", (DNS,)),
    ("Local", (WEB,)),
    ("Local", (MAIL, DNS)),
    ("Local", (DNS, WEB)),
    ("Cluster", (MAIL,)),
    ("Cluster", (DNS,)),
    ("Cluster", (MAIL, DNS)),
)
"""For each IP of a mode: the externalTrafficPolicy, and the workloads that have a Service on it."""


@dataclass(frozen=True, slots=True)
class Setup:
    """The Service of a workload. `on_ip` are all workloads on its IP."""

    mode: Mode
    policy: str
    workload: Workload
    on_ip: tuple[Workload, ...]

    @property
    def name(self) -> str:
        sharers = [f"beside-{other.name}" for other in self.on_ip if other != self.workload]
        return "-".join([self.mode.name, self.policy.lower(), self.workload.name, *sharers])

    @property
    def is_shared(self) -> bool:
        return len(self.on_ip) > 1

    @property
    def needs_one_node(self) -> bool:
        """Whether only the node with the single Pod serves everything on the IP."""
        return self.policy == "Local" and MAIL in self.on_ip

    def unshared(self) -> Setup:
        """Return the same Service on an IP of its own."""
        return Setup(self.mode, self.policy, self.workload, (self.workload,))
