"""Keeps a node whose Service proxy has just started from taking IPs until it is known to forward. Pure.

A health port does not show that: kube-proxy is healthy before it has rules, and Cilium's port is off by default. So the node
publishes the fault KubeProxyStarting, which all releases rank alike. It still announces an IP that no healthier node can.

| state    | meaning                         | next state                                                                 |
|----------|---------------------------------|----------------------------------------------------------------------------|
| WATCHING | no recent sign of missing rules | WAITING at a sign; OVER as below, or if a proxy without metrics is healthy |
| WAITING  | the fault is published          | WATCHING, STARTUP_S after the last sign; OVER as below                     |
| OVER     | the proxy is trusted            | none, for as long as this speaker runs                                     |

There are three signs: the host has just booted, the health port opens, and kube-proxy's metrics lack a sync. Only the first
needs the uptime, which says nothing about a node in a container, or one that joins long after its boot.

It is OVER when a sync or a passing probe has proven each IP family of the Services, and LATE_STARTUP_S after the speaker's
start. A proxy without metrics is also trusted if it is healthy when a speaker starts later than FIRST_SPEAKER_S after the boot.
Otherwise every restart of a speaker in the first minutes would move the node's IPs. For the same reason, the boot is no
sign if a previous speaker has left IPs to the kernel after its own wait (subsystems/steering.py).
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from speaker.decide.health import Check, Fault, parse_network
from speaker.decide.world import World
from speaker.health.service_proxy.kube_proxy import LATE_STARTUP_S, STARTUP_S, FirstSync

STARTING: Final = Fault(Check.KUBE_PROXY_STARTING)
FIRST_SPEAKER_S: Final = 60.0
"""A speaker that starts within this time after the boot is taken for the first one, whose node has no connections to lose."""


class _BootState(Enum):
    """The state of the wait for the Service proxy's first rules. The module's docstring has the transitions."""

    WATCHING = auto()
    WAITING = auto()
    OVER = auto()


class BootWait:
    """The state machine that publishes KubeProxyStarting until the Service proxy has its rules.

    Call failing() again at wake_at(). `uptime_s` is the host's when the speaker starts.
    """

    def __init__(self, now: float, uptime_s: float) -> None:
        self._state = _BootState.WATCHING
        self._gives_up_at = now + LATE_STARTUP_S
        self._waits_until = now
        """When WAITING ends."""
        self._first_sync: FirstSync | None = None
        """The last result of asking the proxy."""
        self._needed: set[int] | None = None
        """The IP versions of the Services; None until those are known."""
        self._proven: set[int] = set()
        """The IP versions in which the proxy has synced, or a probe has passed."""
        self._is_first_speaker = uptime_s < FIRST_SPEAKER_S
        has_just_booted = uptime_s < LATE_STARTUP_S
        if has_just_booted:
            self._wait(now)

    def follow(self, world: World) -> None:
        """Learn from the first snapshot of the Services for which IP families kube-proxy must program its rules.

        Without another node or a Service the wait ends, because there is no working IP to take.
        """
        if self._needed is not None:
            return
        self._needed = {address.version for service in world.services.values() for address in service.addresses}
        if self._needed <= self._proven or len(world.cluster.nodes) == 1:
            self._state = _BootState.OVER

    def previous_speaker_served(self) -> None:
        """Stop taking the boot for a sign of missing rules."""
        self._is_first_speaker = False
        if self._state is _BootState.WAITING:
            self._state = _BootState.WATCHING

    def proxy_polled(self, first_sync: FirstSync, now: float) -> None:
        """Extend or end the start-up wait, according to whether kube-proxy reports its first sync of rules."""
        if self.is_over(now):
            return
        before = self._first_sync
        self._first_sync = first_sync
        match first_sync:
            case FirstSync.DONE:
                self._state = _BootState.OVER
            case FirstSync.PENDING:
                self._wait(now)
            case FirstSync.ONLY_IPV4:
                self._wait(now)
                self._mark_family_synced(4)
            case FirstSync.ONLY_IPV6:
                self._wait(now)
                self._mark_family_synced(6)
            case FirstSync.UNKNOWN:
                self._on_healthy_without_metrics(before, now)

    def _on_healthy_without_metrics(self, before: FirstSync | None, now: float) -> None:
        """Handle a healthy proxy whose metrics do not show whether it has synced. `before` is the previous poll's result."""
        port_has_just_opened = before is FirstSync.NOT_STARTED
        only_speaker_restarted = before is None and not self._is_first_speaker
        if port_has_just_opened:
            self._wait(now)
        elif only_speaker_restarted or self._state is _BootState.WATCHING:
            self._state = _BootState.OVER

    def probe_passed(self, fault: Fault) -> None:
        """Count an IP family as programmed by kube-proxy, because another node's test connection passed through this one."""
        if fault.check is Check.NOT_FORWARDING and fault.network:
            self._mark_family_synced(parse_network(fault.network).version)

    def _mark_family_synced(self, version: int) -> None:
        """Record that an IP family has its rules, and end the wait once all needed families do.

        A proxy programs each IP family separately.
        """
        self._proven.add(version)
        if self._needed is not None and self._needed <= self._proven:
            self._state = _BootState.OVER

    def is_over(self, now: float) -> bool:
        """Return whether the wait for kube-proxy's first sync has ended for good, by success or by timeout."""
        return self._state is _BootState.OVER or now >= self._gives_up_at

    def failing(self, now: float) -> list[Fault]:
        """Return the KubeProxyStarting fault while this node waits for kube-proxy's first sync; otherwise nothing."""
        if self.is_over(now):
            self._state = _BootState.OVER
        elif now >= self._waits_until:
            self._state = _BootState.WATCHING
        return [STARTING] if self._state is _BootState.WAITING else []

    def wake_at(self) -> float | None:
        """Return when the wait for kube-proxy's first sync times out; None if the node is not waiting."""
        return self._waits_until if self._state is _BootState.WAITING else None

    def _wait(self, now: float) -> None:
        """Start or extend the wait for kube-proxy's first sync, until STARTUP_S from now.

        After that, other nodes' failing probes keep the IPs of this node's subnets away. For routed IPs, probes that have never
        passed prove nothing.
        """
        self._state = _BootState.WAITING
        self._waits_until = min(now + STARTUP_S, self._gives_up_at)
