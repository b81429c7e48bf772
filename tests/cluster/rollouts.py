"""What clients see while the speakers are replaced by those of another release or product. `-s` prints it."""

# ruff: noqa: T201

import errno
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager

from lab.cluster.handle import Cluster
from lab.harness.client import Client
from lab.harness.connections import Connections
from lab.harness.testbed import UDP_PORT
from lab.harness.traffic import Protocol, Target
from tests.cluster.steering import expose

TIMEOUT_S = 5
RESET = os.strerror(errno.ECONNRESET)
RESETS_MAX = 2
"""For each IP and rollout. It moves away and back, and each move resets a connection whose request is under way."""
AFTERMATH_S = 15
"""Longer than the rules of a speaker that has ended send new flows to the nodes of their last list."""


def expose_udp(cluster: Cluster, name: str, annotations: dict[str, str]) -> Target:
    """Create a Service for the Pods of the fixture `udp_pods`."""
    ip = expose(cluster, name, annotations, selector={"app": "udp-echo"}, ports=[{"port": UDP_PORT, "protocol": "UDP"}])
    return Target(name, (ip,), UDP_PORT, (Protocol.UDP,))


@contextmanager
def fails_no_new_connection(
    cluster: Cluster, targets: list[Target], step: str, aftermath_s: float = AFTERMATH_S
) -> Iterator[None]:
    with Client(cluster.topology) as client:
        client.start(*targets, every_s=0.05, limit_s=TIMEOUT_S)
        client.wait_until_steady()
        with Connections(cluster.topology, targets, open_s=TIMEOUT_S) as held:
            held.confirm()
            began_at = time.monotonic()
            yield
            time.sleep(aftermath_s)
            client.wait_until_steady()
        client.finish()
    failed = {}
    for target in targets:
        attempts = client.failed(target.name, began_at)
        failed[target.name] = [(round(attempt.start - began_at, 2), attempt.detail) for attempt in attempts]
    print(f"{step}: {len(held.broken())} of {len(held.all)} broke, load {os.getloadavg()[0]:.0f}, failed: {failed}", flush=True)
    for failures in failed.values():
        assert {reason for _, reason in failures} <= {RESET}, failed
        assert len(failures) <= RESETS_MAX, failed
