"""Warns when a firewall seems to keep this speaker out of the memberlist cluster.

To memberlist, a closed port looks like a dead node. It is taken for closed only if, for a whole minute, the API server responds
and lists the missing speakers as ready, and one of their hosts answers a probe. A speaker reports only itself, and only if its
side is no majority, so one closed node causes one Event.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from config.model import IPAddress, NodeName
from config.text import join_limited
from speaker.failover.host_probe import HostProber
from speaker.failover.host_sockets import OpenPings
from speaker.gossip.membership import Membership

CHECK_S: Final = 10.0
CONFIRM_S: Final = 60.0
"""Longer than Kubernetes takes to mark a node NotReady."""
REPEAT_S: Final = 600.0
"""Events expire after an hour."""
PEERS_MAX: Final = 3
"""How many of the missing speakers are probed and named."""


async def watch(
    membership: Membership,
    ready_speakers: Callable[[], Mapping[NodeName, IPAddress]],
    read_own_node: Callable[[], Awaitable[str]],
    warn: Callable[[str], None],
    open_pings: OpenPings,
) -> None:
    """Check until cancelled. `ready_speakers` returns the other speakers; `read_own_node` returns an error, if any."""
    loop = asyncio.get_running_loop()
    warn_at: float | None = None
    while True:
        missing = _missing(membership, ready_speakers())
        if not missing or not await _any_host_answers(missing, open_pings) or await read_own_node():
            warn_at = None
        elif warn_at is None:
            warn_at = loop.time() + CONFIRM_S
        elif loop.time() >= warn_at:
            warn(
                f"this node's speaker cannot reach the ready speakers on {join_limited(sorted(missing), PEERS_MAX)}, so failover "
                f"is slow and two nodes may announce the same IP; open TCP and UDP port {membership.port} between the nodes"
            )
            warn_at = loop.time() + REPEAT_S
        await asyncio.sleep(CHECK_S)


def _missing(membership: Membership, ready: Mapping[NodeName, IPAddress]) -> Mapping[NodeName, IPAddress]:
    """Return the ready speakers that are no members; none if they are a minority, or if another cause is known."""
    members = membership.view.names
    missing = {node: address for node, address in ready.items() if node not in members}
    return missing if len(missing) >= len(members) and not membership.has_known_obstacle else {}


async def _any_host_answers(hosts: Mapping[NodeName, IPAddress], open_pings: OpenPings) -> bool:
    prober = HostProber(open_pings)
    probes = [prober.measure(node, [hosts[node]]) for node in sorted(hosts)[:PEERS_MAX]]
    return any(await asyncio.gather(*probes))
