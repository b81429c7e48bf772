"""The health check of kube-proxy reads a whole response, however it is framed."""

import asyncio
from contextlib import closing

import pytest

from speaker.health import proxy_client
from speaker.health.kube_proxy import Result

RESPONSES = {
    "length": (b"Content-Length: 2\r\n\r\n{}", Result.SYNCED),
    "chunked": (b"Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n", Result.SYNCED),
    "until closed": (b"\r\n{}", Result.SYNCED),
    "truncated": (b"Content-Length: 3\r\n\r\n{}", Result.REFUSED),
}


@pytest.mark.parametrize(("rest", "expected"), RESPONSES.values(), ids=RESPONSES)
async def test_a_response_may_arrive_byte_by_byte(monkeypatch, rest, expected):
    done = asyncio.Event()

    async def reply(reader, writer):
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            for byte in b"HTTP/1.1 200 OK\r\n" + rest:
                writer.write(bytes([byte]))
                await asyncio.sleep(0)
        done.set()

    async with await asyncio.start_server(reply, "127.0.0.1", 0) as server:
        monkeypatch.setattr(proxy_client, "HEALTHZ_PORT", server.sockets[0].getsockname()[1])
        assert await proxy_client.ProxyClient().get_healthz() is expected
        await done.wait()
