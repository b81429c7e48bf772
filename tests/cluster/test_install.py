"""The first steps after an installation with the manifests, and the uninstall."""

from lab.cluster.handle import NAMESPACE, Cluster
from lab.waiting import wait_for

KINDS = "namespaces,crds,clusterroles,clusterrolebindings,validatingwebhookconfigurations"
BUILT_IN = {f"namespace/{name}" for name in ("default", "kube-node-lease", "kube-public", "kube-system")}


def test_the_manifests_serve_a_client_and_uninstall_leaves_nothing(cluster_to_uninstall: Cluster) -> None:
    cluster = cluster_to_uninstall
    cluster.kubectl("delete", "service/web")
    cluster.kubectl("delete", "l2advertisements,ipaddresspools", "--all", "-n", NAMESPACE)

    cluster.kubectl("apply", "-f", "docs/tutorial/iptool.yaml")
    cluster.kubectl("expose", "deployment", "web", "--port", "80", "--type", "LoadBalancer")
    ip = cluster.external_ip("web")
    assert ip == "192.168.20.20"
    assert wait_for(lambda: cluster.curl(ip), f"an answer from {ip}").startswith("web-")

    cluster.kubectl("delete", "-k", "manifests/", "--ignore-not-found")
    assert set(cluster.kubectl("get", KINDS, "--selector=!kubernetes.io/bootstrapping", "-o", "name").split()) == BUILT_IN
    assert cluster.external_ip("web") == ip
    cluster.run("client", "ip", "neighbour", "flush", "all")
    assert cluster.curl(ip) is None
