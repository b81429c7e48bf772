"""Every request has a timeout, and rotated credentials take effect on busy connections."""

from __future__ import annotations

import asyncio
import gc
import socket
import ssl
from contextlib import nullcontext

import aiohttp
import pytest
import trustme

from metallb_py.kube.auth import Access, Credentials
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Abandoned, KubeError, Unreachable
from metallb_py.kube.resources import NODES, SERVICES
from metallb_py.kube.transport import Request, Transport
from tests.support.patience import PATIENCE_S
from tests.unit.metallb_py.kube import responder
from tests.unit.metallb_py.kube.responder import Line, connected, responding, service

CHUNKED = b'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\n{"a":\r\n'
PAGE = b"HTTP/1.1 500 X\r\nContent-Length: 4\r\n\r\noops"
"""What a server or proxy writes into a stream in which it fails."""


@pytest.mark.parametrize(
    "begins", [b"", b"HTTP/1.1 200 OK\r\nCont", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{", CHUNKED, CHUNKED + PAGE]
)
async def test_endless_response_times_out(begins: bytes) -> None:
    async def answer(_: responder.Request, line: Line) -> None:
        await line.raw(begins)
        await asyncio.Event().wait()

    async with asyncio.timeout(PATIENCE_S), responding(answer) as server:
        transport = await Transport.connect(Credentials(lambda: Access(server.url)))
        try:
            with pytest.raises(Unreachable) as caught:
                await transport.call(Request("GET", "/"), 0.2)
        finally:
            await transport.close()
    assert caught.value.phase == "exchange"


async def test_unresponsive_server_is_detected_by_the_kernel(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("metallb_py.kube.transport.CONNECT_LIMIT_S", 3600.0)
    with socket.socket() as deaf, socket.socket() as first:
        deaf.bind(("127.0.0.1", 0))
        deaf.listen(0)  # One connection may wait; Linux passes over the next.
        first.connect(deaf.getsockname())
        async with asyncio.timeout(PATIENCE_S):
            transport = await Transport.connect(Credentials(lambda: Access(f"http://127.0.0.1:{deaf.getsockname()[1]}")))
            try:
                with pytest.raises(Unreachable) as caught:
                    await transport.call(Request("GET", "/"), 3600.0)
            finally:
                await transport.close()
    assert caught.value.phase == "connect"


async def test_silent_watch_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("metallb_py.kube.client.WATCH_GRACE_S", 0.2)
    with pytest.raises(Unreachable, match="timed out"):
        await watch_until_it_fails(b"", timeout_s=0.2)


async def test_a_watch_whose_framing_breaks_fails_at_once_and_not_at_its_end() -> None:
    with pytest.raises(Unreachable, match="connection closed"):
        await watch_until_it_fails(PAGE, timeout_s=600.0)


async def watch_until_it_fails(then: bytes, timeout_s: float) -> None:
    """The server sends an event, then this, then nothing more."""
    seen = asyncio.Event()

    async def answer(_: responder.Request, line: Line) -> None:
        await line.begin()
        await line.event("ADDED", service("a", 2))
        await seen.wait()
        await line.raw(then)
        await asyncio.Event().wait()

    async with asyncio.timeout(PATIENCE_S), responding(answer) as server, connected(server.url) as client:
        async for _ in client.watch(SERVICES, resource_version="1", timeout_s=timeout_s):
            seen.set()


@pytest.mark.parametrize(("whose", "begins"), [("the request's", b""), ("the request's", CHUNKED), ("the caller's", b"")])
async def test_after_one_timeout_no_other_dead_connection_is_tried(whose: str, begins: bytes) -> None:
    pooled: set[object] = set()
    all_open, hung = asyncio.Event(), asyncio.Event()

    async def answer(_: responder.Request, line: Line) -> None:
        connection = asyncio.current_task()
        if not hung.is_set():
            pooled.add(connection)
            if len(pooled) == 3:
                all_open.set()
            await all_open.wait()
        elif connection in pooled:
            await line.raw(begins)
            await asyncio.Event().wait()
        await line.answer(200, {})

    async with asyncio.timeout(PATIENCE_S), responding(answer) as server, connected(server.url) as client:
        await asyncio.gather(*(client.call(Request("GET", "/"), PATIENCE_S) for _ in range(3)))
        hung.set()
        with pytest.raises((Unreachable, TimeoutError)):
            async with asyncio.timeout(0.1 if whose == "the caller's" else None):
                await client.call(Request("GET", "/"), PATIENCE_S if whose == "the caller's" else 0.1)
        assert await client.call(Request("GET", "/"), PATIENCE_S) == b"{}"


@pytest.mark.parametrize(
    ("method", "failure", "requests"),
    [
        ("GET", "429", 2),
        ("GET", "503", 2),
        ("GET", "reset", 2),
        ("POST", "429", 2),
        ("POST", "503", 1),
        ("POST", "reset", 1),
        ("GET", "403", 1),
    ],
)
async def test_temporary_errors_are_retried_only_if_safe(method: str, failure: str, requests: int) -> None:
    async def answer(_: responder.Request, line: Line) -> None:
        if len(server.requests) > 1:
            await line.answer(200, {})
        elif failure == "reset":
            await line.raw(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{")
            line.reset()
        else:
            await line.answer(int(failure), b"not now")

    async with responding(answer) as server, connected(server.url, retry_for_s=PATIENCE_S) as client:
        with pytest.raises(KubeError) if requests == 1 else nullcontext():
            await client.call(Request(method, "/"))
    assert len(server.requests) == requests


async def test_a_retry_after_beyond_the_budget_is_not_waited_for() -> None:
    async def answer(_: responder.Request, line: Line) -> None:
        await line.answer(429, b"not now", Retry_After="3600")

    async with asyncio.timeout(PATIENCE_S), responding(answer) as server, connected(server.url, retry_for_s=600) as client:
        with pytest.raises(Unreachable):
            await client.call(Request("GET", "/"))


async def test_consecutive_watches_share_a_connection_and_leave_nothing_on_it() -> None:
    connections: set[object] = set()
    opened = asyncio.Queue[None]()

    async def answer(_: responder.Request, line: Line) -> None:
        connections.add(asyncio.current_task())
        await line.begin()
        await opened.get()
        await line.end()

    def readers() -> int:
        gc.collect()
        return sum(type(one) is aiohttp.StreamReader for one in gc.get_objects())

    async with asyncio.timeout(PATIENCE_S), responding(answer) as server, connected(server.url) as client:
        before = readers()
        for _ in range(30):
            async with client.open_watch(SERVICES, resource_version="1") as events:
                opened.put_nowait(None)
                assert [one async for one in events] == []
        assert len(connections) == 1
        assert readers() - before < 10


async def test_a_renewed_client_certificate_is_used_although_the_old_connection_is_busy() -> None:
    """A real API server checks a connection's original certificate on every request."""
    ca = trustme.CA()
    certificates = {name: ca.issue_cert(f"{name}.invalid", common_name=name) for name in ("old", "new")}
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(tls)
    ca.configure_trust(tls)
    tls.verify_mode = ssl.CERT_REQUIRED
    on_disk, valid, shown = "old", {"old", "new"}, []

    async def answer(_: responder.Request, line: Line) -> None:
        shown.append(line.client)
        await line.answer(200 if line.client in valid else 401, {"metadata": {"name": "n1"}})

    async with responding(answer, tls=tls) as server:

        def read() -> Access:
            used = certificates[on_disk]
            key = used.private_key_pem.bytes()
            return Access(
                server.url, ca=ca.cert_pem.bytes(), client_certificate=used.cert_chain_pems[0].bytes(), client_key=key
            )

        client = await KubeClient.connect(Credentials(read))
        try:
            await client.get(NODES, "n1")
            on_disk, valid = "new", {"new"}
            for _ in range(3):
                assert (await client.get(NODES, "n1")).key == "n1"
        finally:
            await client.close()
    assert shown == ["old", "old", "new", "new", "new"]


@pytest.mark.parametrize(("method", "requests"), [("GET", 2), ("POST", 1), ("PATCH", 1)])
async def test_reconnecting_repeats_a_read_in_progress_but_no_write(method: str, requests: int) -> None:
    arrived = asyncio.Event()

    async def answer(_: responder.Request, line: Line) -> None:
        if not arrived.is_set():
            arrived.set()
            await asyncio.Event().wait()
        await line.answer(200, {})

    async with asyncio.timeout(PATIENCE_S), responding(answer) as server, connected(server.url, retry_for_s=60) as client:
        call = asyncio.create_task(client.call(Request(method, "/"), 3600.0))
        await arrived.wait()
        client.reconnect()
        with nullcontext() if method == "GET" else pytest.raises(Abandoned):
            await call
    assert len(server.requests) == requests
