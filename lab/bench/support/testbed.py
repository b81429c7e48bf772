"""What benchmarks need beside a lab.harness.testbed.Testbed: UDP flows, the end of a run, and the logs.

A *target* is a Service that the client sends requests to, and the *victim* is the node on which a benchmark causes its fault.
"""

from __future__ import annotations

import math
import shutil
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from lab.cluster.handle import Cluster
from lab.harness.client import Traffic, clean_for_s
from lab.harness.connections import Connections
from lab.harness.testbed import NETWORKS, TIMEOUT_S, Testbed
from lab.network.topology import CLIENT

CLEAN_S: Final = 3.0
"""A run may end when no new connection has failed for this long."""
UDP_FLOWS: Final = 20
UDP_SOURCES: Final = tuple(f"{NETWORKS['default']}.{200 + flow}" for flow in range(UDP_FLOWS))
"""A client IP for each UDP flow, because direct server return sends all UDP flows from one IP to the same node."""


def has_recovered(traffic: Traffic, name: str, since: float, timeout_s: float = TIMEOUT_S) -> bool:
    """Return whether a target's new connections have stopped failing."""
    return clean_for_s({name: traffic[name]}, since, timeout_s) >= CLEAN_S / 2


def save_logs(cluster: Cluster) -> None:
    """Copy the Pods' logs to the cluster's log directory, where they outlast the Pods and the cluster."""
    for node in cluster.nodes:
        pod_logs = cluster.hosts[node].disk / "log" / "pods"
        with suppress(OSError):  # The kubelet may remove a log meanwhile.
            shutil.copytree(pod_logs, cluster.paths.logs / node, dirs_exist_ok=True)


def add_udp_sources(cluster: Cluster) -> None:
    """Give the client the IPs that udp_flows() needs."""
    for source in UDP_SOURCES:
        cluster.ip(CLIENT, f"address add {source}/24 dev eth0")


def udp_flows(bed: Testbed, targets: Collection[str]) -> Connections:
    """Return steady flows to these UDP targets. A flow that reaches another Pod, or gets no reply, is not reopened."""
    return Connections(
        bed.cluster.topology,
        bed.asked(targets),
        count=UDP_FLOWS,
        sources=UDP_SOURCES,
        every_s=0.2,
        give_up_s=math.inf,
        reopen=False,
    )
