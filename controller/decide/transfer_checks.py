"""Checks whether the target of a transfer may have the source's IPs.

controller/decide/plan.py checks before a transfer starts, and again before both Services have the IP. The rules are those for
any requested IP, except that the source does not count as a conflict. Pure.
"""

from __future__ import annotations

from config.lb_class import serves
from config.reservations import admits
from controller.decide.decision import format_ips
from controller.decide.ipam.checks import incompatible
from controller.decide.ipam.ledger import Ledger
from controller.decide.ipam.request import FAMILY_NAMES
from controller.decide.world import Family, FamilyPolicy, Service, family_of


def transfer_blocker(source: Service, target: Service, ledger: Ledger, lb_class: str, quota: int | None) -> str:
    """Return what blocks the transfer, with the remedy; empty if nothing does. `quota` is for the target's namespace."""
    for service in (source, target):
        if not service.load_balancer or not serves(lb_class, service.load_balancer_class):
            return f'"{service.key}" is not managed by this controller; check its spec.type and spec.loadBalancerClass'
    addresses = source.recorded.addresses
    pool = ledger.pool_of(addresses[0])
    if pool is None or set(ledger.addresses_of(source.key)) != set(addresses):
        return f'"{source.key}" does not have this IP from a valid pool; run `lbctl explain` for details'
    if target.request_problem:
        return f'"{target.key}": {target.request_problem}'
    if not target.accepts(addresses):
        asked = f'"{target.key}" requests {format_ips(target.wanted_addresses)}'
        if target.requested_by:
            return f'{asked} for Gateway "{target.requested_by}"; remove that IP from the Gateway\'s spec.addresses'
        return f"{asked}; remove metallb.io/loadBalancerIPs and spec.loadBalancerIP from it"
    if target.wanted_pool not in {None, pool.name}:
        return (
            f'"{target.key}" requests pool "{target.wanted_pool}", but the IP is in pool "{pool.name}"; '
            "change metallb.io/address-pool"
        )
    return (
        _family_blocker(source, target)
        or _pool_blocker(source, target, ledger)
        or _sharing_blocker(source, target, ledger)
        or _quota_blocker(source, target, ledger, quota)
    )


def _family_blocker(source: Service, target: Service) -> str:
    offered = family_of(source.recorded.addresses)
    needed = family_of(target.cluster_ips)
    accepts_any_family = needed is Family.DUAL and target.policy is FamilyPolicy.PREFER_DUAL
    if offered is not None and (offered is needed or accepts_any_family):
        return ""
    shown = "an unknown IP family" if needed is None else FAMILY_NAMES[needed]
    return f'"{target.key}" needs {shown}; give both Services the same spec.ipFamilyPolicy and spec.ipFamilies'


def _pool_blocker(source: Service, target: Service, ledger: Ledger) -> str:
    for address in source.recorded.addresses:
        pool = ledger.pool_of(address)
        assert pool is not None, address
        why = incompatible(pool, target.namespace, target.labels)
        if why:
            return f'pool "{pool.name}" {why} ("{target.key}"); change its spec.serviceAllocation'
        if not admits(pool, address, target.key, target.labels):
            return (
                f'pool "{pool.name}" reserves {address} for Services other than "{target.key}"; '
                "change lb.metallb-py.io/reserved-for"
            )
    return ""


def _sharing_blocker(source: Service, target: Service, ledger: Ledger) -> str:
    """Check that the target can share the IPs with the source's fellow users."""
    clash = ledger.conflict(target.key, source.recorded.addresses, target.sharing, ignoring=source.key)
    if clash is None:
        return ""
    remedy = "use other ports" if clash.port else "give it their metallb.io/allow-shared-ip and externalTrafficPolicy"
    return f'{clash}; "{target.key}" must share the IP with them: {remedy}'


def _quota_blocker(source: Service, target: Service, ledger: Ledger, quota: int | None) -> str:
    if quota is None:
        return ""
    given_up = ledger.addresses_of(target.key)
    remaining = ledger.namespaces.count(target.namespace, given_up)
    added = ledger.namespaces.count_more(target.namespace, source.recorded.addresses, given_up)
    if remaining + added <= quota:
        return ""
    return f'namespace "{target.namespace}" would exceed its IP quota of {quota} (annotation lb.metallb-py.io/max-addresses)'
