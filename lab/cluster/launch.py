"""Starts the lab of `python -m lab up`, whose Pods are plain processes."""

from __future__ import annotations

from ipaddress import IPv4Network

from lab.cluster import binaries
from lab.network import topology
from lab.paths import Paths
from lab.supervision import lifecycle


def up(paths: Paths, *, nodes: int = 3, network: IPv4Network | None = None, proxy_mode: str = topology.NFTABLES) -> None:
    """Start a lab in the background, and return when it is ready.

    Raises:
        PrerequisiteError: the host cannot download or run it.
        TopologyError: the topology is invalid.
        LabError: a lab is already running, or this one failed to start and was cleaned up.
    """
    lifecycle.check_host(topology.lab_id(paths.root))
    topology.plan(topology.lab_id(paths.root), nodes=nodes, network=network)
    binaries.install(programs=binaries.LAB)  # Here, where the user sees its progress.
    flags = ["--nodes", str(nodes), "--proxy-mode", proxy_mode]
    lifecycle.start_supervisor(paths, "lab", flags if network is None else [*flags, "--net", str(network)])
