"""Keeps a node whose Service proxy has just started from taking IPs until it is known to forward. Pure.

A health port cannot tell: kube-proxy is healthy before it has rules, and Cilium's port is off by default. So the node publishes
KubeProxyStarting itself, which speakers of all releases rank alike. It still announces an IP that no healthier node can.

| state    | meaning                            | next state                                            |
|----------|------------------------------------|-------------------------------------------------------|
| WATCHING | no recent sign of missing rules    | WAITING at a sign                                     |
| WAITING  | the fault is published             | WATCHING, STARTUP_S after the last sign               |
| OVER     | for as long as this speaker runs   |                                                       |

There are three signs: the host has just booted, the health port opens, and kube-proxy's metrics lack a sync. Only the first needs the
uptime, which says nothing about a node in a container, or one that joins long after its boot.

It is OVER when the metrics show a sync, when probes pass, and LATE_STARTUP_S after the speaker's start. A proxy without metrics is
also trusted if it was healthy from the start. Otherwise every restart of a speaker soon after a boot would move the node's IPs.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from speaker.decide.health import Check, Fault, parse_network
from speaker.decide.world import World
from speaker.health.kube_proxy import LATE_STARTUP_S, STARTUP_S, FirstSync

STARTING: Final = Fault(Check.KUBE_PROXY_STARTING)


class _State(Enum):
    """See the table above."""

    WATCHING = auto()
    WAITING = auto()
    OVER = auto()


class BootWait:
    """A state machine: failing() must be called again at wake_at(). `uptime_s` is the host's when the speaker starts."""

    def __init__(self, now: float, uptime_s: float) -> None:
        self._state = _State.WATCHING
        self._gives_up_at = now + LATE_STARTUP_S
        self._waits_until = now
        """When WAITING ends."""
        self._first_sync: FirstSync | None = None
        """The last result of asking the proxy."""
        self._unproven: set[int] | None = None
        """The IP versions in which no probe has passed; None until the Services are known."""
        has_just_booted = uptime_s < LATE_STARTUP_S
        if has_just_booted:
            self._wait(now)

    def follow(self, world: World) -> None:
        """Take note of the first snapshot. Without another node or a Service, there is no working IP to take."""
        if self._unproven is not None:
            return
        self._unproven = {address.version for service in world.services.values() for address in service.addresses}
        if not self._unproven or len(world.cluster.nodes) == 1:
            self._state = _State.OVER

    def proxy_polled(self, first_sync: FirstSync, now: float) -> None:
        """Record what the proxy says about its start."""
        if self.is_over(now):
            return
        before = self._first_sync
        self._first_sync = first_sync
        match first_sync:
            case FirstSync.DONE:
                self._state = _State.OVER
            case FirstSync.PENDING:
                self._wait(now)
            case FirstSync.UNKNOWN if before is FirstSync.NOT_STARTED:
                self._wait(now)
            case FirstSync.UNKNOWN if before is None or self._state is _State.WATCHING:
                self._state = _State.OVER

    def probe_passed(self, fault: Fault) -> None:
        """Record that another node's probe has disproved a fault. A proxy programs each IP family separately."""
        if fault.check is not Check.NOT_FORWARDING or self._unproven is None or not fault.network:
            return
        self._unproven.discard(parse_network(fault.network).version)
        if not self._unproven:
            self._state = _State.OVER

    def is_over(self, now: float) -> bool:
        """Return whether the proxy need no longer be asked about its start."""
        return self._state is _State.OVER or now >= self._gives_up_at

    def failing(self, now: float) -> list[Fault]:
        """Return the faults to publish."""
        if self.is_over(now):
            self._state = _State.OVER
        elif now >= self._waits_until:
            self._state = _State.WATCHING
        return [STARTING] if self._state is _State.WAITING else []

    def wake_at(self) -> float | None:
        """Return when the wait ends; None if the node is not waiting."""
        return self._waits_until if self._state is _State.WAITING else None

    def _wait(self, now: float) -> None:
        """After STARTUP_S, failed probes keep the IPs of the node's subnets away. They give no verdict on a new routed path."""
        self._state = _State.WAITING
        self._waits_until = min(now + STARTUP_S, self._gives_up_at)
