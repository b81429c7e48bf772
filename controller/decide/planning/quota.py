"""Checks a Service's request against the IP quota of its namespace."""

from __future__ import annotations

from controller.decide.ipam.allocate import requested_ips
from controller.decide.ipam.request import Refusal, Request
from controller.decide.planning.state import Pass
from controller.decide.reason import Reason
from controller.decide.world import (
    Service,
)


def request_over_quota(state: Pass, service: Service, request: Request) -> Refusal | None:
    """Return a Refusal if even the fewest IPs that satisfy the request exceed the quota."""
    if service.wanted_addresses:
        wanted = requested_ips(request, state.ledger)
        assert not isinstance(wanted, Refusal), "allocate() would have returned it"
        needed = state.ledger.namespaces.count_more(service.namespace, wanted, request.retained)
    elif request.fallback_versions:
        needed = 1  # With PreferDualStack, a single IP will do.
    else:
        needed = len(service.cluster_ips)
    return over_quota(state, service, needed)


def over_quota(state: Pass, service: Service, more: int) -> Refusal | None:
    """Return a Refusal if `more` IPs would exceed the quota of the Service's namespace."""
    remaining = quota_left(state, service)
    if remaining is None or more <= remaining:
        return None
    quota = state.quotas[service.namespace]
    # Omit the current usage: each change of it would cause a write to every waiting Service.
    detail = (
        f'namespace "{service.namespace}" would exceed its IP quota of {quota}, '
        "which includes IPs retained for deleted Services "
        "(annotation lb.metallb-py.io/max-addresses)"
    )
    return Refusal(Reason.NAMESPACE_QUOTA, detail)


def quota_left(state: Pass, service: Service) -> int | None:
    """Return how many more addresses the namespace of the Service may hold; None for no limit."""
    quota = state.quotas.get(service.namespace)
    if quota is None:
        return None
    own_retained = state.retention.retained_for(service.key)
    return quota - state.ledger.namespaces.count(service.namespace, own_retained)
