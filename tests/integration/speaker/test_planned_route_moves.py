"""Make before break with BGP, and `lbctl maintenance`: whole speakers and a real API server, without routers."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from config.model import EXCLUDE_LABEL
from config.rules import MAINTENANCE
from lab.waiting import until
from metallb_py.kube.client import PatchKind
from metallb_py.kube.resources import ENDPOINT_SLICES, NODES, SERVICE_BGP_STATUSES, resource_of
from speaker.bgp.announcer import StartUp
from speaker.decide.reason import Reason
from tests.integration.lbctl.commands import lbctl
from tests.integration.speaker.whole_speaker import a_speaker
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import a_cluster

pytestmark = pytest.mark.needs("root")
NODE_IPS = {"a": "127.0.0.2", "b": "127.0.0.3"}
HEALTH_PORT = 30500
PLANNED_MOVE_WAIT = "speaker.admission.routes.PLANNED_MOVE_WAIT_S"
PROXY_WAIT = "speaker.admission.proxy_gate.READY_WAIT_S"


class Site:
    """Two nodes and the Local Service `web`. kube-proxy reports no endpoint until `proxy_ready` is set."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.speakers = {}
        self.proxy_ready = False

    async def answer_health_check(self, reader, writer):
        await reader.read(4096)
        writer.write(b"HTTP/1.1 %d -\r\nContent-Length: 0\r\n\r\n" % (200 if self.proxy_ready else 503))
        writer.close()

    async def apply(self, resource, name, namespace=None, labels=None, **fields):
        body = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"name": name, "labels": labels}}
        client = self.cluster.client
        await client.patch(resource, name, body | fields, namespace=namespace, kind=PatchKind.APPLY, field_manager="test")

    async def pods(self, **states):
        endpoints = []
        for number, (node, state) in enumerate(states.items(), start=1):
            conditions = {"ready": state == "ready", "serving": True, "terminating": state == "terminating"}
            endpoints.append({"addresses": [f"10.244.0.{number}"], "nodeName": node, "conditions": conditions})
        labels = {"kubernetes.io/service-name": "web"}
        await self.apply(ENDPOINT_SLICES, "web", "default", labels, addressType="IPv4", endpoints=endpoints)

    async def advertised_by(self, *nodes):
        async def reported():
            statuses, _ = await self.cluster.client.list(SERVICE_BGP_STATUSES, namespace=NAMESPACE)
            return sorted(status.document.get("status", {}).get("node", "") for status in statuses) == list(nodes)

        await until(reported, f"routes from {nodes}")

    async def nothing_kept(self):
        """Wait until no status has the maintenance label. The speaker removes it some time after its decision."""

        async def unlabelled():
            kept, _ = await self.cluster.client.list(SERVICE_BGP_STATUSES, namespace=NAMESPACE, label_selector=MAINTENANCE)
            return not kept

        await until(unlabelled, "no kept Service")

    async def waits(self, node, reason):
        decisions = self.speakers[node].bgp.announcer.table.decisions
        await until(lambda: decisions["default/web"].reason is reason, f"{reason} on {node}", retry=KeyError)

    async def planned_move_pending(self):
        await self.waits("a", Reason.WAITING_FOR_SUCCESSOR)
        await self.waits("b", Reason.WAITING_FOR_KUBE_PROXY)
        await self.advertised_by("a")


@pytest.fixture
async def site(tmp_path, monkeypatch):
    for limit in (PLANNED_MOVE_WAIT, PROXY_WAIT):
        monkeypatch.setattr(limit, 600)
    async with a_cluster(tmp_path) as cluster:
        site = Site(cluster)
        await cluster.pool()
        await site.apply(resource_of("BGPAdvertisement"), "all", NAMESPACE, spec={})
        peer = {"myASN": 64512, "peerASN": 64513, "peerAddress": "127.0.0.9"}
        await site.apply(resource_of("BGPPeer"), "router", NAMESPACE, spec=peer)
        await cluster.service(externalTrafficPolicy="Local", healthCheckNodePort=HEALTH_PORT)
        await cluster.write_status("web", {"ip": "192.168.20.20"})
        await site.pods(a="ready")
        for name, ip in NODE_IPS.items():
            status = {"addresses": [{"type": "InternalIP", "address": ip}]}
            await cluster.client.create(NODES, {"metadata": {"name": name}, "status": status})
        async with await asyncio.start_server(site.answer_health_check, list(NODE_IPS.values()), HEALTH_PORT):
            yield site


@asynccontextmanager
async def speakers(site):
    async with AsyncExitStack() as stack:
        for node in NODE_IPS:
            flags = f"--node-name={node}", f"--status-socket={site.cluster.path / node}"
            site.speakers[node] = await stack.enter_async_context(a_speaker(site.cluster, *flags))
        await site.advertised_by("a")  # No other node serves, so it does not wait for kube-proxy.
        yield


@pytest.mark.parametrize("ending", ["kube-proxy is ready", "the old Pod is gone"])
async def test_a_route_moves_only_when_the_new_node_serves_or_the_old_one_cannot(site, ending):
    async with speakers(site):
        await site.pods(a="terminating", b="ready")
        await site.planned_move_pending()
        if ending == "kube-proxy is ready":
            site.proxy_ready = True
        else:
            await site.pods(b="ready")
        await site.advertised_by("b")


@pytest.mark.parametrize(("limit", "advertisers"), [(PROXY_WAIT, ["b"]), (PLANNED_MOVE_WAIT, [])])
async def test_each_wait_has_a_limit(site, monkeypatch, limit, advertisers):
    monkeypatch.setattr(limit, 0.3)
    async with speakers(site):
        await site.pods(a="terminating", b="ready")
        await site.advertised_by(*advertisers)


async def test_end_of_rib_waits_for_a_delayed_route(site):
    await site.pods(a="ready", b="ready")
    async with a_speaker(site.cluster, "--node-name=a") as speaker:
        site.speakers["a"] = speaker
        await site.waits("a", Reason.WAITING_FOR_KUBE_PROXY)
        assert speaker.bgp.announcer.start_up is not StartUp.COMPLETE
        site.proxy_ready = True
        await until(lambda: speaker.bgp.announcer.start_up is StartUp.COMPLETE)


async def test_maintenance_names_a_kept_service_and_hands_it_over_after_the_drain(site, capsys):
    command = "maintenance", "start", "a", "--timeout=180", f"--metallb-namespace={NAMESPACE}"
    command += (f"--kubeconfig={site.cluster.server.kubeconfig}",)
    async with speakers(site):
        assert await lbctl(*command) == 0
        assert "keeps what no other node can serve: default/web" in capsys.readouterr().out
        await site.pods(a="terminating", b="ready")
        await site.planned_move_pending()
        await site.nothing_kept()
        site.proxy_ready = True
        assert await lbctl(*command) == 0
        assert "announces no IPs" in capsys.readouterr().out
        await site.advertised_by("b")


async def test_maintenance_names_a_service_that_an_older_speaker_drops(site, capsys, monkeypatch):
    monkeypatch.setattr("lbctl.commands.maintenance.SUCCESSOR_WAIT_S", 0)
    client = site.cluster.client
    async with speakers(site):
        pass  # Its status stays, as if a speaker of another release had written it.
    where = f"--metallb-namespace={NAMESPACE}", f"--kubeconfig={site.cluster.server.kubeconfig}"
    command = asyncio.create_task(lbctl("maintenance", "start", "a", "--timeout=180", *where))

    async def excluded():
        return EXCLUDE_LABEL in ((await client.get(NODES, "a")).metadata.labels or {})

    await until(excluded)
    (status,), _ = await client.list(SERVICE_BGP_STATUSES, namespace=NAMESPACE)
    await client.delete(SERVICE_BGP_STATUSES, status.metadata.name, namespace=NAMESPACE)
    assert await command == 0
    assert "no other node announces default/web" in capsys.readouterr().out
