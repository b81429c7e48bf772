"""Computes the usage of the IP address pools, and finds their problems. It does no I/O.

`facts` is what lbctl could read from the cluster. There and here, None means unknown, not empty.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from config.model import Pool, PoolName
from config.problem import Severity
from controller import observe
from controller.decide.plan import Planner
from controller.decide.reason import Reason
from lbctl.analysis.advice import how_to_share
from lbctl.analysis.findings import Finding
from lbctl.analysis.planners.prediction import compiled, planner_of, predict
from lbctl.analysis.services.sharing import services_by_address
from lbctl.facts.model import Facts
from lbctl.grouping import grouped
from metallb_py.status.controller import ControllerStatus

_ANY_POOL: Final = None
"""What a Service waits for if it names no pool: any pool with autoAssign."""


@dataclass(frozen=True, slots=True)
class PoolUsage:
    """A pool with its numbers of used and available IPs."""

    name: str
    addresses: tuple[str, ...]
    """The CIDRs and ranges, as written in the pool's spec."""
    in_use: int | None
    free: int | None
    services: tuple[str, ...]
    auto_assign: bool | None
    advertisements: tuple[str, ...] | None
    """The names of the L2Advertisements and BGPAdvertisements that select it."""
    problem: str = ""
    """Why the pool is invalid; normally empty."""
    free_by_family: Mapping[str, int] = field(default_factory=dict)
    """The available IPs of each family that the pool has, "IPv4" or "IPv6"; empty if unknown."""

    @property
    def available(self) -> str:
        """`free` as text. A dual-stack pool shows each family, because IPv6 would hide a shortage of IPv4."""
        if len(self.free_by_family) > 1:
            return ", ".join(f"{count} {family}" for family, count in self.free_by_family.items())
        return "?" if self.free is None else str(self.free)


def pools(facts: Facts) -> list[PoolUsage]:
    """Return all pools, including invalid ones; from the controller's /status if they cannot be listed."""
    resources = facts.objects_of("IPAddressPool")
    if resources is None:
        return _from_controller(facts.controller)

    config = compiled(facts).config
    services = services_by_address(facts)
    errors = [problem for problem in compiled(facts).problems if problem.severity is Severity.ERROR]
    errors_by_pool = {error.object.name: error.message for error in errors if error.object.kind == "IPAddressPool"}
    advertisements = config.l2_advertisements + config.bgp_advertisements
    selecting = grouped((str(pool), advertisement.name) for advertisement in advertisements for pool in advertisement.pools)
    # To say that no advertisement selects a pool, both kinds must have been read.
    has_read_both = None not in (facts.objects_of("L2Advertisement"), facts.objects_of("BGPAdvertisement"))
    planner = planner_of(facts)  # The controller's allocator, run on the facts.

    usages = []
    for resource in resources:
        name = resource.metadata.name
        spec = resource.document.get("spec") or {}
        ranges = spec.get("addresses") or ()
        pool = config.pools.get(PoolName(name))

        in_use = None
        service_keys: set[str] = set()
        if pool is not None:
            used_ips = [address for address in services if address in pool]
            for address in used_ips:
                service_keys.update(services[address])
            if facts.services is not None:  # Counting needs the Services of all namespaces.
                in_use = len(used_ips)

        free = None
        free_by_family = {}
        if pool is not None and planner is not None:
            free_by_family = _free_by_family(planner, pool)
            free = sum(free_by_family.values())

        usage = PoolUsage(
            name=name,
            addresses=tuple(map(str, ranges)),
            in_use=in_use,
            free=free,
            services=tuple(sorted(service_keys)),
            auto_assign=spec.get("autoAssign") is not False,
            advertisements=tuple(sorted(selecting.get(name, ()))) if has_read_both or name in selecting else None,
            problem=errors_by_pool.get(name, ""),
            free_by_family=free_by_family,
        )
        usages.append(usage)
    return usages


def _free_by_family(planner: Planner, pool: Pool) -> dict[str, int]:
    """Return how many more IPs of each of the pool's families the controller can allocate."""
    free = {}
    for version in (4, 6):
        usage = planner.ledger.usage(pool.name, version)
        if usage.usable:
            free[f"IPv{version}"] = usage.usable - usage.in_use
    return free


def _from_controller(controller: ControllerStatus | None) -> list[PoolUsage]:
    """Return the pools in the controller's /status."""
    if controller is None or controller.world is None:
        return []
    allocations = {} if controller.plan is None else controller.plan.services
    services_by_pool = grouped((allocation.pool, key) for key, allocation in allocations.items())

    usages = []
    for name, counts_by_family in controller.world.pools.items():
        in_use = 0
        free_by_family = {}
        for family, counts in counts_by_family.items():
            family_name = family.replace("ip", "IP")  # /status says "ipv4".
            free_by_family[family_name] = counts.usable - counts.in_use
            in_use += counts.in_use
        usage = PoolUsage(
            name=name,
            addresses=(),
            in_use=in_use,
            free=sum(free_by_family.values()),
            services=tuple(services_by_pool.get(name, ())),
            auto_assign=None,
            advertisements=None,
            free_by_family=free_by_family,
        )
        usages.append(usage)
    return usages


def are_listed(facts: Facts) -> bool:
    """Return whether the API server or the controller has said which pools exist."""
    reported = facts.controller is not None and facts.controller.world is not None
    return reported or facts.objects_of("IPAddressPool") is not None


def all_known(usages: Sequence[PoolUsage], facts: Facts) -> bool:
    """Return whether the pools and their usage could be read."""
    if not are_listed(facts):
        return False
    valid = [usage for usage in usages if not usage.problem]
    return all(usage.free is not None for usage in valid)


NO_POOL = Finding("LB001", "no IPAddressPool found")


def findings(usages: Sequence[PoolUsage], facts: Facts) -> list[Finding]:
    """Return the problems of the pools. One that harms no Service yet is advisory: only a warning."""
    if not usages:
        return [NO_POOL]
    problems = []
    for usage in usages:
        if usage.problem:
            problems.append(Finding("LB011", f"pool {usage.name}: {usage.problem}"))
            continue

        exhaustion = _describe_exhaustion(usage)
        if exhaustion:
            if waiting := _waiting_for(usage, facts):
                problems.append(Finding("LB002", exhaustion, _sharing_advice(waiting, facts), advisory=False))
            elif not _is_meant_to_be_full(usage, facts):
                problems.append(Finding("LB002", exhaustion, advisory=True))

        if usage.advertisements == ():
            text = f"no L2Advertisement or BGPAdvertisement selects pool {usage.name}"
            # `only_allocates` means that there are no speakers on purpose, as when Calico advertises the IPs.
            nothing_to_announce = usage.in_use == 0 or facts.only_allocates
            problems.append(Finding("LB030", text, advisory=nothing_to_announce))
    return problems


def _describe_exhaustion(usage: PoolUsage) -> str:
    """Return a message if the pool or one of its IP families is full; otherwise an empty string."""
    if usage.free == 0:
        return f"pool {usage.name} is exhausted"
    for family, free in usage.free_by_family.items():
        if free == 0:
            return f"pool {usage.name} has no {family} address left"
    return ""


def _is_meant_to_be_full(usage: PoolUsage, facts: Facts) -> bool:
    """Return whether a full pool holds static IPs: it lists single IPs, or assigns only on request."""
    pool = compiled(facts).config.pools.get(PoolName(usage.name))
    if pool is None:  # Only the controller's counts are known. A pool that one IP fills lists a single IP.
        return usage.in_use == 1
    if usage.auto_assign is False:
        return True
    return all(ip_range.size == 1 for ip_range in pool.ranges)


def _sharing_advice(waiting: Sequence[str], facts: Facts) -> str:
    """Return how the first waiting Service can share an IP; empty if any of them needs a free IP instead."""
    remedies = []
    for key in waiting:
        service = facts.service(key)
        remedy = "" if service is None else how_to_share(service, facts)
        if not remedy:
            return ""
        remedies.append(remedy)
    return remedies[0]


def _waiting_for(usage: PoolUsage, facts: Facts) -> list[str]:
    by_pool = _waiting_by_pool(facts)
    waiting = list(by_pool.get(usage.name, ()))
    if usage.auto_assign is not False:
        waiting += by_pool.get(_ANY_POOL, ())
    return waiting


@lru_cache(maxsize=2)
def _waiting_by_pool(facts: Facts) -> Mapping[str | None, Sequence[str]]:
    """Return the Services that wait for each pool, or for _ANY_POOL."""
    predicted = predict(facts).allocated
    reasons: dict[str, str] = {key: allocation.reason for key, allocation in predicted.items()}
    # What the controller reports overrides lbctl's own prediction.
    reported = {} if facts.controller_plan is None else facts.controller_plan.services
    for key, allocation in reported.items():
        reasons[key] = allocation.reason

    waiting: dict[str | None, list[str]] = {}
    for key, reason in reasons.items():
        if reason != Reason.POOL_EXHAUSTED:
            continue
        service = facts.service(key)
        # If the Service names no pool, `wanted_pool` is None, which is _ANY_POOL.
        requested_pool = _ANY_POOL if service is None else observe.service(service).wanted_pool
        waiting.setdefault(requested_pool, []).append(key)
    return waiting
