"""An ingress controller's connections to the Pods of a failed node, with real speakers and kube-proxy.

The test makes these connections itself, from inside the Pods of a LoadBalancer Service. tests/cluster has a real ingress
controller.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress

import pytest

from config.rules import INGRESS_CONTROLLER
from lab.faults.model import ApiStop, LinkDown, Loss
from lab.harness.site import apply_manifests
from lab.harness.stage import BACKENDS, NAMESPACE, Stage
from lab.network.setns import inside
from lab.waiting import until
from tests.support.labs import Lab, running_lab
from tests.support.marks import long

pytestmark = pytest.mark.needs("root", "nginx", "nft", "conntrack")

HERE = "n1"
VICTIM = "n3"
REQUEST = b"HEAD / HTTP/1.1\r\nHost: app\r\n\r\n"
DUAL_STACK = {"ipFamilyPolicy": "RequireDualStack"}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with running_lab("pod-redirects") as made:
        apply_manifests(made.handle)
        yield made


@pytest.fixture
async def stage(lab: Lab) -> AsyncIterator[Stage]:
    async with Stage.opened(lab.paths) as opened:
        await opened.until_speakers_ready()
        if not opened.user.list("IPAddressPool"):
            await deploy(opened)
        await opened.until_healthy()
        await until(lambda: not has_rules(opened), "a node without rules")
        yield opened
        opened.heal()


async def deploy(stage: Stage) -> None:
    """The web servers play the ingress controller. `app` is stateless, `peers` is headless, and `db` is a StatefulSet."""
    await stage.add_layer2_pool("default", addresses=["192.168.20.20/32", "2001:db8:20::20/128"])
    await stage.deploy_backends()
    await stage.create_service("ingress", {INGRESS_CONTROLLER: "true"}, externalTrafficPolicy="Local", **DUAL_STACK)
    for app, spec in (("app", {}), ("peers", {"clusterIP": "None"}), ("db", {})):
        await stage.create_service(app, type="ClusterIP", selector={"app": app}, **DUAL_STACK, **spec)
    for app in ("app", "peers"):
        await stage.deploy(app, name="nginx", image="nginx:latest")
    template = stage.user.get("Deployment", "app", namespace=NAMESPACE)["spec"]["template"]
    labels = {"app": "db"}
    template["metadata"]["labels"] = labels
    (spread,) = template["spec"]["topologySpreadConstraints"]
    spread["labelSelector"] = {"matchLabels": labels}
    spec = {"replicas": 3, "podManagementPolicy": "Parallel", "selector": {"matchLabels": labels}, "template": template}
    metadata = {"name": "db", "namespace": NAMESPACE}
    stage.user.apply_documents([{"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec}])
    await stage.until_external_ip("ingress")


def has_rules(stage: Stage) -> bool:
    return "inet metallb-py\n" in stage.run(HERE, "nft", "list tables", check=False)


async def pod_ips(stage: Stage, app: str) -> list[str]:
    """Return both IPs of an application's Pod on the victim, once its Service has all its endpoints."""

    def ready_on_victim() -> list[str]:
        slices = stage.user.list("EndpointSlice", namespace=NAMESPACE)
        own = [part for part in slices if part["metadata"]["labels"]["kubernetes.io/service-name"] == app]
        ready = [endpoint for part in own for endpoint in part["endpoints"] or () if endpoint["conditions"]["ready"]]
        if len(ready) < 2 * len(stage.nodes):
            return []
        return sorted(endpoint["addresses"][0] for endpoint in ready if endpoint["nodeName"] == VICTIM)

    return await until(ready_on_victim, f"the endpoints of {app}")


def namespace_of(stage: Stage, app: str) -> str:
    (pod,) = (pod for pod in stage.pods(f"{app}-") if pod["node"] == HERE)
    return f"/proc/{pod['pids']['nginx']}/ns/net"


async def connect(namespace: str, ip: str) -> socket.socket:
    with inside(namespace):
        connection = socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        await asyncio.get_running_loop().sock_connect(connection, (ip, 80))
    except BaseException:
        connection.close()
        raise
    return connection


async def ask(connection: socket.socket) -> bytes:
    connection.send(REQUEST)
    return await asyncio.get_running_loop().sock_recv(connection, 4096)


async def is_answered(namespace: str, ip: str) -> bool:
    with suppress(OSError):
        async with asyncio.timeout(0.9):  # Less than TCP waits before it repeats a SYN.
            with await connect(namespace, ip) as connection:
                return bool(await ask(connection))
    return False


async def test_only_an_ingress_pod_reaches_a_replacement_for_a_stateless_pod_also_without_an_api_server(stage: Stage) -> None:
    app, peers, db, own_peers = [await pod_ips(stage, name) for name in ("app", "peers", "db", "ingress")]
    ingress = namespace_of(stage, BACKENDS)
    bystander = namespace_of(stage, "peers")
    pooled = await connect(ingress, app[0])
    with pooled:
        assert await ask(pooled)
        stage.inject(LinkDown(VICTIM))
        for ip in app:
            await until(lambda ip=ip: is_answered(ingress, ip), f"an answer in place of {ip}")
        with pytest.raises(ConnectionResetError):
            await ask(pooled)

    def reasons() -> set[str]:
        return {event["reason"] for event in stage.user.items("/api/v1/events")}

    await until(lambda: "ConnectionsRedirected" in reasons(), "the Event")
    stage.inject(ApiStop())
    await until(lambda: is_answered(ingress, app[0]), "an answer without an API server")
    left_alone = [(ingress, ip) for ip in (*peers, *db, *own_peers)] + [(bystander, ip) for ip in app]
    assert not any(await asyncio.gather(*(is_answered(*pair) for pair in left_alone)))

    healed_at = time.monotonic()
    stage.heal(LinkDown(VICTIM))

    def has_ended() -> bool:
        return any(line.what == "connections_no_longer_redirected" for line in stage.lines("speaker", after=healed_at))

    await until(has_ended, "the end of the redirects")


@long
async def test_new_connections_avoid_the_pod_behind_a_lossy_link(stage: Stage) -> None:
    stage.set_gateway(present=True)
    app = await pod_ips(stage, "app")
    ingress = namespace_of(stage, BACKENDS)
    began = stage.inject(Loss(30, VICTIM))["at"]

    async def many_are_answered() -> bool:
        return all(await asyncio.gather(*(is_answered(ingress, ip) for ip in app * 10)))

    await until(many_are_answered, "twenty answers at once")
    assert any(line.facts.get("reason") == "has an unreliable link" for line in stage.lines("speaker", after=began))
