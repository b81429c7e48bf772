"""A daemon or an API server that does not answer neither delays the rest nor passes for current."""

from __future__ import annotations

import argparse
import asyncio
import json
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from lbctl.commands import dashboard
from lbctl.facts import connect, daemons, sockets
from lbctl.facts.model import Daemon, ReadFailure
from metallb_py.kube import port_forward
from metallb_py.telemetry.unix import short_path
from tests.support.lbctl.statuses import speaker
from tests.unit.lbctl.faults import view


@contextmanager
def daemon_at(path: Path, before_answering: Any = lambda: None) -> Iterator[Path]:
    """Answer one request with a speaker's /status."""

    def answer() -> None:
        connection, _ = listener.accept()
        with connection:
            connection.recv(4096)
            before_answering()
            connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(speaker("n1")).encode())

    with socket.socket(socket.AF_UNIX) as listener:
        with short_path(path) as short:
            listener.bind(short)
        listener.listen()
        threading.Thread(target=answer, daemon=True).start()
        yield path


def test_sockets_are_queried_at_once(tmp_path: Path) -> None:
    both_asked = threading.Barrier(2, timeout=60)
    with daemon_at(tmp_path / "a", both_asked.wait) as first, daemon_at(tmp_path / "b", both_asked.wait) as second:
        statuses, failures = sockets.query([first, second])
    assert (len(statuses), failures) == (2, [])


def test_the_dashboard_is_stale_without_the_api_server_although_daemons_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kubeconfig = {
        "current-context": "lab",
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
        "clusters": [{"name": "lab", "cluster": {"server": "http://127.0.0.1:1"}}],
        "users": [{"name": "lab", "user": {}}],
    }
    (tmp_path / "kubeconfig").write_text(json.dumps(kubeconfig))
    (tmp_path / "pods").mkdir()
    monkeypatch.setenv("METALLB_LAB", str(tmp_path))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    monkeypatch.setattr(connect, "RETRY_FOR_S", 0)
    parser = argparse.ArgumentParser()
    dashboard.configure(parser)
    with daemon_at(tmp_path / "pods" / "speaker.sock"):
        reading = dashboard.read(parser.parse_args([], argparse.Namespace(subcommand="dashboard", pre=False)))
    assert "cannot connect to http://127.0.0.1:1" in reading.error
    assert [member.node for member in reading.view.members] == ["n1"]


@pytest.mark.parametrize(
    ("state", "ready", "is_awaited"),
    [("alive", True, True), ("suspect", True, True), ("dead", True, False), ("alive", False, False)],
)
async def test_a_slow_daemon_is_awaited_unless_its_node_may_be_down(
    monkeypatch: pytest.MonkeyPatch, state: str, *, ready: bool, is_awaited: bool
) -> None:
    async def get(_client: object, _namespace: str, node: str, *_: object, **_limit: float) -> bytes:
        if node == "n3":
            await asyncio.sleep(10 * daemons.UNREADY_TIMEOUT_S)
        return json.dumps(speaker(node) | view("alive", "alive", state)).encode()

    monkeypatch.setattr(daemons, "UNREADY_TIMEOUT_S", 0.05)
    monkeypatch.setattr(port_forward, "get", get)
    pods = [Daemon("speaker", "n3", "n3", ready), Daemon("speaker", "n1", "n1", True)]
    slow, fast = await daemons._read_all(None, "metallb-system", pods, "token")
    assert (isinstance(slow, ReadFailure), fast["node"]) == (not is_awaited, "n1")
