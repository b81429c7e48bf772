"""Nodes that are not Ready yet or boot with another address, under a real kubelet."""

from pathlib import Path

import pytest

from lab.clients.kubectl import CommandError
from lab.cluster import with_containers
from lab.cluster.handle import SYSTEM, Cluster
from lab.faults.model import Kill
from lab.harness import events, testbed
from lab.harness.site import BASIC
from lab.waiting import wait_for
from tests.cluster.services import health, owner_of, resolve
from tests.cluster.speakers import logs
from tests.support.marks import long
from tests.support.programs import skip_if_missing


@long
def test_a_speaker_that_starts_before_the_cni_takes_no_ip_until_its_node_is_ready(cluster: Cluster) -> None:
    owner = owner_of(cluster, ip := cluster.external_ip("web"))
    cni = cluster.hosts[owner].disk / "cni" / "pods.conflist"
    configuration = cni.read_text()
    cni.unlink()
    try:
        cluster.kubectl("wait", f"node/{owner}", "--for=condition=Ready=False", "--timeout=180s")
        assert resolve(cluster, ip) == owner
        events.replace_speaker(cluster, owner)
        wait_for(lambda: health(cluster).get(owner) == "NodeNotReady", "the new speaker's fault")
        wait_for(lambda: resolve(cluster, ip) not in {None, owner}, "another owner", retry=CommandError)
    finally:
        cni.write_text(configuration)
    wait_for(lambda: resolve(cluster, ip) == owner, "the IP to return", retry=CommandError)


@long
@pytest.mark.bridge_network("the node changes its IP, and with one node, no packet would cross a real CNI")
def test_a_single_node_announces_after_each_of_ten_boots_with_another_address(tmp_path: Path) -> None:
    """After some boots the kubelet starts the speaker with the Pod IP from before. Here it does after every one."""
    with skip_if_missing(), with_containers.running(tmp_path, nodes=1) as cluster:
        node = cluster.topology.node("n1")
        testbed.install(cluster, *BASIC)
        cluster.kubectl("set", "env", "ds/speaker", "-n", SYSTEM, "-c", "speaker", f"METALLB_ML_BIND_ADDR={node.ip}")
        cluster.wait_installed()
        ip = cluster.deploy_web()
        kubelet = cluster.hosts["n1"].disk / "services" / "kubelet"
        script, gateway = kubelet.read_text(), cluster.topology.routers[0].ip
        for boot in range(10):
            leased = cluster.topology.network[8 + boot % 3]
            cluster.inject(Kill("n1"))
            lease = f"ip -4 address flush dev eth0; ip address add {leased}/24 dev eth0; ip route replace default via {gateway}"
            kubelet.write_text(f"{lease}\n{script.replace(f'--node-ip={node.ip},', f'--node-ip={leased},')}")
            cluster.heal()
            wait_for(lambda: resolve(cluster, ip), f"an answer after boot {boot}", retry=CommandError)
            wait_for(lambda leased=leased: f'"{leased}:7946","encrypted"' in logs(cluster), "memberlist", retry=CommandError)
