"""Decides which Services keep, get, lose or wait for an IP. Pure: no clock, I/O or logging.

controller/reconcile.py passes every change to Planner.handle, which decides the affected Services
in a pass of three steps:

1. Settle: a Service that has IPs keeps them if they are still valid (current_ips.py). This step
   comes first, so that no Service takes another's IP.
2. Allocate: the other Services get IPs or wait (allocation_order.py, ipam/allocate.py).
3. Record: each decision gets its condition and Events, and becomes a pending write (writes.py).

For example, a pool shrinks and no longer contains a Service's IP. Step 1 releases that IP, and
notes it as "displaced". Step 2 finds no free IP, so the Service waits. Step 3 stores the lost IP
as "previous". When the pool grows again, step 2 of that later pass gives the IP back.

Terms:
    ledger     The record of which Service holds which IP (ipam/ledger.py).
    waiting    A Service that lacks an IP, or the second one of a dual-stack pair.
    refusal    The reason why a Service waits. It is "stale" if a new attempt could end differently.
    Recorded   What we write to a Service: its IPs, their pool and a condition. Here, a `status`
               is what the Service has, and `decision.recorded` is what it should have.
    assumed    A Service's status as it will be once our pending write has succeeded.
    retention  Remembers IPs, to give them back: the "retained" IPs of a deleted Service, and the
               "previous" IPs that an existing Service has lost (retention.py).
    transfer   A move of an IP from one Service to another, on the user's request (transfer.py).
    doubt      Which missing pools may yet appear, as during a restore (pool_changes.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from itertools import chain
from types import MappingProxyType
from typing import Concatenate, Final, ParamSpec, TypeVar

import msgspec

from config.lb_class import serves
from config.model import Config, IPAddress, PoolName, ServiceKey
from controller.decide import retention, warning_events
from controller.decide.allocation_order import AllocationOrder
from controller.decide.current_ips import (
    NeedsAllocation,
    address_warning,
    freeze,
    keep,
    no_address,
    unchanged,
    wants_second_family,
)
from controller.decide.decision import (
    Change,
    Decision,
    Outcome,
    condition_for,
    deprecation_events,
    format_ips,
    invalid_retention_event,
)
from controller.decide.external_ips import ExternalIPs
from controller.decide.ipam.allocate import allocate, next_free, requested_ips
from controller.decide.ipam.free_ips import FreeIPs
from controller.decide.ipam.ledger import Ledger
from controller.decide.ipam.own_ips import own_ips
from controller.decide.ipam.renumbering import awaits_renumbering
from controller.decide.ipam.request import FAMILY_OF, Allocation, Refusal, Request
from controller.decide.ipam.shortage import exhausted_message
from controller.decide.ipam.unusable import find_problem_ips
from controller.decide.overwritten import overwritten_ips
from controller.decide.pool_changes import NO_DOUBT, Doubt
from controller.decide.reason import Reason, ServiceEvent
from controller.decide.retention import PREVIOUS_S, PreviousIPs, RetentionEntry, RetentionTable
from controller.decide.transfer import Transfers
from controller.decide.transfer_checks import transfer_blocker
from controller.decide.world import (
    NO_NODES,
    Family,
    FamilyPolicy,
    Nodes,
    Recorded,
    Service,
    family_of,
    other_version,
)
from controller.decide.writes import Writes, is_later

__all__ = ["Change", "Decision", "Outcome", "Planner", "World", "plan"]

Result = TypeVar("Result")
Params = ParamSpec("Params")
Warnings = tuple[tuple[Reason, str], ...]


CONTENTION: Final = frozenset({Reason.POOL_EXHAUSTED, Reason.ADDRESS_IN_USE, Reason.ADDRESS_KEPT})
"""The reasons for a refusal that depend on which IPs other Services have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class World:
    """All inputs of a plan.

    Attributes:
        lb_class: selects the managed Services (config/lb_class.py).
        quotas: the maximum number of distinct IPs, by namespace.
        retention: the entries that an earlier controller process stored.
        now: the time in Unix seconds.
    """

    config: Config
    services: Mapping[ServiceKey, Service]
    lb_class: str = ""
    quotas: Mapping[str, int] = field(default_factory=lambda: MappingProxyType({}), hash=False)
    retention: Mapping[ServiceKey, RetentionEntry] = field(default_factory=lambda: MappingProxyType({}), hash=False)
    now: float = 0.0
    nodes: Nodes = NO_NODES
    doubt: Doubt = NO_DOUBT


def plan(world: World) -> Mapping[ServiceKey, Decision]:
    """Decide everything from scratch. Tests compare the Planner's incremental results with it."""
    everything = Change(
        services=world.services,
        config=world.config,
        quotas=world.quotas,
        retention=world.retention,
        now=world.now,
        nodes=world.nodes,
        doubt=world.doubt,
    )
    decisions = Planner(world.lb_class).handle(everything)
    return {decision.service: decision for decision in decisions}


@dataclass(slots=True)
class _Pass:
    """The results of a pass so far."""

    decisions: dict[ServiceKey, Decision] = field(default_factory=dict)
    needs_ip: dict[ServiceKey, tuple[ServiceEvent, ...]] = field(default_factory=dict)
    """The Services that step 1 passes on to step 2, with any Events about IPs that they lost."""


class Planner:
    """The incremental allocator: it remembers its decisions, and revisits those that a change affects.

    A Decision has three kinds of Events. The caller emits `events` at once, `events_after_write`
    once the status is written, and `problem_event` only if it differs from the Service's last one.
    """

    def __init__(self, lb_class: str = "") -> None:
        self.lb_class = lb_class
        self.config: Config | None = None
        self.quotas: Mapping[str, int] = MappingProxyType({})
        self.nodes = NO_NODES
        self.services: dict[ServiceKey, Service] = {}
        self.decisions: dict[ServiceKey, Decision] = {}
        self.ledger = Ledger(Config())
        self.retention = RetentionTable()
        self.transfers = Transfers(self.services)
        self.external_ips = ExternalIPs()
        self._pool_seen = False
        """Whether any configuration so far had a pool."""
        self._waiting: set[ServiceKey] = set()
        """The Services that lack an IP, or the second one of a dual-stack pair."""
        # Step 1 fills these two for each Service that cannot keep its IPs. They last for one pass.
        self._displaced: dict[ServiceKey, tuple[IPAddress, ...]] = {}
        """The IPs in its status that it still wants. Step 2 tries to give them back."""
        self._given_up: dict[ServiceKey, tuple[IPAddress, ...]] = {}
        """All IPs in its status, if it now requests others. Step 3 remembers them if that request fails."""
        self._now = 0.0
        self._writes = Writes(self.services)
        # Through these methods, the caller fetches the pending writes and reports their results.
        self.pending = self._writes.pending
        self.is_blocked = self._writes.is_blocked
        self.is_unresolved = self._writes.is_unresolved
        self.sent = self._writes.sent
        self.written = self._writes.written
        self.refused = self._writes.refused

    # Changes in the cluster.

    def handle(self, change: Change) -> list[Decision]:
        """Decide everything that a change affects. Before the first configuration nothing is decided."""
        self._now = change.now
        affected = change.retention.keys() | change.services.keys()
        for key, service in change.services.items():
            # An entry in spec.externalIPs can conflict with the Service that holds that IP.
            for address in self.external_ips.update(self.services.get(key), service):
                affected.update(self.ledger.holders_of(address))
            self._update_service(key, service)
        self._update_retention(change)
        affected |= self._update_quotas(change.quotas)
        in_transfer = self.transfers.observe(change.services, change.now)
        ledger_was_reset = self._update_config(change)
        if self.config is None:
            return []

        if ledger_was_reset:
            # Fill the empty ledger: first the retained IPs, then each Service claims its own in step 1.
            retention.reapply(self.retention, self.ledger, change.now)
            self._waiting.clear()
            decisions = self._decide(self.services)
        else:
            existing = {key for key in affected if key in self.services}
            decisions = self._decide(existing | in_transfer)
        # Whether a transfer may go on depends on the ledger, which is up to date only now.
        at_next_transfer_step = self.transfers.advance(self.transfer_blocker, change.now)
        if at_next_transfer_step:
            decisions += self._decide(at_next_transfer_step)
        return decisions

    def _update_service(self, key: ServiceKey, service: Service | None) -> None:
        """Store a new or changed Service, or forget a deleted one (None)."""
        known = self.services.get(key)
        if known is not None:
            # Another UID means that the Service was deleted and recreated.
            was_deleted = service is None or service.uid != known.uid
            if was_deleted:
                retained = self.retention.mark_deleted(key, self._now)
                self.ledger.retain(key, retained)
                self.decisions.pop(key, None)
        if service is None:
            self._forget(key)
        else:
            self.services[key] = service

    def _forget(self, key: ServiceKey) -> None:
        self.services.pop(key, None)
        self.decisions.pop(key, None)
        self._waiting.discard(key)
        self.ledger.release(key)
        self._writes.forget(key)

    def _update_retention(self, change: Change) -> None:
        """Load any entries from an earlier process or a backup, and release the IPs of expired ones."""
        retention.restore(change.retention, self.services, self.retention, self.ledger, change.now)
        # Renew the entries whose IPs a Gateway still requests, before expire() can remove them.
        retention.extend(change.gateway_ips, self.retention, self.ledger, change.now)
        retention.expire(self.retention, self.ledger, change.now)

    def _update_quotas(self, quotas: Mapping[str, int] | None) -> set[ServiceKey]:
        """Store the quotas; return the waiting Services whose quota changed.

        The other Services keep their IPs, even above a new quota.
        """
        if quotas is None or quotas == self.quotas:
            return set()
        namespaces = self.quotas.keys() | quotas.keys()
        changed = {name for name in namespaces if self.quotas.get(name) != quotas.get(name)}
        self.quotas = quotas
        return {key for key in self._waiting if self.services[key].namespace in changed}

    def _update_config(self, change: Change) -> bool:
        """Apply configuration and node changes; return whether they required a new, empty ledger."""
        old_config = self.config
        old_doubt = self.ledger.doubt
        # In a Change, None stands for an unchanged value.
        self.nodes = change.nodes or self.nodes
        self.config = change.config or old_config
        self.ledger.doubt = change.doubt or old_doubt
        if self.config is None:
            return False
        same_doubt = self.ledger.doubt == old_doubt
        if change.config is None and change.nodes is None and same_doubt:
            return False
        if self.config.pools or self.config.broken_pools:
            self._pool_seen = True
        problem_ips = find_problem_ips(self.config, self.nodes)
        same_problem_ips = problem_ips == self.ledger.problem_ips
        if _same_pools(old_config, self.config) and same_problem_ips and same_doubt:
            return False
        self.ledger = Ledger(self.config, problem_ips, self.ledger.doubt)
        return True

    # A pass.

    def _decide(self, keys: Iterable[ServiceKey]) -> list[Decision]:
        """Settle, allocate and record these Services, and the waiting ones that this affects."""
        progress = _Pass()
        self._displaced.clear()
        self._given_up.clear()
        self._settle_all(keys, progress)
        self._allocate_all(progress)
        recorded = []
        for key, decision in progress.decisions.items():
            recorded.append(self._catching_errors(self._record, self.services[key], decision))
        return recorded

    def _catching_errors(
        self,
        step: Callable[Concatenate[Service, Params], Result],
        service: Service,
        /,
        *args: Params.args,
        **kwargs: Params.kwargs,
    ) -> Result | Decision:
        """Call `step(service, ...)`, and turn an exception into a decision that reports it.

        The Service then keeps its IPs, and the other Services are unaffected.
        """
        try:
            return step(service, *args, **kwargs)
        except Exception as error:  # noqa: BLE001 - the loop logs it, with the name of the Service
            self._waiting.discard(service.key)
            detail = f"internal error ({type(error).__name__}); "
            detail += "the Service is left unchanged, see the controller's log"
            problem_event = ServiceEvent("Warning", "DecisionFailed", f'"{service.key}": {detail}')
            status = self._writes.assumed(service)
            decision = unchanged(service, status, self.ledger, Reason.FAILED, detail, problem_event)
            decision = replace(decision, failure=error)
            self.decisions[service.key] = decision
            return decision

    # Step 1: settle.

    def _settle_all(self, keys: Iterable[ServiceKey], progress: _Pass) -> None:
        services = [self.services[key] for key in keys]
        for service in sorted(services, key=self._holders_first):
            self._waiting.discard(service.key)
            result = self._catching_errors(self._settle, service)
            if isinstance(result, Decision):
                progress.decisions[service.key] = result
                if wants_second_family(service, result):
                    self._waiting.add(service.key)
                    progress.needs_ip[service.key] = ()
            else:
                progress.needs_ip[service.key] = result  # The Events about any IPs that it lost.

    def _holders_first(self, service: Service) -> tuple[bool, tuple[str, ServiceKey]]:
        """Return a sort key: Services with IPs first, then by age.

        A Service whose status was overwritten comes last, so that it takes no IP from a holder.
        """
        has_ips = bool(self._writes.assumed(service).addresses)
        is_holder = has_ips and not self._overwritten_ips(service)
        return (not is_holder, service.age)

    def _settle(self, service: Service) -> Decision | NeedsAllocation:
        """Decide whether a Service keeps the IPs in its status.

        If it needs new IPs, return NeedsAllocation, which is a tuple of Events for step 2 to emit.
        """
        status = self._writes.assumed(service)
        # If the user has changed the request, the Service may lose its claim to its previous IPs.
        retention.follow_request(service, status, self.retention, self.ledger)
        is_managed = service.load_balancer and serves(self.lb_class, service.load_balancer_class)
        if not is_managed:
            return self._keep_or_release(service, status)
        if status.addresses and self._all_pools_missing_by_accident(status):
            return freeze(service, status, self.ledger)  # It keeps its IPs.

        our_ips = self._overwritten_ips(service)
        if our_ips:
            return self._settle_overwritten(service, status, our_ips)
        return self._keep_or_note_loss(service, status)

    def _settle_overwritten(
        self,
        service: Service,
        status: Recorded,
        our_ips: tuple[IPAddress, ...],
    ) -> Decision | NeedsAllocation:
        """Decide as if the status still had the IPs that we assigned, so that they are written back."""
        # A "plain" status has no hostname, and the default ipMode.
        our_status = msgspec.structs.replace(status, addresses=our_ips, plain=True)
        result = self._keep_or_note_loss(service, our_status)
        if isinstance(result, Decision):
            gets_them_back = result.recorded.addresses == our_ips
            return replace(result, reverts=gets_them_back)
        return result

    def _keep_or_note_loss(self, service: Service, status: Recorded) -> Decision | NeedsAllocation:
        result = self._keep_or_release(service, status)
        if status.addresses != self.ledger.addresses_of(service.key):
            self._note_lost_ips(service, status)
        return result

    def _keep_or_release(self, service: Service, status: Recorded) -> Decision | NeedsAllocation:
        """Claim the IPs of `status` in the ledger if the Service may keep them, or else release them."""
        # Unless the Service is in a transfer, this just calls current_ips.settle.
        return self.transfers.settle(service, status, self.ledger, self.lb_class)

    def _all_pools_missing_by_accident(self, status: Recorded) -> bool:
        """Return whether there is no pool, although the last one was not removed on purpose."""
        if self.ledger.pools or self.ledger.broken_pools:
            return False
        if not self._pool_seen:
            return True  # We have seen no removal. The pools may be in another namespace, or yet to come.
        return self.ledger.doubt.awaits(status.pool)

    def _overwritten_ips(self, service: Service) -> tuple[IPAddress, ...]:
        """Return the IPs that we assigned, if another controller has overwritten the status."""
        last_decision = self.decisions.get(service.key)
        return overwritten_ips(self._writes.assumed(service), last_decision, self.ledger)

    def _note_lost_ips(self, service: Service, status: Recorded) -> None:
        """Note the IPs that the Service could not keep, so that step 2 can try to give them back."""
        is_single_ip_or_pair = family_of(status.addresses) is not None
        if not is_single_ip_or_pair or self.transfers.involves(service.key):
            return
        still_wanted = retention.still_requested(service, status, self.ledger)
        self._displaced[service.key] = still_wanted
        if still_wanted != status.addresses:
            self._given_up[service.key] = status.addresses

    # Step 2: allocate.

    def _allocate_all(self, progress: _Pass) -> None:
        """Allocate until no waiting Service can get an IP.

        To save time, a Service that has waited since an earlier pass is tried again only if
        `ledger.changes` gives a reason:

        * An IP was freed, or a pool began or ceased to retain IPs: all of them are tried.
        * IPs were only taken: those with a stale refusal are tried, mostly to update its message.

        Each allocation is such a change too, so this repeats until no further Service is served.
        """
        affects_all = self.ledger.changes.affect_all_waiting
        retried = self._waiting if affects_all else self._with_stale_refusal()
        self._try_to_serve(progress.needs_ip.keys() | retried, progress)
        any_served = True
        while any_served:
            # Once a recreated Service has IPs, its retention ends, which may free IPs for others.
            while retention.release_for_recreated(progress.decisions, self.retention, self.ledger):
                self._try_to_serve(self._waiting, progress)
            # Update the refusals to match the final state. This can serve a Service too: one at
            # its quota may only now find an IP of its namespace to share.
            any_served = self._try_to_serve(self._with_stale_refusal(), progress)
        self.ledger.reset_changes()

    def _try_to_serve(self, keys: AbstractSet[ServiceKey], progress: _Pass) -> bool:
        """Try to allocate IPs to these Services; return whether any got one."""
        if not keys:
            return False
        free = self._free_ips(keys)
        any_served = False
        for service in self._in_order(keys):
            key = service.key
            # Check this for each Service, because those before it may have taken all freed IPs.
            affects_all = self.ledger.changes.affect_all_waiting
            may_change = key in progress.needs_ip or affects_all or self._refusal_may_be_stale(service)
            if not may_change:
                continue
            held_before = self.ledger.addresses_of(key)
            progress.decisions[key] = self._allocate_missing_ips(service, progress, free)
            if self.ledger.addresses_of(key) != held_before:
                any_served = True
        return any_served

    def _allocate_missing_ips(self, service: Service, progress: _Pass, free: FreeIPs) -> Decision:
        """Allocate all IPs to a Service that has none, or else the second of its dual-stack pair."""
        key = service.key
        if not self.ledger.addresses_of(key):
            events = progress.needs_ip.get(key, ())
            return self._catching_errors(self._allocate, service, events, free)
        kept = progress.decisions.get(key)
        if kept is None:
            # The Events of a decision from an earlier pass have been emitted already.
            kept = replace(self.decisions[key], events=())
        return self._catching_errors(self._add_second_family, service, kept, free)

    def _in_order(self, keys: AbstractSet[ServiceKey]) -> Iterable[Service]:
        services = [self.services[key] for key in keys]
        if len(services) == 1:
            return services
        order = AllocationOrder(self.ledger, self.retention, self._displaced, self._request)
        return order.in_turn(services)

    def _free_ips(self, keys: AbstractSet[ServiceKey]) -> FreeIPs:
        """Return a view of the free IPs that spares those which Services are waiting for.

        It gets generators, so that the Services are not even visited while the pools are full.
        """

        def requested() -> Iterator[IPAddress]:
            for key in chain(keys, self._waiting):
                yield from self.services[key].wanted_addresses

        def previous() -> Iterator[IPAddress]:
            for key in chain(keys, self._waiting):
                yield from self._displaced.get(key) or self.retention.previous(key)

        return FreeIPs(self.ledger, requested(), previous())

    def _with_stale_refusal(self) -> frozenset[ServiceKey]:
        """Return the waiting Services whose refusal may be out of date although no IP was freed."""
        quota_usage_changed = any(name in self.quotas for name in self.ledger.namespaces.changed)
        changes = self.ledger.changes
        if changes.new_claimant or changes.pool_ran_out or quota_usage_changed:
            return frozenset(key for key in self._waiting if self._refusal_may_be_stale(self.services[key]))
        return frozenset()

    def _refusal_may_be_stale(self, service: Service) -> bool:
        """Return whether the IPs that others have taken could change this Service's refusal."""
        # The refusal of a requested IP names its holders.
        if service.wanted_addresses and self.ledger.changes.new_claimant:
            return True
        if service.namespace in self.quotas and service.namespace in self.ledger.namespaces.changed:
            return True
        needs_pair = len(service.cluster_ips) > 1 and service.policy is not FamilyPolicy.PREFER_DUAL
        if not needs_pair:
            return False
        # The refusal of a pair names the exhausted family, so it changes when the other runs out too.
        shareable_ips_changed = bool(service.sharing.key) and self.ledger.changes.new_claimant
        return self.ledger.changes.pool_ran_out or shareable_ips_changed

    def _allocate(self, service: Service, events: tuple[ServiceEvent, ...], free: FreeIPs) -> Decision:
        """Allocate IPs to the Service, or record why that failed and add it to the waiting set."""
        request = self._request(service)
        result = self._choose_ips(service, request, free)
        if isinstance(result, Refusal):
            self._waiting.add(service.key)
            return self._refuse(service, result, events)
        self.ledger.claim(service.key, result.addresses, service.sharing)
        decision = _assigned(service, request, result, events)
        has_all_families = len(result.addresses) == len(service.cluster_ips)
        if has_all_families or service.wanted_addresses:
            self._waiting.discard(service.key)
            return decision

        # The Service prefers dual-stack, but has one IP so far.
        self._waiting.add(service.key)
        got_own_ip_back = result.addresses[0] in request.own
        if not got_own_ip_back:
            return decision  # allocate() has already looked for a pair.
        # allocate() was content with the Service's own IP, and did not look for a second.
        extended = self._add_second_family(service, decision, free)
        # Both decisions have the deprecation Events, or all the same ones if no IP was added.
        all_events = decision.events_after_write + extended.events_after_write
        distinct_events = tuple(dict.fromkeys(all_events))
        return replace(extended, events_after_write=distinct_events)

    def _refuse(self, service: Service, refusal: Refusal, events: tuple[ServiceEvent, ...]) -> Decision:
        detail = refusal.detail
        if service.requested_by:
            detail += f' (requested by Gateway "{service.requested_by}")'
        warning = warning_events.allocation_failed(service, refusal.reason, detail)
        decision = no_address(service, self.ledger, Outcome.REFUSED, refusal.reason, detail, warning)
        return replace(decision, events=events)

    def _add_second_family(self, service: Service, kept: Decision, free: FreeIPs) -> Decision:
        """Try to give a PreferDualStack Service with one IP the other family, from the same pool.

        `kept` is the decision that gives it the first IP. That stands if there is no second.
        """
        (first,) = kept.recorded.addresses
        pool = kept.recorded.pool
        assert pool is not None
        version = other_version(first.version)
        request = self._request(service)  # It asks only for the missing family.
        second = own_ips(request, self.ledger).get(pool)
        if not second or not request.fits_quota(second, self.ledger):
            second = next_free(pool, request.family, request, self.ledger, free)
        if not second:
            cause = self._why_no_second_ip(service, pool, version)
            note = f'no additional IP for "{service.key}": {cause}'
            return replace(kept, problem_event=ServiceEvent("Normal", "AdditionalAssignFailed", note))
        if awaits_renumbering(second, request, self.ledger):
            return kept  # Another Service may be about to move to that IP, after a change of the IPv6 prefix.
        self._waiting.discard(service.key)
        dual_stack = keep(service, Allocation((first, *second), pool), self.ledger)
        event = ServiceEvent("Normal", "IPAllocated", f'Assigned additional IP "{format_ips(second)}"')
        return replace(
            dual_stack,
            events=kept.events,
            outcome=Outcome.ASSIGNED,
            reason=Reason.ASSIGNED,
            events_after_write=(event, *deprecation_events(service)),
        )

    def _why_no_second_ip(self, service: Service, pool: PoolName, version: int) -> str:
        if quota_refusal := self._over_quota(service, more=1):
            return quota_refusal.detail
        return exhausted_message(pool, version, self.ledger, service.sharing)

    def _request(self, service: Service) -> Request:
        """Return what a Service needs: all its IPs, or the second one from the pool of the first."""
        family, pool = self._needed_family_and_pool(service)
        fallback_versions: tuple[int, ...] = ()
        if family is Family.DUAL and service.policy is FamilyPolicy.PREFER_DUAL:
            fallback_versions = (service.primary, other_version(service.primary))
        return Request(
            service=service.key,
            family=family,
            labels=service.labels,
            addresses=service.wanted_addresses,
            pool=pool,
            fallback_versions=fallback_versions,
            sharing=service.sharing,
            retained=self.retention.retained_for(service.key),
            quota_left=self._quota_left(service),
            displaced=self._displaced.get(service.key, ()),
            previous=self.retention.previous(service.key),
            awaited=self.retention.awaited(service.key),
            given_up=self.retention.has_given_up(service.key),
            last_pool=self._writes.assumed(service).pool,
            host_part=service.wanted_host_part,
        )

    def _needed_family_and_pool(self, service: Service) -> tuple[Family, PoolName | None]:
        service_family = family_of(service.cluster_ips)
        assert service_family is not None, service.key
        held = self.ledger.addresses_of(service.key)
        pool_of_first = self.ledger.pool_of(held[0]) if held else None
        if pool_of_first is None:
            return service_family, service.wanted_pool
        missing_version = other_version(held[0].version)
        return FAMILY_OF[missing_version], pool_of_first.name

    def _choose_ips(self, service: Service, request: Request, free: FreeIPs) -> Allocation | Refusal:
        """Return the IPs for a request, or the most useful reason to refuse it."""
        if service.request_problem:
            return Refusal(Reason.BAD_REQUEST, service.request_problem)
        result = allocate(request, self.ledger, free)
        if isinstance(result, Refusal):
            if result.reason in CONTENTION:
                # If the quota is exceeded too, report that: it does not change with other Services.
                return self._request_over_quota(service, request) or result
            return result
        if awaits_renumbering(result.addresses, request, self.ledger):
            detail = "waiting for other Services to move to a new IPv6 prefix"
            return Refusal(Reason.AWAITS_POOL, detail)
        if service.wanted_addresses:
            # allocate() checks the quota only for IPs that it chooses itself.
            return self._request_over_quota(service, request) or result
        return result

    def _request_over_quota(self, service: Service, request: Request) -> Refusal | None:
        """Return a Refusal if even the fewest IPs that satisfy the request exceed the quota."""
        if service.wanted_addresses:
            wanted = requested_ips(request, self.ledger)
            assert not isinstance(wanted, Refusal), "allocate() would have returned it"
            needed = self.ledger.namespaces.count_more(service.namespace, wanted, request.retained)
        elif request.fallback_versions:
            needed = 1  # With PreferDualStack, a single IP will do.
        else:
            needed = len(service.cluster_ips)
        return self._over_quota(service, needed)

    def _over_quota(self, service: Service, more: int) -> Refusal | None:
        """Return a Refusal if `more` IPs would exceed the quota of the Service's namespace."""
        quota_left = self._quota_left(service)
        if quota_left is None or more <= quota_left:
            return None
        quota = self.quotas[service.namespace]
        # Omit the current usage: each change of it would cause a write to every waiting Service.
        detail = (
            f'namespace "{service.namespace}" would exceed its IP quota of {quota}, '
            "which includes IPs retained for deleted Services "
            "(annotation lb.metallb-py.io/max-addresses)"
        )
        return Refusal(Reason.NAMESPACE_QUOTA, detail)

    def _quota_left(self, service: Service) -> int | None:
        """Return how many more addresses the namespace of the Service may hold; None for no limit."""
        quota = self.quotas.get(service.namespace)
        if quota is None:
            return None
        own_retained = self.retention.retained_for(service.key)
        return quota - self.ledger.namespaces.count(service.namespace, own_retained)

    # Step 3: record.

    def _record(self, service: Service, decision: Decision) -> Decision:
        """Complete the decision with its condition and Events, store it, and register the write."""
        key = service.key
        # How long its IPs will be retained if the Service is deleted.
        keep_for_s, retention_note = retention.period(service, decision.recorded.pool, self.ledger)
        if key in self.transfers.released_sources():
            keep_for_s = 0.0  # Its IPs now belong to the target of the transfer.
        if decision.outcome is Outcome.IGNORED:  # We write nothing to it, as when it has another class.
            self._writes.forget(key)
        else:
            decision = self._with_warnings_and_condition(service, decision, retention_note)
            self._writes.set_desired(service, decision, self.ledger.addresses_of(key))
            self._writes.observed(service)  # Drops the earlier writes that this version makes obsolete.
        self._remember_ips(service, keep_for_s)
        self.decisions[key] = decision
        return decision

    def _with_warnings_and_condition(self, service: Service, decision: Decision, retention_note: str) -> Decision:
        warnings, warning_event = self._warnings(service, decision)
        if warnings != decision.warnings:
            decision = replace(decision, warnings=warnings)
        decision = self._with_condition(service, decision, retention_note)
        # The Event must be added after the condition. While a Service's pool is only briefly missing,
        # its condition stays as it is, and condition_for() knows that case by the lack of a problem_event.
        if warning_event and not decision.problem_event:
            decision = replace(decision, problem_event=warning_event)
        return decision

    def _warnings(self, service: Service, decision: Decision) -> tuple[Warnings, ServiceEvent | None]:
        """Return the warnings about the Service's IPs, and an Event for its most important problem."""
        warnings, address_event = address_warning(decision, self.ledger)
        conflict_event = self.external_ips.conflict(service, decision.recorded.addresses)
        if conflict_event:
            warnings.insert(0, (Reason.EXTERNAL_IP_CONFLICT, conflict_event.note))
        event = (
            conflict_event
            or warning_events.unknown_annotation_event(service)
            or invalid_retention_event(service)
            or warning_events.transfer_rejected(self.transfers.problems.get(service.key, ""))
            or address_event
        )
        return tuple(warnings), event

    def _with_condition(self, service: Service, decision: Decision, retention_note: str) -> Decision:
        """Add the AddressAssigned condition, and the record of a completed transfer."""
        status = self._writes.assumed(service)
        notes = (
            self.transfers.receipt(service, decision),
            service.retention_problem,
            retention_note,
            self.transfers.problems.get(service.key, ""),
            decision.warning,
        )
        message_suffix = "; ".join(note for note in notes if note)
        recorded = self.transfers.with_transfer_state(decision.recorded, service)
        if recorded != decision.recorded:
            decision = replace(decision, recorded=recorded)
        condition = condition_for(decision, status, message_suffix)
        condition = self.transfers.with_reason(service, decision, condition)
        return replace(decision, condition=condition)

    def _remember_ips(self, service: Service, keep_for_s: float) -> None:
        """Record the Service's IPs in the retention table, and those that it has just lost."""
        key = service.key
        held = self.ledger.addresses_of(key)
        lost = tuple(address for address in self._displaced.get(key, ()) if address not in held)
        until = self._now + max(PREVIOUS_S, keep_for_s)
        if key in self._given_up and not held:
            # The new request failed. If it was a typo, correcting it brings the old IPs back.
            self.retention.give_up(key, self._given_up[key], until)
        elif lost:
            # IPs that disappeared with their pool are "awaited": they return when the pool does.
            pool_is_gone = any(self.ledger.pool_of(address) is None for address in lost)
            awaited = lost if pool_is_gone else ()
            self.retention.remember(key, PreviousIPs(lost, until, service.request, awaited))
        retention.track(key, held, self.retention, self.ledger, keep_for_s)

    # The progress of writes.

    def refresh(self, key: ServiceKey, version: str) -> list[Decision]:
        """Record a newer resourceVersion of an otherwise unchanged Service; ignore an older one.

        Decide again if the newer version shows that our write was reverted.
        """
        service = self.services.get(key)
        if service is None or not is_later(version, service.version):
            return []
        assumed_before = self._writes.assumed(service)
        service = replace(service, version=version)
        self.services[key] = service
        if key not in self.decisions or self.decisions[key].outcome is Outcome.IGNORED:
            return []
        if self._writes.assumed(service) != assumed_before:
            return self._decide([key])
        self._writes.observed(service)
        return []

    def reread(self, fresh: Service) -> bool:
        """Accept a Service that was read again after a write conflict or a lost response.

        Return False if more than its resourceVersion has changed, so that it needs a new decision.
        """
        known = self.services.get(fresh.key)
        if known is None or replace(known, version=fresh.version) != fresh:
            return False
        self.refresh(fresh.key, fresh.version)
        latest = self.services[fresh.key]
        if latest.version == fresh.version:
            # The read is up to date and shows no change, so our write did not take effect.
            self._writes.not_arrived(latest)
        return True

    def take_unblocked(self) -> frozenset[ServiceKey]:
        """Return the Services whose write may have become possible since the last call.

        Except in a transfer, an IP is written to its new holder only after it has left the status of the former one.
        """
        unblocked: set[ServiceKey] = set()
        for address in self._writes.take_cleared():
            unblocked.update(self.ledger.holders_of(address))
        return frozenset(unblocked)

    @property
    def unconfirmed(self) -> tuple[ServiceKey, ...]:
        """The Services with a write that is pending, in flight, or not yet seen by the watch."""
        return self._writes.unconfirmed

    # Queries.

    @property
    def waiting(self) -> list[ServiceKey]:
        """The Services that are waiting for a first or second IP, oldest first."""
        return sorted(self._waiting, key=lambda key: self.services[key].age)

    @property
    def misses_pool(self) -> bool:
        """Whether a Service has been pending since it lost an IP that is in no pool now."""
        for entry in self.retention.entries.values():
            is_pending = not entry.addresses
            if is_pending and self.ledger.pool_of(entry.last_addresses[0]) is None:
                return True
        return False

    def transfer_blocker(self, source: Service, target: Service) -> str:
        """Return why the source cannot transfer its IPs to the target; empty if it can."""
        quota = self.quotas.get(target.namespace)
        return transfer_blocker(source, target, self.ledger, self.lb_class, quota)

    def wake_at(self) -> float | None:
        """Return when handle() is next due without a change: a retention expires, or a transfer step ends."""
        times = (self.retention.wake_at(), self.transfers.wake_at())
        return min((time for time in times if time is not None), default=None)

    def check_invariants(self) -> None:
        """Assert that the ledger matches the decisions, and that waiting Services lack an IP."""
        self.ledger.check_invariants()
        held = dict(self.ledger.holdings())
        managed: list[Service] = []
        decided: dict[ServiceKey, set[IPAddress]] = {}
        for key, decision in self.decisions.items():
            if decision.outcome is Outcome.IGNORED:
                continue
            managed.append(self.services[key])
            if decision.recorded.addresses and key not in self.transfers.released_sources():
                decided[key] = set(decision.recorded.addresses)
        assert decided == {key: set(addresses) for key, addresses in held.items()}
        assert all(len(held.get(key, ())) < 2 for key in self._waiting)
        self._writes.check_invariants(managed)

        retained: list[IPAddress] = []
        for key, entry in self.retention.entries.items():
            was_deleted = entry.until is not None
            if was_deleted:
                assert key not in held
                retained += entry.addresses
            else:
                assert held.get(key, ()) == entry.addresses
        self.ledger.check_retained(retained)


def _assigned(
    service: Service,
    request: Request,
    allocation: Allocation,
    events: tuple[ServiceEvent, ...],
) -> Decision:
    """Return the decision that gives a Service newly allocated IPs."""
    description = format_ips(allocation.addresses)
    if allocation.addresses == request.retained:
        description = f"retained IP {description}"
    elif allocation.addresses == request.previous:
        description = f"previous IP {description}"
    quoted = " ".join(f'"{address}"' for address in allocation.addresses)
    allocated_event = ServiceEvent("Normal", "IPAllocated", f"Assigned IP [{quoted}]")
    return Decision(
        service=service.key,
        outcome=Outcome.ASSIGNED,
        reason=Reason.ASSIGNED,
        detail=f'assigned {description} from pool "{allocation.pool}"',
        recorded=Recorded(allocation.addresses, allocation.pool),
        events=events,
        events_after_write=(allocated_event, *deprecation_events(service)),
    )


def _same_pools(old: Config | None, new: Config) -> bool:
    return old is not None and old.pools == new.pools and old.broken_pools == new.broken_pools
