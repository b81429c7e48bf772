"""Lists use the watch cache where allowed, are consistent where required, and never go back in time."""

from __future__ import annotations

import json
from collections.abc import Mapping

import pytest

from metallb_py.kube.decode import BATCH_BYTES, Listing, ListReader
from metallb_py.kube.errors import Malformed, Unreachable
from metallb_py.kube.lists import list_for_reflector
from metallb_py.kube.objects import Service
from metallb_py.kube.resources import SERVICES
from tests.unit.metallb_py.kube.responder import Line, Request, connected, listing, responding, service

MEMORY = {"resourceVersion": "7", "resourceVersionMatch": "NotOlderThan"}
TOO_NEW = {"kind": "Status", "code": 504, "details": {"causes": [{"reason": "ResourceVersionTooLarge", "message": "x"}]}}


def names(found: Listing[Service]) -> list[str]:
    return [one.metadata.name for one in found.items]


def asked(request: Request) -> Mapping[str, str]:
    """A request's resource version and pagination parameters."""
    return {key: value for key, value in request.query.items() if key in {"limit", *MEMORY}}


async def test_list_uses_the_watch_cache_and_gzip() -> None:
    async def answer(_: Request, line: Line) -> None:
        await line.answer(200, listing(9, service("a", 1), {"metadata": {"name": "bad", "namespace": "default"}, "spec": 7}))

    async with responding(answer) as server, connected(server.url) as client:
        found = await list_for_reflector(client, SERVICES, {"namespace": "default"}, "", consistent=False)
        assert [asked(request) for request in server.requests] == [MEMORY | {"resourceVersion": "0"}]
        assert "gzip" in server.requests[0].headers["accept-encoding"]
    assert (names(found), [one.key for one in found.undecoded], found.resource_version) == (["a"], ["default/bad"], "9")


@pytest.mark.parametrize("metadata_first", [True, False])
@pytest.mark.parametrize("nested", [0, 3])
def test_a_long_list_is_decoded_while_it_arrives(nested: int, *, metadata_first: bool) -> None:
    def item(number: int) -> dict[str, object]:
        metadata = {"name": f"s{number}", "annotations": {"text": ',{"metadata":"items":[' + "x" * 2000}}
        return {"metadata": metadata, "other": [{"metadata": {"name": "inner"}}] * (nested if number % 7 == 0 else 0)}

    parts = [("metadata", {"resourceVersion": "9"}), ("items", [item(number) for number in range(3000)])]
    document = json.dumps(dict(parts if metadata_first else reversed(parts)), separators=(",", ":")).encode()
    reader, truncated, held = ListReader(SERVICES), ListReader(SERVICES), 0
    for start in range(0, len(document), 50_000):
        reader.feed(document[start : start + 50_000])
        held = max(held, len(reader._pending))
    found = reader.end()
    assert (names(found), found.resource_version) == ([f"s{number}" for number in range(3000)], "9")
    assert held < 8 * BATCH_BYTES < len(document) / 2
    truncated.feed(document[:-100])
    with pytest.raises(Malformed):
        truncated.end()


@pytest.mark.parametrize("code", [400, 422, 500])
async def test_a_rejected_list_from_the_watch_cache_falls_back_to_etcd(code) -> None:
    async def answer(request: Request, line: Line) -> None:
        rejected = "resourceVersionMatch" in request.query
        await line.answer(code if rejected else 200, {"kind": "Status"} if rejected else listing(9, service("a", 1)))

    async with responding(answer) as server, connected(server.url) as client:
        assert names(await list_for_reflector(client, SERVICES, {}, "7", consistent=False)) == ["a"]


async def test_an_overloaded_server_is_not_made_to_read_etcd() -> None:
    async def answer(_: Request, line: Line) -> None:
        await line.answer(429, {"kind": "Status"})

    async with responding(answer) as server, connected(server.url) as client:
        for _ in range(2):
            with pytest.raises(Unreachable):
                await list_for_reflector(client, SERVICES, {}, "7", consistent=False)
        assert server.paths() == ["GET"] * 2


async def test_stale_cached_list_falls_back_to_a_consistent_list() -> None:
    async def answer(request: Request, line: Line) -> None:
        behind = "resourceVersion" in request.query
        await line.answer(504 if behind else 200, TOO_NEW if behind else listing(9, service("a", 1)))

    async with responding(answer) as server, connected(server.url) as client:
        assert names(await list_for_reflector(client, SERVICES, {}, "7", consistent=False)) == ["a"]
        assert [asked(request) for request in server.requests] == [MEMORY, {"limit": "500"}]


async def test_consistent_list_is_read_from_etcd() -> None:
    async def answer(_: Request, line: Line) -> None:
        await line.answer(200, listing(9, service("a", 1)))

    async with responding(answer) as server, connected(server.url) as client:
        await list_for_reflector(client, SERVICES, {}, "7", consistent=True)
        assert [asked(request) for request in server.requests] == [{"limit": "500"}]
