"""What an event has cost each Service, and the comparisons of on with off."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from typing import Final

from lab.harness.connections import Connection
from speaker.decide.direct_return import DIRECT_RETURN
from tests.e2e.ecmp.flows import FLOWS
from tests.e2e.everyday.oracle import SLACK_S, Outage
from tests.support.losses.setups import Mode, Setup

ON: Final = Mode("on", annotations=((DIRECT_RETURN, "true"),))
OFF: Final = Mode("off")


@dataclass(frozen=True, slots=True)
class Loss:
    """The open flows of one Service that broke, and its new connections that failed."""

    broken: Sequence[Connection]
    outage: Outage

    def count(self, transport: str) -> int:
        return sum(flow.protocol == transport for flow in self.broken)

    def __str__(self) -> str:
        parts = [f"{self.count(transport)} {transport} broken" for transport in FLOWS]
        failures = Counter(f"IPv{ip_address(flow.ip).version} {flow.failure}" for flow in self.broken)
        if failures:
            parts.append(str(dict(failures)))
        if self.outage.failed:
            parts.append(f"new: {self.outage}")
        return ", ".join(parts)


@dataclass(frozen=True, slots=True)
class Losses:
    """The result of one event."""

    event: str
    by_service: dict[Setup, Loss] = field(default_factory=dict)

    def pairs(self) -> Iterator[tuple[Loss, Loss]]:
        """Yield the loss of each annotated Service with that of the plain one."""
        for setup, loss in self.by_service.items():
            if setup.mode == ON:
                yield loss, self.by_service[replace(setup, mode=OFF)]

    def assert_no_flow_broke(self) -> None:
        for setup, loss in self.by_service.items():
            assert not loss.broken, f"flows to {setup.name} broke\n{self}"

    def assert_on_is_no_worse(self) -> None:
        for on, off in self.pairs():
            for transport in FLOWS:
                assert on.count(transport) <= off.count(transport), f"more flows broke with the annotation\n{self}"
        self.assert_outage_within(0)

    def assert_outage_within(self, fault_s: float) -> None:
        """New connections may fail for the length of a fault, or for as long as without the annotation."""
        for on, off in self.pairs():
            limit_s = max(fault_s, off.outage.length_s)
            if limit_s:
                limit_s += SLACK_S
            assert on.outage.length_s <= limit_s, f"new connections failed for longer with the annotation\n{self}"

    def __str__(self) -> str:
        lines = [f"  {setup.name}: {loss}" for setup, loss in self.by_service.items()]
        return "\n".join([f"{self.event}:", *lines])
