"""Keeps a health check that comes and goes from moving IPs back and forth. Pure.

A node publishes its failing checks as faults, and elections then move its IPs. Every move can break connections, so two rules
delay the move back:

1. A fault stays published for a "hold-down" after its check passes again (Damper).
2. After a fault that all nodes had, the first to recover waits for the others (CommonFaults).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from config.model import NodeName
from speaker.decide.health import Check, Fault, Health

HOLD_DOWN_S: Final = 15.0
HOLD_DOWN_MAX_S: Final = 240.0
STABLE_S: Final = 120.0
"""A fault that returns within this time after its hold-down doubles the next one."""
COMMON_RECOVERY_S: Final = 10.0
"""How long the first node that recovers from a common fault waits for the others."""
_UNDAMPED: Final = frozenset({Check.NO_INTERFACE, Check.NODE_DRAINING, Check.KUBE_PROXY_STARTING})
"""The checks without a hold-down. These follow the configuration or end for good, and do not flap."""


@dataclass(slots=True)
class HoldDown:
    """The time for which a fault still counts after its end."""

    length_s: float
    clears_at: float | None = None

    def start(self, now: float) -> None:
        """Start the timer, because the fault has ended."""
        self.clears_at = now + self.length_s

    def double(self, at_least_s: float) -> None:
        """Lengthen the next hold-down, because the fault is back."""
        doubled_s = min(2 * self.length_s, HOLD_DOWN_MAX_S)
        self.length_s = max(doubled_s, at_least_s)

    def is_cleared(self, now: float) -> bool:
        """Return whether the fault is over, and its hold-down too."""
        return self.clears_at is not None and now >= self.clears_at

    def is_stable(self, now: float) -> bool:
        """Return whether the fault has stayed away for so long that its return would be no flap."""
        return self.clears_at is not None and now >= self.clears_at + STABLE_S


class Damper:
    """Decides which faults this node publishes. Each fault that it knows is in one of four states.

        state       the check   published as   next state
        delayed     fails                      raised; only lost carrier waits for that, and is forgotten if it returns
        raised      fails       a fault        held down when the check passes
        held down   passes      recovering     cleared after the hold-down; raised if the check fails
        cleared     passes                     forgotten after STABLE_S; raised, with twice the hold-down, if the check fails

    update() takes the failing checks, and must be called again at wake_at().
    """

    def __init__(self) -> None:
        self._raises_at: dict[Fault, float] = {}
        self._raised: dict[Fault, HoldDown] = {}
        self._was_cut_off = False

    def update(
        self,
        failing: AbstractSet[Fault],
        now: float,
        everywhere: Container[Fault] = (),
        *,
        carrier_delay_s: float = 0.0,
        cut_off: bool = False,
    ) -> tuple[Fault, ...]:
        """Return the faults to publish. Those that all other nodes have too, `everywhere`, get no hold-down.

        Lost carrier counts only after `carrier_delay_s`, and that delay restarts while the node is `cut_off`. It then cannot
        know whether all nodes have the fault, and if they have not, they declare it dead anyway.
        """
        if cut_off or self._was_cut_off:
            self._raises_at.clear()
        self._was_cut_off = cut_off
        raises_at = {}
        for fault in failing:
            delay_s = carrier_delay_s if fault.check is Check.NO_CARRIER else 0.0
            raises_at[fault] = self._raises_at.get(fault, now + delay_s)
        self._raises_at = raises_at
        self._raised = {fault: raised for fault, raised in self._raised.items() if not raised.is_stable(now)}

        due = [fault for fault, at in self._raises_at.items() if at <= now]
        for fault in due:
            raised = self._raised.setdefault(fault, HoldDown(HOLD_DOWN_S))
            if raised.is_cleared(now):  # It is back soon after its hold-down.
                raised.double(at_least_s=HOLD_DOWN_S)
            if fault.check in _UNDAMPED or fault in everywhere:
                raised.length_s = 0.0
            raised.clears_at = None

        published = []
        for fault, raised in self._raised.items():
            if raised.clears_at is None and fault not in failing:
                raised.start(now)
            if not raised.is_cleared(now):
                is_held_down = raised.clears_at is not None
                published.append(replace(fault, recovering=True) if is_held_down else fault)
        return tuple(sorted(published))

    def is_undecided(self, now: float) -> bool:
        """Return whether lost carrier may still turn out to be a flap."""
        return any(at > now for at in self._raises_at.values())

    def wake_at(self, now: float) -> float | None:
        """Return when the result may change although the failing checks do not."""
        times = list(self._raises_at.values())
        times += [raised.clears_at for raised in self._raised.values() if raised.clears_at is not None]
        return min((at for at in times if at > now), default=None)


class CommonFaults:
    """Keeps the first node that recovers from a fault of all nodes from taking every IP, only to give most of them back.

        common      every node publishes the fault
        ending      some nodes have recovered, but still count as faulty
        forgotten   all have recovered, or the first did COMMON_RECOVERY_S ago

    Each speaker applies this to the published reports. Call apply() again at wake_at().
    """

    def __init__(self) -> None:
        self._nodes: dict[Fault, frozenset[NodeName]] = {}
        self._ends_at: dict[Fault, float] = {}

    def apply(self, health: Health, now: float) -> Health:
        """Return `health`, with a fault that all nodes had added back to those that recovered first.

        That lasts until all have recovered, or for COMMON_RECOVERY_S after the first.
        """
        counts = Counter(fault for node_health in health.values() for fault in node_health.faults)
        for fault, count in counts.items():
            is_common = len(health) > 1 and count == len(health)
            if is_common and fault.check not in _UNDAMPED:
                self._nodes[fault] = frozenset(health)
                self._ends_at.pop(fault, None)
            elif fault in self._nodes:
                self._ends_at.setdefault(fault, now + COMMON_RECOVERY_S)

        for fault in list(self._nodes):
            all_recovered = fault not in counts
            waited_enough = fault in self._ends_at and now >= self._ends_at[fault]
            if all_recovered or waited_enough:
                del self._nodes[fault]
                self._ends_at.pop(fault, None)

        for fault in self._ends_at:
            affected = self._nodes[fault] & health.keys()
            recovered = [node for node in affected if fault not in health[node].faults]
            held_back = {node: replace(health[node], faults=(*health[node].faults, fault)) for node in recovered}
            health = {**health, **held_back}
        return health

    def wake_at(self) -> float | None:
        """Return when the nodes that recovered first from a cluster-wide fault stop counting as faulty, or None."""
        return min(self._ends_at.values(), default=None)
