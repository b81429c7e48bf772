"""A testbed in which BGP is the only protocol, and Services with direct server return stand beside plain multipath."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Final

from lab.cluster.handle import SYSTEM
from lab.harness.testbed import DIRECT, Testbed
from lab.observation import daemons
from lab.waiting import wait_for

WITHOUT: Final = ("bgp-local", "bgp-cluster", "bgp-files")
"""The targets without direct server return. Each has a twin with it, whose name starts with DIRECT."""
WEB_TARGETS: Final = ("bgp-local", DIRECT + "bgp-local", "bgp-cluster", DIRECT + "bgp-cluster")


def prepare(bed: Testbed) -> None:
    """Leave BGP as the only protocol, and let the router hash as a separate machine would."""
    bed.cluster.user.delete("Service", "web", namespace="default")
    bed.cluster.kubectl("delete", "l2advertisement/default", "--namespace", SYSTEM)
    bed.cluster.hash_by_headers(bed.cluster.topology.routers[0].name)


def settle(bed: Testbed) -> None:
    """Wait until all nodes have routes and shares."""
    with bed.traffic(WEB_TARGETS, clean_s=0.5):
        wait_for_shares(bed, [bed.ips[DIRECT + target] for target in WITHOUT])


def wait_for_shares(bed: Testbed, ips: Collection[str]) -> None:
    """Wait until all nodes hold shares of these IPs. Until then, direct server return works like plain multipath."""

    def all_nodes_hold_shares() -> bool:
        statuses = asyncio.run(daemons.statuses(bed.cluster.paths))
        return all(daemons.shared_by(statuses, ip, bed.cluster.nodes) for ip in ips)

    wait_for(all_nodes_hold_shares, "shares on all nodes")
