"""Finds out whether a full conntrack table explains why this node is reported as NotForwarding.

Health probes are new connections. If they fail through this node, the other speakers assume that its open connections are
broken too, and stop forwarding to it. But a node with a full conntrack table drops only new connections. So this node reports
a full table, and the others then keep forwarding the packets of its open TCP connections.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from metallb_py.kernel.sysctl import ReadSysctl
from speaker.decide.health import Check
from speaker.decide.world import World

ENTRIES: Final = Path("/proc/sys/net/netfilter/nf_conntrack_count")
LIMIT: Final = Path("/proc/sys/net/netfilter/nf_conntrack_max")
FULL_RATIO: Final = 0.9
"""The fill level from which the conntrack table counts as full.

Entries expire in batches, so an overflowing table is not at its limit in every moment.
"""


class FullConntrack:
    """Tracks whether a full conntrack table explains this node's NotForwarding fault.

    The explanation is kept until the fault ends, because the table may have room again before a probe succeeds.
    """

    def __init__(self, read_sysctl: ReadSysctl) -> None:
        self.explains_fault = False
        self._read_sysctl = read_sysctl

    def follow(self, world: World) -> None:
        """Update `explains_fault`, by checking the conntrack table while this node is NotForwarding."""
        health = world.cluster.health.get(world.me)
        faults = health.faults if health else ()
        # A fault is `recovering` when its check passes again, but it has not been cleared yet.
        probes_fail = any(fault.check is Check.NOT_FORWARDING and not fault.recovering for fault in faults)
        if not probes_fail:
            self.explains_fault = False
        elif not self.explains_fault:
            self.explains_fault = self._is_full()

    def _is_full(self) -> bool:
        entries = self._read_sysctl(ENTRIES)
        limit = self._read_sysctl(LIMIT)
        if not entries or not limit:  # A limit of 0 means none.
            return False
        return entries >= FULL_RATIO * limit
