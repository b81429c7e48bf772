"""`python -m lab apiserver`: the ready line, restarts, signals and several addresses."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import ssl
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from lab.network import guard
from lab.network.guard.sitecustomize import LOG_VARIABLE
from tests.support.ports import free_port

MAPS = "/api/v1/namespaces/kube-system/configmaps"


@contextlib.asynccontextmanager
async def launched(state: Path, *listen: str) -> AsyncIterator[asyncio.subprocess.Process]:
    command = [sys.executable, "-m", "lab", "apiserver", "--state", str(state), *(f"--listen={one}" for one in listen)]
    child = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE)
    try:
        yield child
    finally:
        if child.returncode is None:
            child.kill()
        await child.communicate()


def session(url: str, ready: dict[str, str]) -> aiohttp.ClientSession:
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=ready["ca"]))
    return aiohttp.ClientSession(url, headers={"Authorization": f"Bearer {ready['token']}"}, connector=connector)


async def test_port_credentials_and_objects_survive_kill_9_and_sigterm_ends_it_with_a_watch_open(tmp_path: Path) -> None:
    first, second = (f"127.0.0.1:{free_port()}" for _ in range(2))
    async with launched(tmp_path, first, second) as child:
        ready = json.loads(await child.stdout.readline())
        assert ready["url"] == f"https://{first}"
        async with session(f"https://{second}", ready) as relayed:
            await relayed.post(MAPS, json={"metadata": {"name": "kept"}}, raise_for_status=True)
    # The directory stays locked while a program of the killed server lives, so this start also shows that none does.
    async with launched(tmp_path, "127.0.0.1:0") as child, session(ready["url"], ready) as direct:
        assert json.loads(await child.stdout.readline()) == ready
        await direct.get(f"{MAPS}/kept", raise_for_status=True)
        async with direct.get(MAPS, params={"watch": "1"}, raise_for_status=True):
            child.terminate()
            assert await child.wait() == 0


@pytest.mark.needs("root")  # Should the guard fail, the namespace holds the packets.
async def test_the_guard_refuses_its_connection_to_a_made_up_node(tmp_path: Path, monkeypatch) -> None:
    refusals = tmp_path / "refusals"
    monkeypatch.setenv(LOG_VARIABLE, str(refusals))
    monkeypatch.setenv("PYTHONPATH", str(Path(guard.__file__).parent))
    node = {"metadata": {"name": "n1"}, "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.11"}]}}
    pod = {"metadata": {"name": "web"}, "spec": {"nodeName": "n1", "containers": [{"name": "web", "image": "web"}]}}
    pods = "/api/v1/namespaces/kube-system/pods"
    async with launched(tmp_path, "127.0.0.1:0") as child:
        ready = json.loads(await child.stdout.readline())
        async with session(ready["url"], ready) as admin:
            await admin.post("/api/v1/nodes", json=node, raise_for_status=True)
            await admin.post(pods, json=pod, raise_for_status=True)
            await admin.get(f"{pods}/web/log")
    assert "send to 192.0.2.11" in refusals.read_text()


async def test_a_taken_port_is_named_and_the_exit_status_is_1(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        async with launched(tmp_path, f"127.0.0.1:{port}") as child:
            _, said = await child.communicate()
    assert child.returncode == 1
    assert said.startswith(b"lab apiserver: ")
    assert str(port).encode() in said
