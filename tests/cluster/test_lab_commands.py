"""The faults that other tests and the benchmarks rely on take effect on the real cluster."""

from pathlib import Path

from lab.clients.kubectl import CommandError
from lab.cluster.handle import Cluster
from lab.faults import model as faults
from lab.waiting import wait_for
from tests.support.labs import Lab
from tests.support.marks import long


@long
def test_kube_proxy_can_be_paused_and_stopped(cluster: Cluster) -> None:
    proxy, address = cluster.component("n1", "kube-proxy"), cluster.topology.node("n1").ip

    def healthy() -> bool:
        return bool(cluster.run("client", "curl", "-sf", "--max-time", "1", f"http://{address}:10256/healthz", check=False))

    for fault, repair in ((proxy.pause, proxy.resume), (proxy.stop, proxy.start)):
        fault()
        assert not healthy()
        repair()
        wait_for(healthy, "kube-proxy", retry=CommandError)


@long
def test_the_commands_of_the_lab_freeze_a_node_and_kill_a_container(cluster: Cluster) -> None:
    lab = Lab(cluster.paths)
    node, pid = next(
        (name, pod["web"]) for name in cluster.nodes for pod in cluster.hosts[name].pids().values() if "web" in pod
    )
    status = Path(f"/proc/{pid}/status")

    lab.command("freeze", node)
    wait_for(lambda: "(stopped)" in status.read_text(), "the container to stop")
    assert f"fault: freeze {node}" in lab.command("status")
    cluster.heal(faults.Freeze(node))
    wait_for(lambda: "(stopped)" not in status.read_text(), "the container to continue")

    pod = lab.command("kill-process", node, "web").split("/")[1]
    wait_for(lambda: not status.exists(), "the container to end")
    cluster.kubectl("delete", "pod", pod)  # Later tests would inherit its restart backoff.
