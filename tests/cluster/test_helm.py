"""Helm upgrades to this chart and back on a real cluster, as a client with a cold ARP cache sees them.

MetalLB's chart is a stand-in, unless METALLB_RELEASE names a directory with its `chart` and its image archives (*.tar). The
stand-in runs MetalLB's own programs where tests/support/programs.py has them, and else ours.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.clients.kubectl import CommandError
from lab.cluster import binaries, images
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness.client import requests_to
from lab.harness.testbed import load_metallb
from lab.network import netns
from lab.network.topology import CLIENT
from lab.waiting import wait_for
from tests.support.installs.metallb_chart import stand_in
from tests.support.manual.examples import code_block
from tests.support.marks import LONG, long, upgrade
from tests.support.programs import METALLB, NEWEST_METALLB
from tools.release.chart import CHART
from tools.release.product import product

RATE = 50
FAILURES_MAX = RATE // 2
"""Connections that are open while the IP moves are reset. Replacing all speakers at once costs several times as many."""


def helm(cluster: Cluster, verb: str, *arguments: str | Path) -> str:
    return cluster.helm(verb, "metallb", *arguments, f"--namespace={SYSTEM}")


def pod_images(cluster: Cluster) -> list[str]:
    pods = cluster.get("pods", "-n", SYSTEM)["items"]
    return sorted(pod["spec"]["containers"][0]["image"] for pod in pods if "deletionTimestamp" not in pod["metadata"])


@contextlib.contextmanager
def stays_up(cluster: Cluster, ip: str, step: str) -> Iterator[None]:
    """Assert that the Service keeps its IP and answers a client that flushes its ARP cache five times a second."""
    # Flushing an unresolved entry would itself fail the connections that wait for it.
    flush = [
        "sh",
        "-c",
        f"for _ in $(seq 9000); do ip neighbour flush to {ip} nud reachable nud stale nud delay; sleep 0.2; done",
    ]
    with (
        requests_to(cluster, ip, rate=RATE, timeout_s=1 if LONG else 3) as attempts,
        subprocess.Popen(netns.enter(cluster.topology.netns(CLIENT), flush)) as flusher,
    ):
        try:
            yield
            ended = time.monotonic()
            wait_for(lambda: attempts[-1].start > ended + 3, "the last connections to end")
        finally:
            flusher.kill()
    failed = [(round(one.start - attempts[0].start, 2), one.detail) for one in attempts if not one.good]
    print(f"{step}: {len(failed)} of {len(attempts)} connections failed {failed}")  # noqa: T201 - Shown by pytest -s.
    assert len(failed) <= FAILURES_MAX
    assert cluster.external_ip("web") == ip


@pytest.mark.parametrize("version", [4, pytest.param(3, marks=long)])
def test_one_helm_command_lets_a_service_answer(empty_cluster: Cluster, version: int) -> None:
    cluster = empty_cluster
    program = binaries.oldest_helm() if version == 3 else "helm"
    install = [program, "install", "metallb", CHART, f"--namespace={SYSTEM}", "--create-namespace", "--values=-"]
    cluster.user.execute(install, code_block("how-to/helm.md", "yaml", "extraObjects"), check=True)
    cluster.kubectl("create", "deployment", "web", f"--image={images.WEB}")
    cluster.kubectl("expose", "deployment/web", "--port=80", "--type=LoadBalancer")
    ip = cluster.external_ip("web")
    assert ip == "192.168.20.20"
    wait_for(lambda: cluster.curl(ip), f"an answer from {ip}")


def upgrade_and_roll_back(cluster: Cluster, *flags: str) -> None:
    def identities() -> list[str]:
        found = cluster.get("deployments,daemonsets,secrets", "-n", SYSTEM)["items"]
        return [one["metadata"]["uid"] for one in found if one["kind"] != "Secret" or "memberlist" in one["metadata"]["name"]]

    cluster.wait_installed()
    ip, old_images, old_identities = cluster.deploy_web(), pod_images(cluster), identities()

    with stays_up(cluster, ip, "missing image"):
        helm(cluster, "upgrade", CHART, *flags, "--set=image.tag=absent")
        wait_for(
            lambda: cluster.kubectl("get", "pods", "-n", SYSTEM).count("ImagePull") == 2,
            "the rollouts to stall",
            retry=CommandError,
        )
        assert sum(image in old_images for image in pod_images(cluster)) == len(old_images) - 1
        cluster.kubectl("expose", "deployment/web", "--name=second", "--type=LoadBalancer", "--port=80")
        second = cluster.external_ip("second")
        wait_for(lambda: cluster.curl(second), "the old Pods to serve a new Service")

    with stays_up(cluster, ip, "upgrade"):
        helm(cluster, "upgrade", CHART, *flags, "--set=image.tag=")
        cluster.wait_installed()
    assert set(pod_images(cluster)) == {product().image}

    with stays_up(cluster, ip, "rollback"):
        helm(cluster, "rollback", "1")
        cluster.wait_installed()
    assert (pod_images(cluster), identities(), cluster.external_ip("second")) == (old_images, old_identities, second)


def test_a_metallb_release_is_upgraded_and_rolled_back_in_place(empty_cluster: Cluster, tmp_path: Path) -> None:
    chart = stand_in(tmp_path)
    image = load_metallb(empty_cluster, METALLB.both(NEWEST_METALLB)) if METALLB.offered() else product().image
    if real := os.environ.get("METALLB_RELEASE"):
        chart = Path(real, "chart")
        for archive in Path(real).glob("*.tar"):
            empty_cluster.load_image(archive)
    helm(empty_cluster, "install", chart, "--create-namespace", f"--set=fullnameOverride=metallb,standInImage={image}")
    upgrade_and_roll_back(empty_cluster, "--reuse-values")


@upgrade
@pytest.mark.installs
def test_a_release_of_the_previous_chart_is_upgraded_and_rolled_back_in_place(
    previous_release: images.Release, empty_cluster: Cluster
) -> None:
    tag = previous_release.image.rpartition(":")[2]
    helm(
        empty_cluster,
        "install",
        previous_release.source / "charts" / "metallb-py",
        "--create-namespace",
        f"--set=image.tag={tag}",
    )
    upgrade_and_roll_back(empty_cluster, "--reuse-values")


def test_unsafe_changes_are_rejected_and_upgrades_keep_user_objects(empty_cluster: Cluster, tmp_path: Path) -> None:
    cluster = empty_cluster
    helm(cluster, "install", stand_in(tmp_path), "--create-namespace", "--set=frrk8s.enabled=true")
    resources = [
        {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": SYSTEM}} | more
        for version, kind, name, more in (
            ("frrk8s.metallb.io/v1beta1", "FRRConfiguration", "receive-routes", {}),
            ("frrk8s.metallb.io/v1beta1", "FRRConfiguration", "metallb-n1", {}),
            ("metallb.io/v1beta1", "AddressPool", "legacy", {}),
            ("metallb.io/v1beta2", "BGPPeer", "tor", {"spec": {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}}),
        )
    ]
    wait_for(lambda: cluster.apply(*resources), "the CRDs", retry=CommandError)
    cluster.helm("package", CHART, "--version=1.0.0+0a1b2c", "--destination", tmp_path)  # As Flux versions a chart from Git.

    def upgrade(values: str) -> str:
        return helm(cluster, "upgrade", next(tmp_path.glob("*.tgz")), "--set=image.tag=absent", f"--set={values}")

    for values, message in (
        ("naming=metallb-py", "Set naming=metallb,"),
        ("fullnameOverride=other", "set fullnameOverride=metallb"),
        ("migration.confirm=true", r"AddressPools \(legacy\)"),
    ):
        with pytest.raises(CommandError, match=message):
            upgrade(values)
    cluster.kubectl("delete", "addresspool/legacy", "-n", SYSTEM)
    with pytest.raises(CommandError, match=r"BGPPeers tor .*\n- FRRConfiguration receive-routes "):
        upgrade("migration.confirm=false")

    notes = upgrade("migration.confirm=true,psp.create=true")
    assert "REVISION: 2" in notes
    assert notes.split()[-1] == "psp"
    as_controller = f"--as=system:serviceaccount:{SYSTEM}:metallb-controller"
    may_update = ("auth", "can-i", "update", "services", "--subresource=status", as_controller)
    assert cluster.kubectl(*may_update) == "yes\n"
    upgrade("crds.enabled=false")
    assert cluster.kubectl(*may_update) == "yes\n"  # Without the image, MetalLB's Pods are not replaced.
    helm(cluster, "rollback", "1")
    cluster.get("frrconfiguration/receive-routes", "bgppeer/tor", "-n", SYSTEM)
