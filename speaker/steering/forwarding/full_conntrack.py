"""Finds out whether a full conntrack table explains why this node is reported as NotForwarding.

Health probes are new connections. If they fail through this node, it assumes that its open connections are broken too, and
disowns them (lap/own_faults.py). But a node with a full conntrack table drops only new connections, so it keeps the open ones.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from metallb_py.kernel.sysctl import ReadSysctl
from speaker.decide.world import World

ENTRIES: Final = Path("/proc/sys/net/netfilter/nf_conntrack_count")
LIMIT: Final = Path("/proc/sys/net/netfilter/nf_conntrack_max")
FULL_RATIO: Final = 0.9
"""The fill level from which the conntrack table counts as full.

Entries expire in batches, so an overflowing table is not at its limit in every moment.
"""


def explains_fault(world: World, read_sysctl: ReadSysctl, *, did_before: bool) -> bool:
    """Return whether this node is NotForwarding because of a full conntrack table.

    The explanation is kept until the fault ends, because the table may have room again before a probe succeeds.
    """
    health = world.cluster.health.get(world.me)
    probes_fail = health is not None and health.fails_new_connections
    return probes_fail and (did_before or _is_full(read_sysctl))


def _is_full(read_sysctl: ReadSysctl) -> bool:
    entries = read_sysctl(ENTRIES)
    limit = read_sysctl(LIMIT)
    if not entries or not limit:  # A limit of 0 means none.
        return False
    return entries >= FULL_RATIO * limit
