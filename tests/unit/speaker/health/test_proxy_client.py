"""The health check of kube-proxy reads a whole response, however it is framed, or says why there is none."""

import asyncio
import select
import socket
from contextlib import asynccontextmanager, closing, suppress

import pytest

from metallb_py.kernel.local_http import BODY_MAX
from speaker.health.service_proxy import proxy_client
from speaker.health.service_proxy.kube_proxy import FirstSync, Masquerading, Result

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


@asynccontextmanager
async def serving(response):
    """Yield a port that answers one request."""
    done = asyncio.Event()

    async def reply(reader, writer):
        with closing(writer), suppress(ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\n" + response)
            await writer.drain()
        done.set()

    async with await asyncio.start_server(reply, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]
        await done.wait()


def with_length(body):
    return b"Content-Length: %d\r\n\r\n%b" % (len(body), body)


def chunked(body):
    chunks = [body[start : start + 37] for start in range(0, len(body), 37)]
    return b"Transfer-Encoding: chunked\r\n\r\n" + b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in [*chunks, b""])


def until_closed(body):
    return b"\r\n" + body


@pytest.mark.parametrize("framed", [with_length, chunked, until_closed])
async def test_the_first_sync_is_found_among_the_metrics_of_an_api_server(monkeypatch, framed):
    other = b'apiserver_request_total{resource="services",verb="LIST"} 1\n'
    synced = b'kubeproxy_sync_proxy_rules_last_timestamp_seconds{ip_family="IPv4"} 1.7e+09\n'
    metrics = other * (BODY_MAX // len(other) + 1) + synced + other
    monkeypatch.setattr(proxy_client, "HEALTHZ_TIMEOUT_S", 180)
    async with serving(framed(metrics)) as port:
        monkeypatch.setattr(proxy_client, "METRICS_PORT", port)
        assert await proxy_client.ProxyClient().get_first_sync(Result.SYNCED) is FirstSync.DONE


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        (b'{"Linux":{"MasqueradeAll":false},"DetectLocal":{"ClusterCIDRs":["fd00::/56"]}}', Masquerading.OUTSIDE_CLUSTER_CIDR),
        (b'{"Linux":{"MasqueradeAll":false},"DetectLocal":{"ClusterCIDRs":null}}', Masquerading.NO_CLUSTER_CIDR),
        (b'{"IPTables":{"MasqueradeAll":false},"ClusterCIDR":"10.244.0.0/16"}', Masquerading.OUTSIDE_CLUSTER_CIDR),
        (b'{"IPTables":{"MasqueradeAll":false},"ClusterCIDR":""}', Masquerading.NO_CLUSTER_CIDR),
        (b'{"iptables":{"masqueradeAll":false},"nftables":{"masqueradeAll":true}}', Masquerading.ALL),
        (b"404 page not found", Masquerading.UNKNOWN),
    ],
)
async def test_the_source_nat_settings_are_found_in_any_section(monkeypatch, config, expected):
    monkeypatch.setattr(proxy_client, "HEALTHZ_TIMEOUT_S", 180)
    async with serving(chunked(config)) as port:
        monkeypatch.setattr(proxy_client, "METRICS_PORT", port)
        assert await proxy_client.ProxyClient().get_masquerading() is expected


@pytest.mark.parametrize("path", ["/healthz", "/metrics"])
async def test_an_endless_line_is_rejected(monkeypatch, path):
    monkeypatch.setattr(proxy_client, "HEALTHZ_TIMEOUT_S", 180)
    async with serving(until_closed(bytes(BODY_MAX + 1))) as port:
        assert await proxy_client.http_get("127.0.0.1", port, path) is Result.REFUSED


async def test_a_dropped_syn_counts_as_filtered_and_leaves_no_descriptor_in_the_event_loop(monkeypatch):
    monkeypatch.setattr(proxy_client, "HEALTHZ_TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, socket.create_connection(server.getsockname()):
        select.select([server], [], [])  # The listen queue is full now.
        result = await proxy_client.http_get(*server.getsockname(), "/healthz")
        with socket.socket() as with_same_descriptor:
            assert not asyncio.get_running_loop().remove_writer(with_same_descriptor.fileno())
    assert result is Result.FILTERED
