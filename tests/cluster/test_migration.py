"""A MetalLB user follows `lbctl migrate plan` without a registry. `-s` shows what the clients lose.

MetalLB's own programs run in a stand-in for their chart or manifest. Each node announces one Service of each traffic policy.
"""

# ruff: noqa: T201

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.cluster import images
from lab.cluster.handle import SYSTEM, Cluster
from lab.faults import model as faults
from lab.harness.client import Client, clean_for_s
from lab.harness.site import load_balancer, usual_owner
from lab.harness.testbed import load_metallb
from lab.harness.traffic import Target
from lab.network import netns
from lab.network.topology import CLIENT
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.steering.forwarding.lap.ips import SETTLE_S
from tests.cluster.clones import add_ssh, clone_for, external_ips, next_build, release_values
from tests.cluster.rollouts import expose_echo, expose_echo_on_each_node, fails_no_new_connection
from tests.cluster.services import DUAL_STACK_POOL, resolve, unbroken_connections
from tests.cluster.speakers import logs, marked
from tests.support.installs import metallb_manifest
from tests.support.installs.clone import FAILED, Clone
from tests.support.installs.metallb_chart import stand_in
from tests.support.installs.switching import (
    CONTROL_PLANE,
    HELM_CHART,
    TOLERATION,
    block_in,
    controller_runs_jobs,
    helm_chart,
    helm_chart_crd,
    paste,
    rollback_in,
)
from tests.support.marks import long
from tests.support.programs import METALLB, NEWEST_METALLB
from tools.deploy.trial import nodes_running
from tools.release.chart import CHART
from tools.release.product import product

pytestmark = [
    long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not METALLB.offered(), reason="needs MetalLB's programs; see tests/support/programs.py"),
]
USUAL = 'NODES="n1 n2 n3" POOL=192.168.20.20-192.168.20.99 BUILDER=docker'
EVERY_S = 0.1
TIMEOUT_S = 1
ROLLOUT_MAX_S = 1.0
POWER_CUT_MAX_S = 1.5
METALLBS_DETECTION_S = 10
METALLB_IMAGE = "localhost/metallb:bench"


def install_chart(cluster: Cluster, folder: Path) -> None:
    """k3s's Helm controller runs the same, whenever it repeats its job."""
    values = f"--set=fullnameOverride=metallb,standInImage={METALLB_IMAGE}"
    cluster.helm("upgrade", "--install", "metallb", stand_in(folder), f"--namespace={SYSTEM}", "--create-namespace", values)


@pytest.fixture
def installer() -> str:
    return "helm"


@pytest.fixture
def ips(shared_cluster, empty_cluster: Cluster, installer: str, tmp_path: Path) -> dict[str, str]:
    """MetalLB announces these Services."""
    cluster = empty_cluster
    shared_cluster.require_admission_policies()
    assert load_metallb(cluster, METALLB.both(NEWEST_METALLB)) == METALLB_IMAGE
    if installer == "helm":
        install_chart(cluster, tmp_path)
    else:
        (tmp_path / "metallb-native.yaml").write_text(metallb_manifest.manifest(METALLB_IMAGE))
        cluster.kubectl("apply", f"--filename={tmp_path}/metallb-native.yaml")
    cluster.wait_installed()
    cluster.deploy_web()
    cluster.apply(DUAL_STACK_POOL)
    by_name = {}
    for node in cluster.nodes:
        candidates = (f"192.168.20.{host}" for host in range(50, 100))
        owned = (ip for ip in candidates if usual_owner(ip, cluster.nodes) == node)
        for policy in ("Cluster", "Local"):
            name = f"{policy.lower()}-{node}"
            by_name[name] = next(owned)
            annotations = {"metallb.io/loadBalancerIPs": by_name[name]}
            cluster.apply(load_balancer(name, "web", annotations, externalTrafficPolicy=policy, ports=[{"port": 80}]))
    wait_for_usual_nodes(cluster, by_name)
    return by_name


def wait_for_usual_nodes(cluster: Cluster, ips: dict[str, str]) -> None:
    for name, ip in ips.items():
        wait_for(lambda ip=ip: resolve(cluster, ip) == usual_owner(ip, cluster.nodes), f"the usual node to announce {name}")


@contextlib.contextmanager
def losses(cluster: Cluster, ips: dict[str, str], step: str, *, quiet_s: float = 3) -> Iterator[dict[str, float]]:
    """Yield a mapping that afterwards has the seconds that each Service has lost, until none had failed for `quiet_s`."""
    lost_s: dict[str, float] = {}
    with Client(cluster.topology) as client:
        traffic = {name: client.by_name[name] for name in ips}
        started_at = time.monotonic()
        client.start(*(Target(name, (ip,)) for name, ip in ips.items()), every_s=EVERY_S, limit_s=TIMEOUT_S)
        wait_for(lambda: clean_for_s(traffic, started_at, TIMEOUT_S) >= 2, "all requests to succeed")
        began_at = time.monotonic()
        yield lost_s
        ended_at = time.monotonic()
        wait_for(lambda: clean_for_s(traffic, ended_at, TIMEOUT_S) >= quiet_s, "the failures to end")
    print(f"{step}, {ended_at - began_at:.0f} s:")
    for name in ips:
        lost_s[name] = client.losses(name, began_at).lost_s
        failed = [(round(attempt.start - began_at, 1), attempt.detail) for attempt in client.failed(name, began_at)]
        waits_s = [attempt.end - attempt.start for attempt in traffic[name] if attempt.good and attempt.start > began_at]
        print(f"  {name}: lost {lost_s[name]} s, longest wait {max(waits_s):.2f} s {failed[:20]}", flush=True)


@contextlib.contextmanager
def cold_arp_cache(cluster: Cluster) -> Iterator[None]:
    """The client forgets its neighbors five times a second. Flushing an unresolved entry would fail its connections."""
    script = "for _ in $(seq 9000); do ip neighbour flush nud reachable nud stale nud delay; sleep 0.2; done"
    with subprocess.Popen(netns.enter(cluster.topology.netns(CLIENT), ["sh", "-c", script])) as flusher:
        try:
            yield
        finally:
            flusher.kill()


@pytest.fixture
def clone(empty_cluster: Cluster, tmp_path: Path) -> Clone:
    """The user's shell has lbctl, and its `make` is set up. No node has our image yet."""
    clone = clone_for(empty_cluster, tmp_path / "clone")
    clone.add_program("make", f'exec {shutil.which("make")} --assume-old=set-up-python "$@" BUILDER=docker')
    clone.add_program("lbctl", f'exec {sys.executable} -m lbctl "$@"')
    next_build(clone, images.current(), {})
    for node in empty_cluster.nodes:
        empty_cluster.hosts[node].shell(f"ctr -n k8s.io images remove {product().image}")
    return clone


def printed_plan(clone: Clone) -> str:
    return clone.shell(f"lbctl migrate plan --metallb-version={NEWEST_METALLB} 2>/dev/null")


def pod_images(cluster: Cluster) -> set[str]:
    pods = cluster.get("pods", "-n", SYSTEM)["items"]
    return {pod["spec"]["containers"][0]["image"] for pod in pods if "deletionTimestamp" not in pod["metadata"]}


def roll_out(cluster: Cluster, clone: Clone, command: str, image: str) -> None:
    clone.shell(command)
    cluster.wait_installed()
    wait_for(lambda: pod_images(cluster) == {image}, "the last old Pod to end")


def replace_speaker(cluster: Cluster, node: str) -> None:
    selection = ("-n", SYSTEM, "--selector=app.kubernetes.io/component=speaker", f"--field-selector=spec.nodeName={node}")
    cluster.kubectl("delete", "pods", *selection)
    wait_for(lambda: node in nodes_running(cluster.get("pods", *selection)["items"], product().image), f"a speaker on {node}")


def fails_over_fast(cluster: Cluster, node: str, names: list[str]) -> bool:
    outages = json.loads(cluster.lbctl("what-if", f"node/{node}", "-o", "json").stdout)["outages"]
    predicted_s = {row["name"]: row["outage_s"] for row in outages}
    return all(predicted_s.get(name) == POWER_CUT_MAX_S for name in names)


def configuration(cluster: Cluster) -> dict[str, object]:
    resources = cluster.get("ipaddresspools,l2advertisements", "-n", SYSTEM)["items"]
    return {resource["metadata"]["uid"]: resource["spec"] for resource in resources}


def users_state(cluster: Cluster) -> dict[str, object]:
    """Return what no installation may lose."""
    return {"ips": external_ips(cluster), "configuration": configuration(cluster), "values": release_values(cluster)}


@pytest.mark.parametrize("installer", ["manifests", "helm"])
def test_the_pasted_plan_switches_and_rolls_back_without_loss(
    empty_cluster: Cluster, ips: dict[str, str], clone: Clone
) -> None:
    """One test, because each step needs the cluster that the last one has left."""
    cluster = empty_cluster
    ours = product().image
    assigned = external_ips(cluster)

    plan = printed_plan(clone)
    with losses(cluster, ips, "migration") as migration:
        roll_out(cluster, clone, block_in(plan), ours)
    assert external_ips(cluster) == assigned

    wait_for(lambda: fails_over_fast(cluster, "n2", ["cluster-n2", "local-n2"]), "fast failure detection")
    wait_for_usual_nodes(cluster, ips)
    with losses(cluster, ips, "power cut", quiet_s=8) as power_cut:
        cluster.inject(faults.Kill("n2"))
        wait_for(lambda: ("web", "n2") in marked(cluster), "the dead node's Pod to be set not ready")
    cluster.heal()
    cluster.wait_nodes()
    cluster.wait_installed()
    cluster.wait_installed("default")
    add_ssh(clone, cluster)

    with losses(cluster, ips, "rollback") as rolling_back:
        roll_out(cluster, clone, rollback_in(plan), METALLB_IMAGE)
    assert marked(cluster) == []
    assert "fast-failover" not in cluster.kubectl("get", "clusterrolebindings")

    for rollout in (migration, rolling_back):
        assert max(rollout.values()) <= ROLLOUT_MAX_S
    assert max(power_cut.values()) <= POWER_CUT_MAX_S


@pytest.mark.usefixtures("echo_pods", "ips")
def test_the_switch_and_its_rollback_fail_no_new_connection_or_udp_flow_with_and_without_shares(
    empty_cluster: Cluster, clone: Clone
) -> None:
    cluster = empty_cluster
    targets = [*expose_echo_on_each_node(cluster), expose_echo(cluster, "shares", {DIRECT_RETURN: "true"})]

    plan = printed_plan(clone)
    with fails_no_new_connection(cluster, targets, "migration"):
        roll_out(cluster, clone, block_in(plan), product().image)
    with fails_no_new_connection(cluster, targets, "rollback", SETTLE_S):  # Until the lap's rules use no shares.
        roll_out(cluster, clone, rollback_in(plan), METALLB_IMAGE)


@pytest.fixture
def tainted_cluster(empty_cluster: Cluster, ips: dict[str, str], installer: str, tmp_path: Path) -> Iterator[Cluster]:
    """Every node has the control plane's taint, and MetalLB's controller tolerates it."""
    cluster = empty_cluster
    if installer == "helm":
        value = f"--set-json=controller.tolerations={json.dumps([TOLERATION])}"
        cluster.helm("upgrade", "metallb", tmp_path / "metallb", f"--namespace={SYSTEM}", "--reuse-values", value)
    else:
        patch = json.dumps({"spec": {"template": {"spec": {"tolerations": [TOLERATION]}}}})
        cluster.kubectl("patch", "deployment/controller", f"--namespace={SYSTEM}", f"--patch={patch}")
    cluster.kubectl("taint", "nodes", "--all", f"{CONTROL_PLANE}:NoSchedule")
    cluster.wait_installed()
    wait_for_usual_nodes(cluster, ips)
    yield cluster
    cluster.kubectl("taint", "nodes", "--all", f"{CONTROL_PLANE}-")


@pytest.mark.needs("zsh")
@pytest.mark.parametrize(("installer", "prompt"), [("manifests", "zsh"), ("helm", "bash")])
def test_on_tainted_nodes_every_block_can_be_pasted_twice(tainted_cluster: Cluster, clone: Clone, prompt: str) -> None:
    cluster = tainted_cluster
    pools = configuration(cluster)
    assigned = external_ips(cluster)

    def assert_serving(image: str) -> None:
        cluster.wait_installed()
        wait_for(lambda: pod_images(cluster) == {image}, "the last old Pod to end")
        assert configuration(cluster) == pools
        assert external_ips(cluster) == assigned
        name = f"new-{len(assigned)}"
        cluster.apply(load_balancer(name, "web", {}, ports=[{"port": 80}]))
        ip = cluster.external_ip(name)
        wait_for(lambda: cluster.curl(ip), f"an answer from {ip}")
        assigned[name] = external_ips(cluster)[name]

    def paste_twice(block: str, image: str) -> None:
        for _ in range(2):
            print(block, paste(block, prompt, clone.folder, clone.environment), sep="", flush=True)
            assert_serving(image)

    def plan_once_it_is_ready() -> str:
        return wait_for(lambda: printed_plan(clone), "the old Pods to be gone", retry=AssertionError)

    before = printed_plan(clone)
    paste(block_in(before), prompt, clone.folder, clone.environment)
    during = clone.shell("lbctl migrate plan", 1)
    assert "the migration is not finished" in during
    assert_serving(product().image)
    paste(block_in(before), prompt, clone.folder, clone.environment)
    assert_serving(product().image)
    after = plan_once_it_is_ready()
    paste_twice(block_in(after), product().image)

    for plan in (after, during, before):  # The guide points to these.
        paste_twice(rollback_in(plan), METALLB_IMAGE)
    assert "Ready to migrate" in plan_once_it_is_ready()


def test_a_helm_chart_neither_brings_metallb_back_nor_deletes_the_pools(
    empty_cluster: Cluster, ips: dict[str, str], clone: Clone, tmp_path: Path
) -> None:
    cluster = empty_cluster
    clone.shell(f"kubectl apply -f - <<END\n{helm_chart_crd()}END\nkubectl wait --for=condition=Established crd --all")
    clone.shell(f"kubectl apply -f - <<END\n{helm_chart()}END")

    def repeat_the_job(folder: Path) -> bool:
        runs = controller_runs_jobs(cluster.get(*HELM_CHART.split()))
        if runs:
            install_chart(cluster, folder)
        return runs

    assert repeat_the_job(tmp_path / "before")
    before = users_state(cluster)
    with losses(cluster, ips, "migration") as migration:
        roll_out(cluster, clone, block_in(printed_plan(clone)), product().image)
        assert not repeat_the_job(tmp_path / "after")
    assert external_ips(cluster) == before["ips"]

    clone.shell(f"kubectl delete {HELM_CHART} --timeout=60s")
    # The controller would have done this without the annotation.
    clone.shell(f"kubectl delete crd helmcharts.helm.cattle.io && helm uninstall metallb -n {SYSTEM}")
    assert configuration(cluster) == before["configuration"]
    assert max(migration.values()) <= ROLLOUT_MAX_S


def test_later_runs_of_deploy_lose_nothing(empty_cluster: Cluster, ips: dict[str, str], clone: Clone, tmp_path: Path) -> None:
    cluster = empty_cluster
    assigned = external_ips(cluster)
    assert "migrate plan" in clone.deploy(USUAL, FAILED)
    plan = printed_plan(clone)
    with losses(cluster, ips, "migration, with a cold ARP cache") as migration, cold_arp_cache(cluster):
        roll_out(cluster, clone, block_in(plan), product().image)

    clone.shell(f"helm get values metallb -n {SYSTEM} -o yaml > values.yaml")
    clone.deploy(USUAL)
    before = users_state(cluster)
    assert before["ips"] == assigned

    clone.shell(f"helm uninstall metallb -n {SYSTEM}")
    wait_for(lambda: not cluster.get("pods", "-n", SYSTEM)["items"], "the Pods to end")
    clone.deploy(USUAL)
    wait_for_usual_nodes(cluster, ips)
    assert users_state(cluster) == before

    second_clone = clone_for(cluster, tmp_path / "second-clone")
    shutil.copy(clone.folder / "next-build.tar", second_clone.folder)
    second_clone.deploy(USUAL)
    assert users_state(cluster) == before
    assert max(migration.values()) <= ROLLOUT_MAX_S


def test_an_unfinished_migration_fails_over_and_marks_pods_only_by_a_majority_of_all_speakers(
    empty_cluster: Cluster, ips: dict[str, str]
) -> None:
    """n3 keeps MetalLB's speaker, which does not vote."""
    cluster = empty_cluster
    values = "--set=speaker.updateStrategy.type=OnDelete"
    cluster.helm("upgrade", "metallb", CHART, f"--namespace={SYSTEM}", "--reuse-values", values)
    with losses(cluster, ips, "two nodes, with a cold ARP cache") as migration, cold_arp_cache(cluster):
        for node in ("n1", "n2"):
            replace_speaker(cluster, node)
    wait_for_usual_nodes(cluster, ips)

    with unbroken_connections(cluster, ips["local-n3"]), losses(cluster, ips, "a false alarm"):
        cluster.inject(faults.LinkDown("n3"))
        time.sleep(0.7)  # The fast timings would declare it dead.
        cluster.heal()
    assert "pods_marked_not_ready" not in logs(cluster)

    # MetalLB's node keeps using the dead node's Pod for the Cluster Services, until Kubernetes notices.
    local_ips = {name: ip for name, ip in ips.items() if name.startswith("local")}
    with losses(cluster, local_ips, "one of ours dies", quiet_s=8) as without_majority:
        cluster.inject(faults.Kill("n2"))
    assert "pods_marked_not_ready" not in logs(cluster)
    cluster.heal()
    cluster.wait_nodes()
    cluster.wait_installed("default")
    wait_for_usual_nodes(cluster, ips)

    with losses(cluster, ips, "MetalLB's node dies", quiet_s=8) as with_majority:
        cluster.inject(faults.Kill("n3"))
        wait_for(lambda: ("web", "n3") in marked(cluster), "the dead node's Pod to be set not ready")
    assert {node for _, node in marked(cluster)} == {"n3"}
    assert max(migration.values()) <= ROLLOUT_MAX_S
    assert max(*without_majority.values(), *with_majority.values()) <= METALLBS_DETECTION_S
