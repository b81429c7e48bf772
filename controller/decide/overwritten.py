"""Recognizes a Service whose IPs another controller has overwritten, such as k3s ServiceLB. Pure.

controller/decide/plan.py then decides as if the status still had the Service's own IPs. Two changes by hand are respected:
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
    if assumed.pool is None or in_transfer or (last is not None and last.outcome is Outcome.IGNORED):
        return ()
    own = _named_in(assumed.condition) if last is None else last.recorded.addresses
    if set(own) == set(assumed.addresses):
        return () if assumed.plain else own
    return () if _is_from_pools(assumed.addresses, ledger) else own


def _is_from_pools(addresses: tuple[IPAddress, ...], ledger: Ledger) -> bool:
    return family_of(addresses) is not None and all(ledger.pool_of(address) is not None for address in addresses)


def _named_in(condition: AssignedCondition | None) -> tuple[IPAddress, ...]:
    """Return the IPs that decision.condition_for wrote into the condition: after a restart, nothing else has them."""
    if condition is None or condition.reason not in _HOLDING:
        return ()
    addresses = leading_ips(condition.message)
    return addresses if family_of(addresses) is not None else ()
