"""The state that the steps of one pass share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Concatenate

from config.model import IPAddress, PoolName, ServiceKey
from controller.decide.current_ips import (
    unchanged,
)
from controller.decide.decision import (
    Decision,
)
from controller.decide.external_ips import ExternalIPs
from controller.decide.ipam.ledger import Ledger
from controller.decide.reason import Reason, ServiceEvent
from controller.decide.retention import RetentionTable
from controller.decide.transfer import Transfers
from controller.decide.world import (
    Service,
    first_of_each_family,
)
from controller.decide.writes import Writes


@dataclass(slots=True, kw_only=True)
class Pass:
    """One pass of the planner: its inputs, the Planner's tables that it updates in place, and its results so far."""

    # Inputs.
    now: float
    edit_s: float
    lb_class: str
    services: Mapping[ServiceKey, Service]
    quotas: Mapping[str, int]
    external_ips: ExternalIPs
    pool_seen: bool
    """Whether any configuration so far had a pool."""

    # The Planner's tables.
    ledger: Ledger
    retention: RetentionTable
    transfers: Transfers
    writes: Writes
    waiting: set[ServiceKey]
    retry_at: dict[ServiceKey, float]
    """When to decide again about each Service that waits for the end of an edit."""
    stored_decisions: dict[ServiceKey, Decision]
    """The last complete decision about each Service. Step 3 adds those of this pass."""

    # Results.
    decisions: dict[ServiceKey, Decision] = field(default_factory=dict)
    needs_ip: dict[ServiceKey, tuple[ServiceEvent, ...]] = field(default_factory=dict)
    """The Services that step 1 passes on to step 2, with any Events about IPs that they lost."""
    displaced: dict[ServiceKey, tuple[IPAddress, ...]] = field(default_factory=dict)
    """The IPs that a Service could not keep in step 1, but still wants. Step 2 tries to give them back."""
    given_up: dict[ServiceKey, tuple[IPAddress, ...]] = field(default_factory=dict)
    """All IPs in a Service's status, if it now requests others. Step 3 remembers them if that request fails."""

    def restored_ips(self, service: Service) -> tuple[IPAddress, ...]:
        """Return the IPs that are noted on a Service that has come without a status. Anyone can write that annotation."""
        status = self.writes.assumed(service)
        before = self.stored_decisions.get(service.key)
        if status.addresses or (before and before.recorded.addresses):
            return ()
        noted = first_of_each_family(status.noted_ips)
        return tuple(address for address in noted if not self.retention.last.contradicts(address, service.key))

    def restricted_pool(self, service: Service) -> PoolName | None:
        """Return the Service's pool if it is restricted. Without an IP from an existing pool, return the last such answer."""
        for address in self.ledger.addresses_of(service.key):
            if pool := self.ledger.pool_of(address):
                return pool.name if pool.restricted else None
        return self.writes.assumed(service).restricted_pool or self.retention.last.of(service.key).restricted_pool

    def catching_errors[**Params, Result](
        self,
        step: Callable[Concatenate[Pass, Service, Params], Result],
        service: Service,
        /,
        *args: Params.args,
        **kwargs: Params.kwargs,
    ) -> Result | Decision:
        """Call `step(self, service, ...)`, and turn an exception into a decision that reports it.

        The Service then keeps its IPs, and the other Services are unaffected.
        """
        try:
            return step(self, service, *args, **kwargs)
        except Exception as error:  # noqa: BLE001 - the loop logs it, with the name of the Service
            self.waiting.discard(service.key)
            detail = f"internal error ({type(error).__name__}); "
            detail += "the Service is left unchanged, see the controller's log"
            problem_event = ServiceEvent("Warning", "DecisionFailed", f'"{service.key}": {detail}')
            status = self.writes.assumed(service)
            decision = unchanged(service, status, self.ledger, Reason.FAILED, detail, problem_event)
            decision = replace(decision, failure=error)
            self.stored_decisions[service.key] = decision
            return decision
