"""`metallb-py api-ip` as a static Pod from the image, on a stacked cluster whose kubelets connect through its IP."""

import json
import re
import shutil
import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest

from lab.clients.kubectl import CommandError
from lab.cluster import control_plane, handle
from lab.faults.model import Kill
from lab.network.topology import API_PORT
from lab.waiting import wait_for
from tests.marks import long
from tests.programs import skip_if_missing

pytestmark = [long, pytest.mark.timeout(1800)]
IP = "192.168.20.20"
"""The first IP of the pool in web.yaml."""
NODE_GRACE = timedelta(seconds=60)
"""Longer than kube-controller-manager waits for a kubelet."""


def power_off(cluster):
    for node in cluster.nodes:
        cluster.inject(Kill(node))


def reinstall_with_api_ip(cluster):
    """Erase etcd, and prepare the disks as kubeadm does with --control-plane-endpoint. The images stay."""
    manifest = subprocess.check_output([sys.executable, "-m", "cli.entry", "api-ip", IP, "--print-manifest"])
    for node in cluster.topology.nodes:
        disk = cluster.hosts[node.name].disk
        shutil.rmtree(disk / "etcd")
        control_plane.issue_keys(disk, [IP, str(node.ip)])
        (disk / "manifests").mkdir()
        (disk / "manifests/api-ip.yaml").write_bytes(manifest)
        for name, old, new in (
            ("services/kube-apiserver", r"--bind-address=\S+", "--bind-address=0.0.0.0"),
            ("kubelet/kubeconfig", r"https://\S+", f"https://{IP}:{API_PORT}"),
            ("kubelet.json", r"^\{", '{"staticPodPath": "/run/disk/manifests", '),
        ):
            text, count = re.subn(old, new, (disk / name).read_text())
            assert count == 1
            (disk / name).write_text(text)


def wait_kubelets(cluster, nodes, after=timedelta()):
    """Wait until the kubelets renew their Leases, which they can do only through the IP."""
    moment = datetime.now(UTC) + after

    def renewed():
        leases = (cluster.get(f"lease/{node}", "-n", "kube-node-lease") for node in nodes)
        return all(datetime.fromisoformat(one["spec"]["renewTime"]) > moment for one in leases)

    wait_for(renewed, timeout_s=400, retry=CommandError)


def wait_holder(cluster, nodes):
    def only_holder():
        holders = [node for node in nodes if cluster.run(node, "ip", "address", "show", "to", IP)]
        return len(holders) == 1 and holders[0]

    return wait_for(only_holder)


def readiness(cluster, node):
    conditions = wait_for(lambda: cluster.get(f"node/{node}"), retry=CommandError)["status"]["conditions"]
    return next((one["status"], one["lastTransitionTime"]) for one in conditions if one["type"] == "Ready")


def doctor(cluster, *flags):
    results = json.loads(cluster.lbctl("doctor", "--output=json", *flags).stdout or "[]")
    return sorted(one["status"] for one in results if one["group"] == "control plane")


def test_kubelets_reach_the_api_from_nothing_and_after_power_cuts_of_the_holder_and_of_all(tmp_path_factory):
    with skip_if_missing(), handle.running(tmp_path_factory.mktemp("stacked"), stacked=True) as cluster:
        power_off(cluster)
        reinstall_with_api_ip(cluster)
        cluster.heal()
        wait_kubelets(cluster, cluster.nodes)
        cluster.wait_nodes()
        wait_for(lambda: doctor(cluster, "--pre") == ["OK"] * 4, "doctor to see three Pods and one holder")

        holder = wait_holder(cluster, cluster.nodes)
        survivors = {node: readiness(cluster, node) for node in cluster.nodes if node != holder}
        cluster.inject(Kill(holder))
        wait_kubelets(cluster, survivors, after=NODE_GRACE)
        wait_for(lambda: readiness(cluster, holder)[0] == "Unknown", "Kubernetes to notice the power cut")
        assert {node: readiness(cluster, node) for node in survivors} == survivors
        wait_holder(cluster, survivors)
        wait_for(lambda: doctor(cluster, "--pre") == ["FAIL", "OK", "OK", "UNKNOWN"], "doctor to see the dead Pod")

        cluster.heal()
        power_off(cluster)
        cluster.heal()
        wait_kubelets(cluster, cluster.nodes)
        cluster.wait_nodes()
        wait_holder(cluster, cluster.nodes)

        cluster.install()
        cluster.deploy_web()
        wait_for(lambda: cluster.external_ip("web") != IP)
        wait_for(lambda: doctor(cluster) == ["OK", "OK", "OK", "WARN"], "doctor to see the IP in the pool")
