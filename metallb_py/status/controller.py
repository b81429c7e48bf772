"""The controller's /status."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from metallb_py.status.daemon import DaemonStatus, WriteQueue


class FamilyUsage(Struct, kw_only=True):
    """A pool's IP counts in one family."""

    usable: int
    in_use: int


class ControllerWorld(Struct, kw_only=True):
    """A summary of the controller's inputs."""

    ready: bool = False
    leads: bool = True
    waiting_for: Sequence[str] = ()
    """The kinds that it has not listed yet."""
    services: int = 0
    lb_class: str = ""
    pools: Mapping[str, Mapping[str, FamilyUsage]] = {}
    """By pool, and then by "ipv4" or "ipv6"."""
    broken_pools: Sequence[str] = ()


class AllocationStatus(Struct, kw_only=True):
    """A Service's IPs, and the reason for them or for their absence."""

    outcome: str = ""
    addresses: Sequence[str]
    pool: str | None
    reason: str
    detail: str
    warnings: Mapping[str, str] = {}
    """The warnings by reason."""


class RetainedStatus(Struct, kw_only=True):
    """The IPs that are retained for a deleted Service, and the remaining seconds."""

    addresses: Sequence[str]
    for_s: float


class PreviousStatus(Struct, kw_only=True):
    """The IPs that an existing Service has lost and may get back, and the remaining seconds."""

    addresses: Sequence[str]
    for_s: float
    request: str = ""  # What the Service asked for when it lost them.
    awaited: Sequence[str] = ()  # Those that it lost only because their pool disappeared.


class LastStatus(Struct, kw_only=True):
    """The IPs that a Service gave up, which are handed out last, and for how long they have been free."""

    addresses: Sequence[str]
    age_s: float
    restricted_pool: str | None = None


class ControllerPlan(Struct, kw_only=True):
    """The controller's decisions, by Service."""

    services: Mapping[str, AllocationStatus]
    waiting: Sequence[str] = ()
    kept_for_deleted: Mapping[str, RetainedStatus] = {}
    previous_addresses: Mapping[str, PreviousStatus] = {}
    last_addresses: Mapping[str, LastStatus] = {}


class ControllerStatus(DaemonStatus, kw_only=True, tag="controller"):
    """The whole document. A section that is None is unknown."""

    world: ControllerWorld | None = None
    plan: ControllerPlan | None = None
    problems: Sequence[Mapping[str, str]] | None = None
    """The problems of the configuration, as `lbctl check -o json` prints them."""
    pending_writes: WriteQueue | None = None
    """The pending writes of the Services' statuses."""
    pending_pool_removal: bool | None = None
    pending_pool_statuses: Sequence[str] | None = None
    pending_remembered: Sequence[str] | None = None  # The Services whose entry in the retention ConfigMap is outdated.
    failed_writes: Mapping[str, int] | None = None
