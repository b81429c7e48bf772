"""Install, upgrade, rollback and uninstall with the manifests."""

import json
import shutil
from pathlib import Path

import pytest

from lab.clients.kubectl import CommandError
from lab.cluster import images
from lab.cluster.handle import MANIFESTS, NAMESPACE, Cluster
from lab.waiting import wait_for
from release.product import product


def test_the_manifests_serve_a_client_and_uninstall_leaves_nothing(empty_cluster: Cluster) -> None:
    cluster = empty_cluster
    kinds = "namespaces,crds,clusterroles,clusterrolebindings,validatingwebhookconfigurations"
    before = cluster.kubectl("get", kinds, "-o", "name").split()
    cluster.kubectl("create", "deployment", "web", "--image", images.WEB)

    cluster.kubectl("apply", "-k", "manifests/")
    wait_for(lambda: cluster.kubectl("apply", "-f", "docs/tutorial/iptool.yaml"), "the webhook", retry=CommandError)
    cluster.kubectl("expose", "deployment", "web", "--port", "80", "--type", "LoadBalancer")
    ip = cluster.external_ip("web")
    assert ip == "192.168.20.20"
    assert wait_for(lambda: cluster.curl(ip), f"an answer from {ip}").startswith("web-")

    # A controller that sees its pools deleted releases their IPs, so it goes first.
    cluster.kubectl("delete", "deployment/controller", "-n", NAMESPACE, "--cascade=foreground")
    cluster.kubectl("delete", "-k", "manifests/", "--ignore-not-found")
    assert set(cluster.kubectl("get", kinds, "-o", "name").split()) <= set(before)
    assert cluster.external_ip("web") == ip
    cluster.run("client", "ip", "neighbour", "flush", "all")
    assert cluster.curl(ip) is None


@pytest.mark.timeout(1800)
def test_upgrade_and_rollback_keep_every_ip_and_the_traffic(
    previous_release: images.Release, empty_cluster: Cluster, tmp_path: Path, record_testsuite_property
) -> None:
    cluster, previous = empty_cluster, previous_release
    shutil.copytree(previous.source / "manifests", tmp_path / "manifests")
    overlay = {
        "resources": ["manifests"],
        "images": [{"name": "localhost/metallb-py", "newTag": previous.image.partition(":")[2]}],
    }
    (tmp_path / "kustomization.yaml").write_text(json.dumps(overlay))

    def expose(name: str) -> str:
        cluster.kubectl("expose", "deployment/web", "--type=LoadBalancer", f"--name={name}")
        return cluster.external_ip(name)

    cluster.install(tmp_path)
    ips = {"web": cluster.deploy_web()}
    expose("deleted")
    ips["after-gap"] = expose("after-gap")  # A controller that allocated from scratch would move it into the gap.
    cluster.kubectl("delete", "service/deleted")
    key = cluster.get("secret/memberlist", "-n", NAMESPACE)["data"]

    for step, manifests, image in (("upgrade", MANIFESTS, product().image), ("rollback", tmp_path, previous.image)):
        with cluster.traffic(ips["web"], timeout_s=5) as attempts:
            cluster.install(manifests)
            ips[step] = expose(step)
            wait_for(lambda: all(map(cluster.curl, ips.values())), f"every Service after the {step}", retry=CommandError)
        running = cluster.kubectl("get", "pods", "-n", NAMESPACE, "-o", "jsonpath={.items[*].spec.containers[*].image}")
        assert set(running.split()) == {image}
        assert {name: cluster.external_ip(name) for name in ips} == ips
        assert len(set(ips.values())) == len(ips)
        assert cluster.get("secret/memberlist", "-n", NAMESPACE)["data"] == key
        failed = [attempt for attempt in attempts if not attempt.good]
        record_testsuite_property(step, f"{len(failed)} of {len(attempts)} connections failed")
        assert len(failed) <= len(attempts) / 100, failed  # A connection that is open while its IP moves is reset.
