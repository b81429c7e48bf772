"""Decides whether it is this node's fault that the gateway of a service VLAN is silent. Pure.

Silence alone is no proof: if the gateway itself is down, moving IPs helps nobody. So each node publishes which gateways may
work for it, which elections ignore, and compares itself with the others. For each gateway, the node is in one of three states:

    state      meaning                      next state
    no worse   no other node does better    worse when one does
    worse      another node does better     failing after CONFIRM_S; no worse if that ends sooner
    failing    the fault is published       no worse when the gateway no longer counts as unheard

The wait is needed because nodes notice a gateway's death at different times.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Collection, Mapping
from typing import Final

from speaker.decide.health import Fault, GatewayState

CONFIRM_S: Final = 4.0
"""For how long another node must do better."""
PUBLISHED_MAX: Final = 16

States = Mapping[Fault, GatewayState]
"""The state of each gateway, by the fault that its loss would be."""


def _id(fault: Fault) -> int:
    return crc_hqx(f"{fault.advertisement} {fault.network}".encode(), 0)


class GatewayFaults:
    """Tracks the gateways that work for other nodes, but not for this one.

    Call update() about once a second. A fault stays in `failing` until the gateway is heard again.
    """

    def __init__(self) -> None:
        self.failing: frozenset[Fault] = frozenset()
        self._worse_since: dict[Fault, float] = {}

    def update(self, states: States, others: Collection[Mapping[int, bool]], now: float) -> None:
        """Update `failing`: the gateways that do not answer this node, although other nodes report better results.

        `others` has the result of published() on each other node.
        """

        def is_worse(fault: Fault) -> bool:
            gateway_id = _id(fault)
            if states[fault] is GatewayState.SILENT:
                return any(gateway_id in published for published in others)
            answers_elsewhere = any(published.get(gateway_id) for published in others)
            return states[fault] is GatewayState.LOST and answers_elsewhere

        self._worse_since = {fault: self._worse_since.get(fault, now) for fault in states if is_worse(fault)}
        unheard = {fault for fault, state in states.items() if state <= GatewayState.LOST}
        confirmed = {fault for fault, since in self._worse_since.items() if now - since >= CONFIRM_S}
        self.failing = (self.failing & unheard) | confirmed

    def published(self, states: States) -> dict[int, bool]:
        """Return the gateways that may work here, by a short ID, and whether each is known to."""
        usable = sorted(fault for fault in states.keys() - self.failing if states[fault] >= GatewayState.LOST)
        return {_id(fault): states[fault] is GatewayState.ANSWERS for fault in usable[:PUBLISHED_MAX]}
