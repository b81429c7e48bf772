"""Assembles direct server return (speaker/steering/forwarding/direct_return.py) when the first Service asks for it."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from config.model import IPAddress, ServiceKey
from metallb_py.status.steering import DirectReturnStatus
from speaker import optional
from speaker.admission.proxy_gate import ProxyGate
from speaker.decide.direct_return import Shares
from speaker.subsystems.api import ApiSubsystem
from speaker.subsystems.context import Context

_NO_SHARES: Final[Mapping[IPAddress, Shares]] = {}


class DirectReturnSubsystem:
    """Loads and drives direct server return once a Service asks for it.

    Call services_changed() with each snapshot, and sync() with each batch of decisions.
    """

    def __init__(self, context: Context, api: ApiSubsystem, proxy_gate: ProxyGate) -> None:
        self._context = context
        self._api = api
        self._proxy_gate = proxy_gate
        self._is_wanted = False
        self._part: optional.DirectReturn | None = None

    @property
    def shares(self) -> Mapping[IPAddress, Shares]:
        """How direct server return divides each IP's connections among the nodes."""
        return _NO_SHARES if self._part is None else self._part.shares

    def has_work(self) -> bool:
        """Return whether some Service's shares have yet to be recomputed."""
        return self._part is not None and bool(self._part.pending)

    def services_changed(self, changed: Collection[ServiceKey]) -> None:
        """Enable direct server return if one of these Services has its annotation."""
        services = self._api.observer.world.services
        if not self._is_wanted:
            self._is_wanted = any(services[key].direct_return for key in changed if key in services)

    def sync(self, decided: Collection[ServiceKey]) -> Collection[IPAddress]:
        """Recompute the shares of the Services in `decided` and of one batch of others. Return the IPs with new shares."""
        if not self._is_wanted:
            return ()
        context = self._context
        if self._part is None:
            self._part = optional.DirectReturn(
                context.plan,
                self._proxy_gate.ask,
                self._api.l2_status.warn,
                context.metrics.steering.shares,
            )
        return self._part.sync(self._api.observer.world, decided)

    def status(self) -> DirectReturnStatus:
        """Return the state for /status."""
        return DirectReturnStatus() if self._part is None else self._part.status()
