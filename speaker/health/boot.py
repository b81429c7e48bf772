"""Keeps a node that has just booted from taking IPs until it is known to forward. Pure.

Its Service proxy may start well after the speaker, and need not have a health port: Cilium's is off by default. So the node publishes
KubeProxyStarting itself, which speakers of all releases rank alike. It still announces an IP that no healthier node can.
"""

from __future__ import annotations

from typing import Final

from speaker.decide.health import Check, Fault, parse_network
from speaker.decide.world import World
from speaker.health.kube_proxy import LATE_STARTUP_S, STARTUP_S

STARTING: Final = Fault(Check.KUBE_PROXY_STARTING)


class BootWait:
    """A state machine: failing() must be called again at wake_at(). `uptime_s` is the host's when the speaker starts.

    The wait ends after STARTUP_S at the latest. By then, probes that can tell have reported the node as NotForwarding.
    """

    def __init__(self, now: float, uptime_s: float) -> None:
        has_just_booted = uptime_s < LATE_STARTUP_S
        self._ends_at = now + STARTUP_S if has_just_booted else None
        self._unproven: set[int] | None = None
        """The IP versions in which no probe has passed; None until the Services are known."""

    def follow(self, world: World) -> None:
        """Take note of the first snapshot. Without another node or a Service, there is no working IP to take."""
        if self._ends_at is None or self._unproven is not None:
            return
        self._unproven = {address.version for service in world.services.values() for address in service.addresses}
        if not self._unproven or len(world.cluster.nodes) == 1:
            self.end()

    def probe_passed(self, fault: Fault) -> None:
        """Record that another node's probe has disproved a fault. A proxy programs each IP family separately."""
        if fault.check is not Check.NOT_FORWARDING or self._unproven is None or not fault.network:
            return
        self._unproven.discard(parse_network(fault.network).version)
        if not self._unproven:
            self.end()

    def end(self) -> None:
        """Wait no longer."""
        self._ends_at = None

    def failing(self, now: float) -> list[Fault]:
        """Return the faults to publish."""
        if self._ends_at is not None and now >= self._ends_at:
            self.end()
        return [] if self._ends_at is None else [STARTING]

    def wake_at(self) -> float | None:
        """Return when the wait ends; None if it is over."""
        return self._ends_at
