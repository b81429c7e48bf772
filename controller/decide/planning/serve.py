"""Step 2 of a pass: chooses which Services without an IP are tried, and in what order."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from functools import partial
from itertools import chain

from config.model import IPAddress, ServiceKey
from controller.decide import retention
from controller.decide.allocation_order import AllocationOrder
from controller.decide.ipam.free_ips import FreeIPs
from controller.decide.planning.assign import allocate_missing_ips, request_for
from controller.decide.planning.state import Pass
from controller.decide.world import (
    FamilyPolicy,
    Service,
)


def serve_all(state: Pass) -> None:
    """Allocate until no waiting Service can get an IP.

    To save time, a Service that has waited since an earlier pass is tried again only if
    `ledger.changes` gives a reason:

    * An IP was freed, or a pool began or ceased to retain IPs: all of them are tried.
    * IPs were only taken: those with a stale refusal are tried, mostly to update its message.

    Each allocation is such a change too, so this repeats until no further Service is served.
    """
    affects_all = state.ledger.changes.affect_all_waiting
    retried = state.waiting if affects_all else _with_stale_refusal(state)
    _try_to_serve(state, state.needs_ip.keys() | retried)
    any_served = True
    while any_served:
        # Once a recreated Service has IPs, its retention ends, which may free IPs for others.
        while retention.release_for_recreated(state.decisions, state.retention, state.ledger):
            _try_to_serve(state, state.waiting)
        # Update the refusals to match the final state. This can serve a Service too: one at
        # its quota may only now find an IP of its namespace to share.
        any_served = _try_to_serve(state, _with_stale_refusal(state))
    state.ledger.reset_changes()


def _try_to_serve(state: Pass, keys: AbstractSet[ServiceKey]) -> bool:
    """Try to allocate IPs to these Services; return whether any got one."""
    if not keys:
        return False
    free = _free_ips(state, keys)
    any_served = False
    for service in _in_order(state, keys):
        key = service.key
        # Check this for each Service, because those before it may have taken all freed IPs.
        affects_all = state.ledger.changes.affect_all_waiting
        may_change = key in state.needs_ip or affects_all or _refusal_may_be_stale(state, service)
        if not may_change:
            continue
        held_before = state.ledger.addresses_of(key)
        state.decisions[key] = allocate_missing_ips(state, service, free)
        if state.ledger.addresses_of(key) != held_before:
            any_served = True
    return any_served


def _in_order(state: Pass, keys: AbstractSet[ServiceKey]) -> Iterable[Service]:
    services = [state.services[key] for key in keys]
    if len(services) == 1:
        return services
    order = AllocationOrder(state.ledger, state.retention, state.displaced, partial(request_for, state))
    return order.in_turn(services)


def _free_ips(state: Pass, keys: AbstractSet[ServiceKey]) -> FreeIPs:
    """Return a view of the free IPs that spares those which Services are waiting for.

    It gets generators, so that the Services are not even visited while the pools are full.
    """

    def requested() -> Iterator[IPAddress]:
        for key in chain(keys, state.waiting):
            yield from state.services[key].wanted_addresses

    def previous() -> Iterator[IPAddress]:
        for key in chain(keys, state.waiting):
            yield from state.displaced.get(key) or state.retention.previous(key)

    return FreeIPs(state.ledger, requested(), previous())


def _with_stale_refusal(state: Pass) -> frozenset[ServiceKey]:
    """Return the waiting Services whose refusal may be out of date although no IP was freed."""
    quota_usage_changed = any(name in state.quotas for name in state.ledger.namespaces.changed)
    changes = state.ledger.changes
    if changes.new_claimant or changes.pool_ran_out or quota_usage_changed:
        return frozenset(key for key in state.waiting if _refusal_may_be_stale(state, state.services[key]))
    return frozenset()


def _refusal_may_be_stale(state: Pass, service: Service) -> bool:
    """Return whether the IPs that others have taken could change this Service's refusal."""
    refusal_names_users = service.wanted_addresses or service.sharing.key
    if refusal_names_users and state.ledger.changes.new_claimant:
        return True
    if service.namespace in state.quotas and service.namespace in state.ledger.namespaces.changed:
        return True
    needs_pair = len(service.cluster_ips) > 1 and service.policy is not FamilyPolicy.PREFER_DUAL
    # The refusal of a pair names the exhausted family, so it changes when the other runs out too.
    return needs_pair and state.ledger.changes.pool_ran_out
