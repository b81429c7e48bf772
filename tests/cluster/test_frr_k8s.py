"""The steps that `lbctl migrate plan` prints take a cluster from frr-k8s to metallb-py and back, one node at a time.

MetalLB's programs and frr-k8s's controller are the real ones, FRR is Debian's, and the chart is a stand-in.
"""

from __future__ import annotations

import asyncio
import json
import re
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest
import yaml

from lab.clients.kubectl import custom_resource
from lab.cluster import frr
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness.client import requests_to
from lab.harness.testbed import bgp_peer, load_metallb
from lab.routers import fabric
from lab.routers.model import Bfd, Kind
from lab.routers.process import Daemon
from lab.routers.watch import watching
from lab.waiting import wait_for
from lbctl.migrate.frr_k8s import EACH_NODE
from tests.cluster.services import create_service
from tests.support.installs.metallb_chart import frr_k8s_objects, stand_in
from tests.support.marks import long
from tests.support.programs import METALLB, NEWEST_METALLB
from tools.release.product import product

pytestmark = [
    long,
    pytest.mark.needs("vtysh"),
    pytest.mark.skipif(not METALLB.offered(), reason="make test-long builds MetalLB, with Go"),
]
EXTERNAL = "frr-k8s-system"
PATIENT = 20
"""A BFD multiplier that a busy machine does not reach."""
DETECTION_S = PATIENT * Bfd().interval_ms / 1000
RATE = 20
FAILURES_MAX = RATE
"""Connections that are open when the router rehashes are reset. A second without a route would cost as many."""
WAITING = re.compile(r"(?m)^(?P<node>\w+) .* down .*another program")
SUMMARY_OF_ESTABLISHED = re.compile(r"\d\d:\d\d:\d\d +\d+ +(?P<sent>\d+) ")


@pytest.fixture
def cluster(empty_cluster: Cluster) -> Iterator[Cluster]:
    yield empty_cluster
    empty_cluster.kubectl("delete", "--ignore-not-found", f"namespace/{EXTERNAL}", "clusterrolebinding/separate-frr-k8s")


def install_metallb(cluster: Cluster, folder: Path, *, external: bool) -> None:
    image = load_metallb(cluster, METALLB.both(NEWEST_METALLB))
    cluster.load_image(frr.image(METALLB.frr_k8s(NEWEST_METALLB)))
    chart = stand_in(folder)
    if external:
        values = f"frrk8s.external=true,frrk8s.namespace={EXTERNAL}"
    else:
        values = "frrk8s.enabled=true"
        (chart / "templates" / "frr-k8s.yaml").write_text(yaml.safe_dump_all(frr_k8s_objects(SYSTEM, "metallb")))
    cluster.helm("install", "metallb", chart, "-n", SYSTEM, "--create-namespace", f"--set={values},standInImage={image}")
    if external:
        cluster.kubectl("create", "namespace", EXTERNAL)
        cluster.apply(*frr_k8s_objects(EXTERNAL, "separate"))
    cluster.wait_installed()


def connect_router(cluster: Cluster, *, bfd: bool) -> Daemon:
    """Without graceful restart, so that the router's table shows which nodes have a session."""
    cluster.set_routers(fabric.configurations(cluster.topology, kinds=[Kind.FRR], bfd=Bfd(multiplier=PATIENT) if bfd else None))
    cluster.route_through_first_router()
    cluster.apply(
        custom_resource("IPAddressPool", "routed", addresses=["203.0.113.16/28"], autoAssign=False),
        custom_resource("BGPAdvertisement", "routed", ipAddressPools=["routed"]),
        custom_resource("BFDProfile", "patient", detectMultiplier=PATIENT),
        bgp_peer(cluster, bfdProfile="patient") if bfd else bgp_peer(cluster),
    )
    return fabric.running(cluster.topology)["r1"]


def printed_steps(cluster: Cluster) -> tuple[list[str], list[str]]:
    repository = product().image.rpartition(":")[0]
    done = cluster.lbctl("migrate", "plan", f"--image-repository={repository}", "--output=json")
    (upgrade,) = json.loads(done.stdout)["upgrades"]
    return upgrade["steps"], upgrade["rollback_steps"]


def run(cluster: Cluster, line: str, node: str = "", *, check: bool = True) -> str:
    return cluster.user.execute(["env", f"NODE={node}", "COLUMNS=500", "sh", "-c", line], check=check).stdout


def take_turn(cluster: Cluster, node: str, steps: Sequence[str], is_done: Callable[[str, str], bool]) -> None:
    """Run the steps for a node, and repeat the last one until its output satisfies `is_done`."""
    *commands, check = steps[steps.index(EACH_NODE) :]
    for line in commands:
        run(cluster, line, node)
        if "wait for its detection time" in line:
            time.sleep(DETECTION_S)
    wait_for(lambda: is_done(node, run(cluster, check, node, check=False)), f"the session of {node}")


def migrate(cluster: Cluster, steps: Sequence[str], node_count: int) -> None:
    """Do as the steps say for some nodes, and look at nothing else."""
    *commands, whose_turn = steps[: steps.index(EACH_NODE)]
    for line in commands:
        run(cluster, line)
    for _ in range(node_count):
        waiting = wait_for(lambda: WAITING.search(run(cluster, whose_turn, check=False)), "a node's turn")
        take_turn(cluster, waiting["node"], steps, speaker_has_sent_all)


def roll_back(cluster: Cluster, steps: Sequence[str]) -> None:
    for line in steps[: steps.index(EACH_NODE)]:
        run(cluster, line)
    for node in cluster.nodes:
        take_turn(cluster, node, steps, frr_has_sent_prefixes)


def speaker_has_sent_all(node: str, peers: str) -> bool:
    return bool(re.search(rf"(?m)^{node} .* up +([1-9])/\1\b", peers))


def frr_has_sent_prefixes(_node: str, summary: str) -> bool:
    session = SUMMARY_OF_ESTABLISHED.search(summary)
    return session is not None and int(session["sent"]) > 0


def count_our_speakers(cluster: Cluster) -> int:
    speakers = cluster.get("pods", "-n", SYSTEM, "--selector=app.kubernetes.io/component=speaker")["items"]
    return sum(pod["spec"]["containers"][0]["image"] == product().image for pod in speakers)


@pytest.mark.parametrize(
    ("external", "node_count"), [(False, 3), (True, 3), (False, 1)], ids=["bundled", "external", "unfinished"]
)
async def test_at_most_one_node_is_without_bgp(cluster: Cluster, tmp_path: Path, node_count: int, *, external: bool) -> None:
    bfd = not external  # The bfdd of an external frr-k8s keeps the ports.
    install_metallb(cluster, tmp_path, external=external)
    layer2 = cluster.deploy_web()
    cluster.kubectl("scale", "deployment/web", "--replicas=2")
    router = connect_router(cluster, bfd=bfd)
    (everywhere,) = create_service(cluster, "everywhere", "routed")
    (on_two_nodes,) = create_service(cluster, "on-two-nodes", "routed", externalTrafficPolicy="Local")
    usual_hops = {f"{everywhere}/32": 3, f"{on_two_nodes}/32": 2}

    def wait_settled() -> None:
        wait_for(lambda: {prefix: len(hops) for prefix, hops in router.kernel().items()} == usual_hops, "all routes")
        wait_for(lambda: all(router.bfd_sessions().values()), "the BFD sessions")
        wait_for(lambda: cluster.curl(layer2), "the layer 2 Service")

    async def assert_one_node_at_a_time(follow_steps: Callable[[], None]) -> None:
        with requests_to(cluster, on_two_nodes, rate=RATE, timeout_s=3) as attempts:
            async with watching(router.namespace) as table:
                await asyncio.to_thread(follow_steps)
                await asyncio.to_thread(wait_settled)
        failed = [attempt for attempt in attempts if not attempt.good]
        history = [(round(change.at - attempts[0].start, 1), change.prefix, len(change.hops)) for change in table.changes]
        print(f"{len(failed)} of {len(attempts)} connections failed; next hops: {history}")  # noqa: T201 - Shown by pytest -s.
        assert max(usual_hops[change.prefix] - len(change.hops) for change in table.changes) == 1
        assert len(failed) <= FAILURES_MAX

    wait_settled()
    forwards, backwards = printed_steps(cluster)
    await assert_one_node_at_a_time(lambda: migrate(cluster, forwards, node_count))
    assert count_our_speakers(cluster) >= node_count
    await assert_one_node_at_a_time(lambda: roll_back(cluster, backwards))
    cluster.wait_installed()
    assert count_our_speakers(cluster) == 0
