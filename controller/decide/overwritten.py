"""Recognizes a Service whose IPs another controller has overwritten, such as k3s ServiceLB. Pure.

planning/settle.py then decides as if the status still had the Service's own IPs. Two changes by hand are respected:
writing other IPs of a pool, and clearing the status together with the ip-allocated-from-pool annotation.
"""

from __future__ import annotations

from typing import Final

from config.model import IPAddress
from config.transfer import TransferRole
from controller.decide.decision import Decision, Outcome, condition_reason, leading_ips
from controller.decide.ipam.ledger import Ledger
from controller.decide.reason import Reason
from controller.decide.transfer import HANDOVER_REFUSED, TOOK_OVER
from controller.decide.world import AssignedCondition, Recorded, family_of

_HOLDING: Final = frozenset({condition_reason(Reason.HOLDS_ADDRESS), TOOK_OVER, HANDOVER_REFUSED})
"""The reasons of the conditions whose message begins with the Service's IPs."""


def overwritten_ips(assumed: Recorded, last: Decision | None, ledger: Ledger) -> tuple[IPAddress, ...]:
    """Return the Service's own IPs if its status has been overwritten; otherwise nothing. `last` is its previous decision."""
    in_transfer = assumed.transfer_state is not None and assumed.transfer_state.role is not TransferRole.TOOK
    was_ignored = last is not None and last.outcome is Outcome.IGNORED
    if assumed.pool is None or in_transfer or was_ignored:
        return ()
    own_ips = _named_in(assumed.condition) if last is None else last.recorded.addresses
    if set(own_ips) == set(assumed.addresses):
        # The other controller may have added only a hostname or an ipMode.
        return () if assumed.plain else own_ips
    changed_by_hand = _is_from_pools(assumed.addresses, ledger)
    return () if changed_by_hand else own_ips


def _is_from_pools(addresses: tuple[IPAddress, ...], ledger: Ledger) -> bool:
    if family_of(addresses) is None:
        return False
    return all(ledger.pool_of(address) is not None for address in addresses)


def _named_in(condition: AssignedCondition | None) -> tuple[IPAddress, ...]:
    """Return the IPs that decision.condition_for wrote into the condition: after a restart, nothing else has them."""
    if condition is None or condition.reason not in _HOLDING:
        return ()
    addresses = leading_ips(condition.message)
    return addresses if family_of(addresses) is not None else ()
