"""The main job with the recommended install, as a client sees it: an ingress IP, a planned move and a power cut."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator

import pytest

from lab.clients.kubectl import INGRESS_MANIFESTS
from lab.demos.layer2 import CAFE_MANIFEST, HOST, INGRESS_NAMESPACE, INGRESS_SERVICE
from lab.demos.runner import curl_until
from lab.faults.model import Kill
from lab.harness import events
from lab.harness.connections import Connections
from lab.harness.site import apply_manifests
from lab.harness.stage import NAMESPACE, Stage
from lab.harness.traffic import Target
from lab.scenarios.planned_moves import WatchedService
from lab.waiting import until
from speaker.fast_failover.marker import CONDITION_REASON
from speaker.health.forwarding_check.prober import PERIOD_S
from tests.e2e.doctor import checks
from tests.e2e.owners import until_idle_speakers_hold_no_socket
from tests.support.labs import Lab, running_lab
from tests.support.marks import core, system

pytestmark = [core, pytest.mark.needs("root", "nginx", "nft", "conntrack", "curl")]
SELF_CHECKS = ("fast failover can act", "traffic steering works on every node", "Pod IPs and cluster IPs can be redirected")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """A lab for this file alone, because the session's has the basic install."""
    with running_lab("recommended") as made:
        apply_manifests(made.handle)
        yield made


@pytest.fixture
async def stage(lab: Lab) -> AsyncIterator[Stage]:
    async with Stage.opened(lab.paths) as opened:
        await opened.until_speakers_ready()
        await opened.add_pool()
        await opened.deploy_backends()
        yield opened
        opened.heal()


async def serve(lab: Lab, stage: Stage, name: str, **spec: object) -> tuple[WatchedService, str]:
    """Create a Service, and keep sending it requests.

    Return it with its announcing node once the speakers' self-checks pass.
    """

    async def self_checks_pass() -> bool:
        by_claim = {check["claim"]: check for check in await asyncio.to_thread(checks, lab)}
        for claim in SELF_CHECKS:
            assert by_claim[claim]["status"] == "OK", str(by_claim[claim])
        return True

    await stage.create_service(name, **spec)
    service = WatchedService(stage, name, await stage.until_external_ip(name))
    await until(self_checks_pass, "fast failover and traffic steering", retry=AssertionError)
    await stage.until_healthy()
    owner = await stage.settled_owner(service.key)
    stage.client.start(service.address)
    await service.owned_by(owner)
    await stage.client.steady()
    return service, owner


def connect(service: WatchedService, every_s: float = 0.25) -> Connections:
    return Connections(service.stage.topology, [Target(service.key, (service.address,))], open_s=3, every_s=every_s)


async def until_answered(connections: Connections) -> None:
    await asyncio.to_thread(connections.confirm)


async def test_the_ingress_nginx_service_gets_an_ip_that_serves_an_ingress(stage: Stage) -> None:
    stage.user.apply(INGRESS_MANIFESTS, CAFE_MANIFEST)
    ip = await stage.until_external_ip(INGRESS_SERVICE, namespace=INGRESS_NAMESPACE)
    await curl_until(stage, ["--header", f"Host: {HOST}", f"http://{ip}/tea"], lambda page: "a pot of tea" in page, "the page")


@system
async def test_an_idle_speaker_keeps_no_socket_in_the_packet_path(lab: Lab, stage: Stage) -> None:
    await serve(lab, stage, "idle")
    await until_idle_speakers_hold_no_socket(lab)


@system
async def test_checks_use_no_external_ip_as_source_and_find_a_node_that_stops_forwarding(lab: Lab, stage: Stage) -> None:
    service, owner = await serve(lab, stage, "checked")
    others = [node for node in stage.nodes if node != owner]
    chain = f"chain out {{ type filter hook postrouting priority 200; ip saddr {service.address} counter; }};"
    for node in others:
        stage.execute(node, "nft", f"table inet sent {{ {chain} }}")
    await asyncio.sleep(2 * PERIOD_S)
    for node in others:
        assert "packets 0 " in stage.run(node, "nft", "list table inet sent", check=False)
        stage.execute(node, "nft", "delete table inet sent")

    with events.stop_forwarding(stage, owner):
        await service.away_from(owner)
    await service.owned_by(owner)


async def test_a_planned_move_and_its_return_break_no_connection(lab: Lab, stage: Stage) -> None:
    service, owner = await serve(lab, stage, "moved")
    with connect(service) as connections:
        await until_answered(connections)
        stage.lbctl("maintenance", "start", owner, check=True)
        await service.away_from(owner)
        await until_answered(connections)
        stage.lbctl("maintenance", "stop", owner, check=True)
        await service.owned_by(owner)
        await until_answered(connections)
    assert not connections.broken()


async def test_after_a_power_cut_another_node_serves_the_ip_and_the_dead_pod_is_marked(lab: Lab, stage: Stage) -> None:
    def nodes_with_marked_pods() -> set[str]:
        return {
            pod["spec"]["nodeName"]
            for pod in stage.user.list("Pod", namespace=NAMESPACE)
            if any(condition.get("reason") == CONDITION_REASON for condition in pod["status"]["conditions"])
        }

    service, owner = await serve(lab, stage, "cut")
    stage.inject(Kill(owner))
    await service.away_from(owner)
    assert await until(nodes_with_marked_pods, "a speaker to mark the dead node's Pod") == {owner}
    await stage.client.steady()
    with connect(service) as connections:
        await until_answered(connections)
    assert await stage.until_external_ip("cut") == service.address
