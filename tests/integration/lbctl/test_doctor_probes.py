"""`lbctl doctor` sends reachability tests by port-forward, which only the Role of the `asking` component permits."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from lbctl.analysis.doctor.probes import CLAIM
from metallb_py.kube.access_review import AccessReviewer
from metallb_py.kube.resources import SERVICE_L2_STATUSES
from metallb_py.telemetry.server import Listeners, TelemetryServer
from tests.integration.lbctl.commands import lbctl
from tests.integration.lbctl.forwarding import forwarding, ready_pod
from tests.integration.permissions import bind_reader, binding, create, documents
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import Cluster, a_cluster
from tests.support.ports import free_port

SPEAKER, MAC = "speaker-2", "02:00:00:00:00:99"


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    """With a Service that n1 has reported to announce, the Pod of a speaker on n2, and a user who may read."""
    async with a_cluster(tmp_path) as made:
        await made.pool()
        await made.service()
        async with made.controlled():
            await made.address()
        await bind_reader(made, "somebody")
        await ready_pod(made, SPEAKER, "speaker", "n2")
        await made.add(SERVICE_L2_STATUSES, "l2-1")
        await made.set_status(SERVICE_L2_STATUSES, "l2-1", node="n1", serviceName="web", serviceNamespace="default")
        yield made


async def test_reachability_tests_need_a_separate_permission(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    bodies: list[Any] = []

    async def ask(body: bytes) -> tuple[HTTPStatus, object]:
        await asyncio.sleep(0)
        bodies.append(json.loads(body))
        replies = [{"mac": MAC, "node": None, "after_s": 0.1}]
        return HTTPStatus.OK, {"answers": [{"replies": replies, "all_known": True, "connection": {"said": "refused"}}]}

    async def said(url: str) -> dict[str, Any]:
        """What doctor says about the answers of the network."""
        await lbctl("doctor", "-o", "json", "--server", url, "--token", cluster.server.token, "--as", "somebody")
        results, _ = json.JSONDecoder().raw_decode(capsys.readouterr().out)
        found: dict[str, Any] = next(one for one in results if one["claim"] == CLAIM)
        return found

    port = free_port()
    authorize = AccessReviewer(cluster.client, clock=asyncio.get_running_loop().time).authorize
    server = TelemetryServer(
        Listeners(metrics_port=port), registry=CollectorRegistry(), status=dict, authorize=authorize, ask=ask
    )
    async with forwarding(cluster.server, {SPEAKER: port}) as url, asyncio.TaskGroup() as group:
        running = group.create_task(server.run(), name="speaker")
        await server.started.wait()
        found = await said(url)
        assert (found["known"], found["findings"]) == (False, [])
        assert "no permission to create a token for ServiceAccount network-asker" in found["left_out"][0]
        await create(
            cluster, *documents("components/asking/asker.yaml"), binding("Role", "asker", "somebody", namespace=NAMESPACE)
        )
        found = await said(url)
        running.cancel()
    assert [one["code"] for one in found["findings"]] == ["LB071"]
    assert MAC in found["findings"][0]["finding"]
    assert bodies == [{"questions": [{"address": "192.168.20.20", "port": 80, "connections": 8}]}]
