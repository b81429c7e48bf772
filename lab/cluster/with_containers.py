"""Starts the real cluster, whose Pods run in containerd. Tests, benchmarks and `make cluster` use it.

It needs a checkout, from which images.py builds the image.

    with running(state_directory) as cluster:
        cluster.install()
        print(cluster.curl(cluster.deploy_web()))
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from lab.clients.kubectl import CommandError
from lab.cluster import binaries, cilium, downloads, images, preflight
from lab.cluster.handle import Cluster
from lab.cluster.k3s import programs as k3s_programs
from lab.cluster.start_failures import ServiceWatch
from lab.network.topology import CONTROL_PLANE, KUBERNETES_SERVICE, SWITCH, Cni
from lab.paths import Paths
from lab.supervision import lifecycle
from lab.waiting import wait_for

PROXY_MODES: Final = ("iptables", "nftables")
DNS_MANIFEST: Final = Path(__file__).with_name("coredns.yaml")


def up(
    state: Path,
    *,
    version: str = binaries.KUBERNETES,
    proxy_mode: str = "iptables",
    nodes: int = 3,
    stacked: bool = False,
    owner: int = 0,
    cni: Cni = Cni.BRIDGE,
    one_server: bool = False,
    k3s: bool = False,
) -> Cluster:
    """Start Kubernetes with the images loaded and nothing installed. It runs until down(), or until process `owner` exits.

    The control plane has a host of its own, or if `stacked`, runs on every node. With `one_server`, it runs on the first
    node alone. A real CNI comes with CoreDNS. With `k3s`, the first node is the server of real k3s, and the others are
    its agents. That has its own version, kube-proxy mode and Pod network.

    Raises:
        PrerequisiteError: the host cannot download or run it.
        LabError: it did not come up; only its logs are left.
    """
    paths = Paths(state.resolve())
    if k3s:
        k3s_programs()
        cni = Cni.FLANNEL
    preflight.check(paths, cni)
    binaries.install(version)
    if not k3s:
        downloads.for_cni(cni)
    archives = images.preloaded()
    flags = [f"--kubernetes={version}", f"--proxy-mode={proxy_mode}", f"--nodes={nodes}", f"--owner={owner}", f"--cni={cni}"]
    if stacked:
        flags.append("--stacked")
    if one_server:
        flags.append("--one-server")
    if k3s:
        flags.append("--k3s")
    lifecycle.start_supervisor(paths, "lab.cluster", flags)
    try:
        cluster = Cluster(paths)
        if cni is not Cni.BRIDGE and not k3s:
            assign_pod_cidrs(cluster)
        if cni.is_cilium:
            _start_cilium(cluster)
        cluster.wait_nodes()
        if one_server:
            cluster.kubectl("label", "node", cluster.nodes[0], "node-role.kubernetes.io/control-plane=true")
        for archive in archives:
            cluster.load_image(archive)
        check = ServiceWatch(paths).check
        wait_for(lambda: cluster.get("serviceaccount/default"), "kube-controller-manager", retry=CommandError, check=check)
        probe = ("curl", "-sS", "--noproxy", "*", "-m2", "--cacert", "/run/disk/ca.crt", f"https://{KUBERNETES_SERVICE}/livez")
        rules = f"kube-proxy's rules (logs: {paths.logs})"
        if cni is not Cni.CILIUM:  # That translates cluster IPs only in the node's cgroup, and run() is outside it.
            wait_for(lambda: cluster.run(cluster.nodes[0], *probe), rules, timeout_s=60, retry=CommandError, check=check)
        if cni is not Cni.BRIDGE:
            deploy_dns(cluster)
    except BaseException:
        lifecycle.down(paths)
        raise
    return cluster


def assign_pod_cidrs(cluster: Cluster) -> None:
    """Give each Node the topology's Pod CIDRs. kube-controller-manager would allocate them in the order of registration."""
    check = ServiceWatch(cluster.paths).check
    for node in cluster.topology.nodes:
        spec = {"podCIDR": str(node.pod_network), "podCIDRs": [str(node.pod_network), str(node.pod_network6)]}
        patch = partial(cluster.kubectl, "patch", "node", node.name, "--patch", json.dumps({"spec": spec}))
        wait_for(patch, f"{node.name} to register", retry=CommandError, check=check)


def _start_cilium(cluster: Cluster) -> None:
    """Start the Pods for which the agents wait, and give a separate control plane routes to the Pods."""
    for node in cluster.nodes:
        # A switch floods the frames for a dead node's MAC address, and Cilium on the other nodes would serve them.
        cluster.ip(SWITCH, f"link set {node} type bridge_slave flood off")
    cluster.load_image(images.pause())
    cluster.load_image(images.from_host(cilium.image(), cilium.IMAGE_PROGRAMS, []))
    cluster.apply(*cilium.objects(cluster.topology.cni))
    check = ServiceWatch(cluster.paths).check
    what = f"Cilium to allocate the Pod networks (logs: {cluster.paths.logs})"
    wait_for(lambda: all(cluster.pod_networks().values()), what, retry=CommandError, check=check)
    for name, networks in cluster.pod_networks().items():
        cluster.ip(CONTROL_PLANE, f"route replace {networks[0]} via {cluster.topology.node(name).ip}")


@contextlib.contextmanager
def running(state: Path, **options: Any) -> Iterator[Cluster]:
    """Run a cluster within the context; `options` are those of up()."""
    cluster = up(state, owner=os.getpid(), **options)
    try:
        yield cluster
    finally:
        cluster.down()


def deploy_dns(cluster: Cluster) -> None:
    """Apply coredns.yaml, and wait for its Pods."""
    cluster.load_image(images.from_host(images.DNS, [str(binaries.coredns())], ["coredns"]))
    cluster.apply(cluster.one_replica_per_node(DNS_MANIFEST))
    cluster.wait_installed("kube-system")
