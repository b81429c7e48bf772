"""The first steps after an installation with the manifests: a Service, a drain, a rollout and the uninstall."""

import json

from lab.cluster.handle import SYSTEM, Cluster
from lab.waiting import wait_for
from tests.support.manual.examples import code_block
from tests.support.marks import recommended

KINDS = "namespaces,crds,clusterroles,clusterrolebindings,validatingwebhookconfigurations"
BUILT_IN = {f"namespace/{name}" for name in ("default", "kube-node-lease", "kube-public", "kube-system")}


def drain_the_controller(cluster: Cluster) -> None:
    (pod,) = cluster.get("pods", "-n", SYSTEM, "--selector=component=controller")["items"]
    lbctl = ("exec", "-n", SYSTEM, pod["metadata"]["name"], "--", "lbctl")
    explained = cluster.kubectl(*lbctl, "explain", "default/web", "--socket=/run/metallb/controller.sock", check=False)
    assert "192.168.20.20 from pool" in explained
    node = pod["spec"]["nodeName"]
    output = cluster.kubectl("drain", node, "--ignore-daemonsets", "--pod-selector=app=metallb")
    cluster.kubectl("uncordon", node)
    assert f"pod/{pod['metadata']['name']} evicted" in output
    cluster.wait_installed()  # doctor fails while no controller is ready.


def restart_the_speakers(cluster: Cluster) -> None:
    cluster.kubectl("rollout", "restart", "daemonset/speaker", "-n", SYSTEM)

    def doctor_sees_the_rollout() -> bool:
        results = json.loads(cluster.lbctl("doctor", "--output=json").stdout)
        components = [result for result in results if result["group"] == "processes"]
        assert [finding for result in components for finding in result["findings"]] == []
        codes = {warning["code"] for result in components for warning in result["warnings"]}
        return "LB156" in codes or cluster.rolled_out(SYSTEM)

    wait_for(doctor_sees_the_rollout, "the rollout")
    waited = cluster.lbctl("status", "--wait")
    assert waited.returncode == 0, waited.stdout + waited.stderr
    assert cluster.get("daemonset/speaker", "-n", SYSTEM)["status"]["updatedNumberScheduled"] == len(cluster.nodes)


def conditions(cluster: Cluster) -> set[str]:
    return {condition["type"].rpartition("/")[2] for condition in cluster.get("service/web")["status"]["conditions"]}


@recommended
def test_the_manifests_serve_a_client_and_uninstall_leaves_nothing(cluster_to_uninstall: Cluster) -> None:
    cluster = cluster_to_uninstall
    cluster.kubectl("delete", "service/web")
    cluster.kubectl("delete", "l2advertisements,ipaddresspools", "--all", "-n", SYSTEM)

    cluster.kubectl("apply", "-f", "docs/tutorial/iptool.yaml")
    cluster.kubectl("expose", "deployment", "web", "--port", "80", "--type", "LoadBalancer")
    ip = cluster.external_ip("web")
    assert ip == "192.168.20.20"
    assert wait_for(lambda: cluster.curl(ip), f"an answer from {ip}").startswith("web-")

    drain_the_controller(cluster)
    restart_the_speakers(cluster)
    wait_for(lambda: "Announced" in conditions(cluster), "the condition")

    cluster.kubectl("delete", "-k", "manifests/", "--ignore-not-found")
    assert set(cluster.kubectl("get", KINDS, "--selector=!kubernetes.io/bootstrapping", "-o", "name").split()) == BUILT_IN
    for node in cluster.nodes:
        assert "metallb-py" not in cluster.run(node, "sh", "-c", "ip link; nft list tables")
    cluster.user.execute(["sh", "-c", code_block("how-to/install.md", "sh", "xargs")], check=True)
    assert conditions(cluster) == {"AddressAssigned"}
    assert cluster.external_ip("web") == ip
    assert cluster.lbctl("status").stdout.startswith("metallb-py is not installed")
    cluster.run("client", "ip", "neighbour", "flush", "all")
    assert cluster.curl(ip) is None
