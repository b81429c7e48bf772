"""Keeps the other jobs of a test run from starving a cluster's Pods."""

from lab.cluster.handle import Cluster
from lab.runtime import cgroups

POD_CPU_SHARES = 6
"""Two for each node, as a kubelet with two cores gives its Pods. Each host and each other job has one."""


def prefer_pods(cluster: Cluster) -> None:
    """With one share for all Pods, a busy machine stalls the speakers for seconds, and requests time out."""
    cgroups.give_cpu_shares(cluster.topology.lab_id, POD_CPU_SHARES)
