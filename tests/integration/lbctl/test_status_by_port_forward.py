"""lbctl queries the daemons' /status by port-forward, with only the permissions of the reader Roles."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.integration.lbctl.commands import lbctl
from tests.integration.lbctl.forwarding import forwarding, ready_pod
from tests.integration.permissions import bind_reader, set_rules
from tests.support.api_servers import ROLES
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import Cluster, a_cluster
from tests.support.ports import free_port

POD = "controller-1"


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with a_cluster(tmp_path) as made:
        await made.pool()
        await made.service()
        await bind_reader(made, "somebody")
        await ready_pod(made, POD, "controller", "n1")
        yield made


async def test_status_is_read_by_port_forward(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    port = free_port()
    async with cluster.controlled(f"--port={port}"), forwarding(cluster.server, {POD: port}) as url:
        await cluster.address()
        where = ("--server", url, "--token", cluster.server.token, "--as", "somebody")
        assert await lbctl("explain", "svc/web", "-o", "json", *where) == 1
        out = capsys.readouterr().out  # With the log of the controller, which runs in this process.
        said, _ = json.JSONDecoder().raw_decode(out, out.index('{\n  "service": '))
        assert said["unread"] == []
        assert {"what": "address", "fact": 'the Service has 192.168.20.20 from pool "default"', "by": "the controller"} in said[
            "chain"
        ]
    async with forwarding(cluster.server, {POD: port}) as url:
        assert await lbctl("explain", "svc/web", *where[2:], "--server", url) == 1
        said = capsys.readouterr()
        assert "192.168.20.20 from pool" in said.out
        assert "cannot read /status of the controller on n1: controller-1:9120: error forwarding port" in " ".join(
            said.err.split()
        )


async def test_explain_works_without_access_to_the_daemons(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    port = free_port()
    rules = (await cluster.client.get(ROLES, "reader", NAMESPACE)).document["rules"]
    missing = {"serviceaccounts/token": "no permission to create a token", "pods/portforward": "no permission to port-forward"}
    async with cluster.controlled(f"--port={port}"), forwarding(cluster.server, {POD: port}) as url:
        await cluster.address()
        for resource, said in missing.items():
            left = [one for one in rules if one["resources"] != [resource]]
            await set_rules(cluster, ROLES, "reader", left)
            assert await lbctl("explain", "svc/web", "--server", url, "--token", cluster.server.token, "--as", "somebody") == 1
            answer = capsys.readouterr()
            assert "192.168.20.20 from pool" in answer.out
            assert said in answer.err
