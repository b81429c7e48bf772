"""What clients see while the speakers are replaced by those of another release or product. `-s` prints it."""

# ruff: noqa: T201

import errno
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import cycle

from lab.cluster.handle import Cluster
from lab.harness.client import Client
from lab.harness.connections import Connections
from lab.harness.site import usual_owner
from lab.harness.testbed import UDP_PORT
from lab.harness.traffic import Protocol, Target
from lab.network.topology import CLIENT
from tests.cluster.steering import expose

TIMEOUT_S = 5
SOURCES = [f"192.168.20.{host}" for host in range(101, 250, 23)]
"""A UDP flow's bucket follows from its source IP, so it takes several to reach every node's share."""
RESET = os.strerror(errno.ECONNRESET)
RESETS_MAX = 2
"""For each HTTP target and rollout. Its IP moves away and back, and each move resets a request that is under way."""
AFTERMATH_S = 15
"""Longer than the rules of a speaker that has ended send new flows to the nodes of their last list."""


def expose_echo(cluster: Cluster, name: str, annotations: dict[str, str], policy: str = "Cluster") -> Target:
    """Create a Service with TCP and UDP for the fixture `echo_pods`. A request is one packet, so no move can interrupt it."""
    protocols = (Protocol.TCP, Protocol.UDP)
    ports = [{"name": protocol.lower(), "port": UDP_PORT, "protocol": protocol.value} for protocol in protocols]
    ip = expose(cluster, name, annotations, selector={"app": "udp-echo"}, ports=ports, externalTrafficPolicy=policy)
    return Target(name, (ip,), UDP_PORT, protocols)


def expose_echo_on_each_node(cluster: Cluster) -> list[Target]:
    """Create such a Service for each node, which announces it in layer 2 mode."""
    targets = []
    for node, policy in zip(cluster.nodes, cycle(("Local", "Cluster"))):
        candidates = (f"192.168.20.{host}" for host in range(99, 79, -1))
        ip = next(ip for ip in candidates if usual_owner(ip, cluster.nodes) == node)
        targets.append(expose_echo(cluster, f"echo-{node}", {"metallb.io/loadBalancerIPs": ip}, policy))
    return targets


@contextmanager
def _client_ips(cluster: Cluster) -> Iterator[None]:
    with ExitStack() as added:
        for source in SOURCES:
            cluster.ip(CLIENT, f"address add {source}/32 dev eth0")
            added.callback(cluster.ip, CLIENT, f"address delete {source}/32 dev eth0")
        yield


@contextmanager
def fails_no_new_connection(
    cluster: Cluster, targets: list[Target], step: str, aftermath_s: float = AFTERMATH_S
) -> Iterator[None]:
    with _client_ips(cluster), Client(cluster.topology) as client:
        client.start(*targets, every_s=0.05, limit_s=TIMEOUT_S, sources=SOURCES)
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
        attempts = (attempt for attempt in client.failed(target.name) if attempt.start > began_at)
        failed[target] = [(round(attempt.start - began_at, 2), attempt.protocol.value, attempt.detail) for attempt in attempts]
    summary = {target.name: failures for target, failures in failed.items() if failures}
    print(f"{step}: {len(held.broken())} broke, load {os.getloadavg()[0]:.0f}, failed: {summary}", flush=True)
    for target, failures in failed.items():
        resets_max = RESETS_MAX if Protocol.HTTP in target.protocols else 0
        assert {reason for *_, reason in failures} <= {RESET}, summary
        assert len(failures) <= resets_max, summary
