"""`make deploy` and the manual's install commands, from the Containerfile through a registry to a Service that answers."""

from __future__ import annotations

import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.cluster import images
from lab.cluster.handle import SYSTEM, Cluster
from lab.faults.model import Kill
from lab.waiting import wait_for
from lbctl.facts.api import parse_daemon
from tests.cluster import registry
from tests.cluster.registry import REGISTRY, Workstation
from tests.support.manual.examples import code_block
from tests.support.marks import long
from tools.release.product import ROOT, product
from tools.release.wheels import host_architecture

pytestmark = [
    pytest.mark.needs("root", "podman", "docker-registry", "mmdebstrap"),
    pytest.mark.installs,
    pytest.mark.timeout(1800),
]
README = (ROOT / "README.md").read_text()
HELM_PAGE = (ROOT / "docs/how-to/helm.md").read_text()


@pytest.fixture(scope="module")
def podman_folder() -> Iterator[Path]:
    """The tests share Podman's build cache. It refuses a path as long as pytest's."""
    with tempfile.TemporaryDirectory() as folder, registry.podman(Path(folder)):
        yield Path(folder)


@pytest.fixture
def user(shared_cluster, empty_cluster: Cluster, podman_folder: Path, tmp_path: Path) -> Iterator[Workstation]:
    shared_cluster.require_admission_policies()
    with registry.workstation(empty_cluster, podman_folder, tmp_path) as workstation:
        yield workstation


def expose_web(cluster: Cluster) -> None:
    cluster.kubectl("create", "deployment", "web", f"--image={images.WEB}")
    cluster.kubectl("expose", "deployment/web", "--port=80", "--type=LoadBalancer")


def assert_service_answers(cluster: Cluster, image: str) -> None:
    ip = cluster.external_ip("web")
    wait_for(lambda: cluster.curl(ip), f"an answer from {ip}")
    pods = cluster.get("pods", "-n", SYSTEM)["items"]
    assert {container["image"] for pod in pods for container in pod["spec"]["containers"]} == {image}


def test_the_published_chart_names_the_published_image(user: Workstation) -> None:
    user.shell(f"ARCHITECTURES={host_architecture()} tools/publish.sh {REGISTRY}")
    rendered = user.shell(f"helm template oci://{REGISTRY}/charts/metallb-py --version {product().version}")
    (image,) = set(re.findall(r'image: "(.*)"', rendered))
    assert image == f"{REGISTRY}/metallb-py:v{product().version}"
    user.shell(f"podman pull {image}")


@long
def test_the_published_chart_installs_the_published_image(empty_cluster: Cluster, user: Workstation) -> None:
    (install,) = re.findall(r"(?m)^    helm .* oci://.*", HELM_PAGE.replace("\\\n", ""))
    pool = code_block("how-to/addresses.md", "yaml", "kind: L2Advertisement")
    user.shell(f"ARCHITECTURES={host_architecture()} tools/publish.sh {REGISTRY}/Owner 0123456")
    user.shell(f"""
        REGISTRY={REGISTRY}/owner
        kubectl apply -f manifests/base/00-namespace.yaml
        {install.replace("values.yaml", "values.example.yaml")}
        kubectl rollout status deployment/controller -n {SYSTEM}
    """)
    empty_cluster.apply(pool)
    expose_web(empty_cluster)
    assert_service_answers(empty_cluster, f"{REGISTRY}/owner/metallb-py:0123456")


@long
@pytest.mark.offered("Debian on amd64")
def test_both_architectures_are_published(user: Workstation) -> None:
    user.shell(f"tools/publish.sh {REGISTRY}")
    image = f"{REGISTRY}/metallb-py:v{product().version}"
    manifests = json.loads(user.shell(f"podman manifest inspect {image}"))["manifests"]
    assert sorted(manifest["platform"]["architecture"] for manifest in manifests) == ["amd64", "arm64"]
    for architecture, machine in (("amd64", "x86_64"), ("arm64", "aarch64")):
        user.shell(f"podman pull --arch={architecture} {image}")
        files = user.shell(f"podman export $(podman create --arch={architecture} {image}) | tar --list")
        assert set(re.findall(r"(x86_64|aarch64)-linux-gnu\.so", files)) == {machine}


def test_make_deploy_installs_and_upgrades_with_a_node_off(empty_cluster: Cluster, user: Workstation, tmp_path: Path) -> None:
    cluster = empty_cluster
    values = tmp_path / "values.yaml"
    values.write_text((ROOT / "values.example.yaml").read_text())
    (command,) = re.findall(r"(?m)^    make deploy .*", README)
    command = re.sub(r'NODES=".*"', f"REGISTRY={REGISTRY}", command).replace("INGRESS=1", "")  # Its image is on the internet.
    deploy = f"{command} BUILDER=podman VALUES={values} --assume-old=set-up-python"

    def nodes_with_ready_speaker(*flags: str) -> set[str]:
        pods = map(parse_daemon, cluster.get("pods", "-n", SYSTEM, "--selector=component=speaker")["items"])
        return {pod.node for pod in pods if pod and pod.ready and {*flags} <= {*pod.arguments}}

    cluster.inject(Kill("n3"))
    # Kubernetes would take most of a minute to write this.
    unknown = '{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}'
    cluster.kubectl("patch", "node/n3", "--subresource=status", "--patch", unknown)
    wait_for(lambda: cluster.get("node/n3")["spec"].get("taints"), "the taint of n3")
    expose_web(cluster)

    (without_n3,) = re.findall(r"SKIP_NODES=n3", user.shell(f"! {deploy} 2>&1"))
    assert cluster.helm("list", "--short", "--all-namespaces") == ""

    printed = user.shell(f"{deploy} {without_n3}")
    assert printed.split()[-2:] == ["curl", f"http://{cluster.external_ip('web')}/"]
    assert "WARNING: LB085" in printed
    (image,) = re.findall(r"Delivering (.*)", printed)
    assert_service_answers(cluster, image)
    wait_for(lambda: nodes_with_ready_speaker("--fast-failover") == {"n1", "n2"}, "the live speakers")

    values.write_text(values.read_text() + "speaker: {logLevel: debug}")
    printed = user.shell(f"! {deploy} {without_n3} VERBOSE=1 2>&1")
    assert f"Delivering {image}" in printed
    (finish_rollout,) = re.findall(r"(?m)^Fix: .*`(kubectl .*?patch daemonset.*)`", printed)
    user.shell(finish_rollout)
    wait_for(lambda: nodes_with_ready_speaker("--fast-failover", "--log-level=debug") == {"n1", "n2"}, "the new speakers")
    assert cluster.get("daemonset/speaker", "-n", SYSTEM)["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"] == 1
    (upgrade,) = re.findall(r"(?m)^\$ (helm upgrade (?!.*--dry-run).*)", printed)
    user.shell(upgrade)  # The patches have left no field conflict.

    cluster.helm("uninstall", "metallb", "-n", SYSTEM)
    assert cluster.get("ipaddresspool/default", "-n", SYSTEM)["spec"]["addresses"] == ["192.168.20.20-192.168.20.39"]
