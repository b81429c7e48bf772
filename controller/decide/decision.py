"""The planner's input (Change) and output (Decision), and the condition and Events derived from a decision. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from ipaddress import ip_address
from types import MappingProxyType

import msgspec

from config.model import Config, IPAddress, ServiceKey
from controller.decide.pool_changes import Doubt
from controller.decide.reason import Reason, ServiceEvent
from controller.decide.retention import RetentionEntry
from controller.decide.world import NOTHING_RECORDED, AssignedCondition, Nodes, Recorded, Service


class Outcome(StrEnum):
    """The effect of a decision on a Service."""

    IGNORED = "ignored"
    """The Service has another class or type, and nothing that this controller wrote."""
    KEPT = "kept"
    ASSIGNED = "assigned"
    RELEASED = "released"
    """The Service was deleted or is no longer a LoadBalancer, and has no IP."""
    REFUSED = "refused"
    """The Service needs an IP and has none, or keeps its IP although its request cannot be met."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """The planner's result for one Service.

    Attributes:
        service: the Service's key.
        outcome: the effect on the Service.
        reason: the machine-readable reason; `detail` is the message.
        recorded: the desired IPs and pool annotation.
        condition: the desired AddressAssigned condition; None for no condition.
        events: Events to emit immediately.
        problem_event: an Event to emit only if it differs from the Service's previous one.
        events_after_write: Events to emit once `recorded` has been written.
        warnings: the problems with the Service's IPs: a message for each reason.
        reverts: whether it puts back IPs that another client overwrote.
        failure: an internal error, for the log; the Service is then left unchanged.
    """

    service: ServiceKey
    outcome: Outcome
    reason: Reason
    detail: str
    recorded: Recorded = NOTHING_RECORDED
    events: tuple[ServiceEvent, ...] = ()
    problem_event: ServiceEvent | None = None
    events_after_write: tuple[ServiceEvent, ...] = ()
    condition: AssignedCondition | None = None
    warnings: tuple[tuple[Reason, str], ...] = ()
    reverts: bool = False
    failure: Exception | None = field(default=None, compare=False)

    @property
    def warning(self) -> str:
        """All warnings in one message."""
        return "; ".join(text for _, text in self.warnings)

    @property
    def desired(self) -> Recorded:
        """The desired status and annotations, including the condition."""
        return msgspec.structs.replace(self.recorded, condition=self.condition)


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """The changes since the last planning pass.

    None in `services` marks a deleted Service; None for `config`, `quotas`, `nodes` or `doubt` means unchanged. `retention` has
    entries from an earlier process or a restored backup, passed once. `now` is in Unix seconds. Retention is extended for
    `gateway_ips`.
    """

    services: Mapping[ServiceKey, Service | None] = msgspec.field(default_factory=lambda: MappingProxyType({}))
    config: Config | None = None
    quotas: Mapping[str, int] | None = None
    retention: Mapping[ServiceKey, RetentionEntry] = msgspec.field(default_factory=lambda: MappingProxyType({}))
    now: float = 0.0
    nodes: Nodes | None = None
    gateway_ips: AbstractSet[IPAddress] = frozenset()
    doubt: Doubt | None = None


def condition_for(decision: Decision, assumed: Recorded, problem: str) -> AssignedCondition | None:
    """Return the AddressAssigned condition for a decision; `problem` is appended to its message.

    A Service that already had its IP before this controller ran gets no condition unless there is a problem.
    `assumed` is the Service's status as it will be once our pending write has succeeded.
    """
    recorded = decision.recorded
    and_problem = f"; {problem}" if problem else ""
    is_adopted = msgspec.structs.replace(assumed, noted_ips=recorded.noted_ips) == recorded  # `recorded` has no condition.
    match decision.outcome:
        case Outcome.REFUSED:
            return AssignedCondition(bool(recorded.addresses), condition_reason(decision.reason), decision.detail + and_problem)
        case Outcome.KEPT | Outcome.ASSIGNED if decision.reason in {Reason.HANDS_OVER, Reason.TAKES_OVER}:
            return AssignedCondition(bool(recorded.addresses), condition_reason(decision.reason), decision.detail + and_problem)
        case Outcome.KEPT if decision.reason is Reason.AWAITS_POOL and decision.problem_event is not None:
            return AssignedCondition(True, condition_reason(decision.reason), decision.detail + and_problem)
        case Outcome.KEPT if decision.reason in {Reason.NO_POOLS, Reason.AWAITS_POOL}:
            return assumed.condition  # The pool may be back soon.
        case Outcome.KEPT if is_adopted and not problem:
            return None
        case Outcome.KEPT | Outcome.ASSIGNED:
            held = f'{format_ips(recorded.addresses)} from pool "{recorded.pool}"'
            return AssignedCondition(True, condition_reason(Reason.HOLDS_ADDRESS), held + and_problem)
        case _:
            return None


def invalid_retention_event(service: Service) -> ServiceEvent | None:
    """Return the Event about an invalid `keep-address-for`."""
    if not service.retention_problem or not service.load_balancer:
        return None
    return ServiceEvent(
        "Warning", "KeepAddressInvalid", f'the IP of "{service.key}" will not be retained: {service.retention_problem}'
    )


@cache
def condition_reason(reason: Reason) -> str:
    """Return a reason in CamelCase, as conditions spell it."""
    return "".join(part.capitalize() for part in reason.value.split("_"))


def format_ips(addresses: Iterable[IPAddress]) -> str:
    """Return the IPs as a comma-separated list."""
    return ", ".join(map(str, addresses))


def leading_ips(message: str) -> tuple[IPAddress, ...]:
    """Return the IPs that format_ips() put at the start of a message, whatever words follow."""
    addresses = []
    for word in message.split(maxsplit=2):  # A Service has at most two IPs.
        try:
            addresses.append(ip_address(word.removesuffix(",")))
        except ValueError:
            break
    return tuple(addresses)


def deprecation_events(service: Service) -> tuple[ServiceEvent, ...]:
    """Return the Events about deprecated annotations, to emit after the Service is written."""
    events = []
    for key in service.deprecated_annotations:
        _, _, name = key.partition("/")
        note = f"Service annotation {key} is deprecated, use metallb.io/{name}"
        events.append(ServiceEvent("Warning", "deprecatedAnnotation", note))
    return tuple(events)
