"""Step 1 of a pass: decides which Services keep the IPs in their status."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial

import msgspec

from config.lb_class import serves
from config.model import IPAddress, ServiceKey
from controller.decide import retention
from controller.decide.current_ips import (
    NeedsAllocation,
    freeze,
    wants_second_family,
)
from controller.decide.decision import (
    Decision,
)
from controller.decide.last_ips import Last
from controller.decide.overwritten import overwritten_ips
from controller.decide.planning.state import Pass
from controller.decide.reason import Reason
from controller.decide.world import (
    Recorded,
    Service,
    family_of,
)


def settle_all(state: Pass, keys: Iterable[ServiceKey]) -> None:
    """Decide the Services that keep their IPs, and pass the others on to step 2."""
    services = [state.services[key] for key in keys]
    for service in sorted(services, key=partial(_users_first, state)):
        state.waiting.discard(service.key)
        result = state.catching_errors(_settle, service)
        if not isinstance(result, Decision) or result.reason not in {Reason.HANDS_OVER, Reason.OTHER_CLASS}:
            _remember_released_ips(state, service)
        if isinstance(result, Decision):
            state.decisions[service.key] = result
            if wants_second_family(service, result):
                state.waiting.add(service.key)
                state.needs_ip[service.key] = ()
        else:
            state.needs_ip[service.key] = result  # The Events about any IPs that it lost.


def _remember_released_ips(state: Pass, service: Service) -> None:
    """Remember the IPs that the Service no longer holds, before step 2 can hand them out."""
    status = state.writes.assumed(service)
    was_cleared_by_hand = service.load_balancer and not status.addresses
    before = state.stored_decisions.get(service.key)
    if before and before.reason is Reason.OTHER_CLASS:
        return
    # The API server clears the status when the type changes. After a restart, only the annotation has the IPs then.
    decided = before.recorded.addresses if before else ()
    noted = [ip for ip in state.restored_ips(service) if not state.ledger.users_of(ip) and not state.ledger.is_retained(ip)]
    had = decided or status.addresses or noted
    released = tuple(address for address in had if address not in state.ledger.addresses_of(service.key))
    if family_of(released) and not was_cleared_by_hand:
        state.retention.last.remember(service.key, Last(released, state.now, state.restricted_pool(service)), state.ledger)


def _users_first(state: Pass, service: Service) -> tuple[bool, tuple[str, ServiceKey]]:
    """Return a sort key: Services with IPs first, then by age.

    A Service whose status was overwritten comes last, so that it takes no IP from a user.
    """
    has_ips = bool(state.writes.assumed(service).addresses)
    is_user = has_ips and not _overwritten_ips(state, service)
    return (not is_user, service.age)


def _settle(state: Pass, service: Service) -> Decision | NeedsAllocation:
    """Decide whether a Service keeps the IPs in its status.

    If it needs new IPs, return NeedsAllocation, which is a tuple of Events for step 2 to emit.
    """
    status = state.writes.assumed(service)
    # If the user has changed the request, the Service may lose its claim to its previous IPs.
    retention.follow_request(service, status, state.retention, state.ledger)
    is_managed = service.wants_ip and serves(state.lb_class, service.load_balancer_class)
    if not is_managed:
        return _keep_or_release(state, service, status)
    if status.addresses and _all_pools_missing_by_accident(state, status):
        return freeze(service, status, state.ledger)  # It keeps its IPs.

    our_ips = _overwritten_ips(state, service)
    if our_ips:
        return _settle_overwritten(state, service, status, our_ips)
    return _keep_or_note_loss(state, service, status)


def _settle_overwritten(
    state: Pass,
    service: Service,
    status: Recorded,
    our_ips: tuple[IPAddress, ...],
) -> Decision | NeedsAllocation:
    """Decide as if the status still had the IPs that we assigned, so that they are written back."""
    # A "plain" status has no hostname, and the default ipMode.
    our_status = msgspec.structs.replace(status, addresses=our_ips, plain=True)
    result = _keep_or_note_loss(state, service, our_status)
    if isinstance(result, Decision):
        gets_them_back = result.recorded.addresses == our_ips
        return replace(result, reverts=gets_them_back)
    return result


def _keep_or_note_loss(state: Pass, service: Service, status: Recorded) -> Decision | NeedsAllocation:
    result = _keep_or_release(state, service, status)
    if status.addresses != state.ledger.addresses_of(service.key):
        _note_lost_ips(state, service, status)
    return result


def _keep_or_release(state: Pass, service: Service, status: Recorded) -> Decision | NeedsAllocation:
    """Claim the IPs of `status` in the ledger if the Service may keep them, or else release them."""
    # Unless the Service is in a transfer, this just calls current_ips.settle.
    return state.transfers.settle(service, status, state.ledger, state.lb_class)


def _all_pools_missing_by_accident(state: Pass, status: Recorded) -> bool:
    """Return whether there is no pool, although the last one was not removed on purpose."""
    if state.ledger.pools or state.ledger.broken_pools:
        return False
    if not state.pool_seen:
        return True  # We have seen no removal. The pools may be in another namespace, or yet to come.
    return state.ledger.doubt.awaits(status.pool)


def _overwritten_ips(state: Pass, service: Service) -> tuple[IPAddress, ...]:
    """Return the IPs that we assigned, if another controller has overwritten the status."""
    last_decision = state.stored_decisions.get(service.key)
    return overwritten_ips(state.writes.assumed(service), last_decision, state.ledger)


def _note_lost_ips(state: Pass, service: Service, status: Recorded) -> None:
    """Note the IPs that the Service could not keep, so that step 2 can try to give them back."""
    is_single_ip_or_pair = family_of(status.addresses) is not None
    if not is_single_ip_or_pair or state.transfers.involves(service.key):
        return
    still_wanted = retention.still_requested(service, status, state.ledger)
    state.displaced[service.key] = still_wanted
    if still_wanted != status.addresses:
        state.given_up[service.key] = status.addresses
