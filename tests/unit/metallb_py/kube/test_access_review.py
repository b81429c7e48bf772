"""Access reviews are cached for a minute, and only a known scraper is served while the API server is down."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import Any

import pytest

from lab.waiting import WaitTimeoutError, until
from metallb_py.kube import access_review
from metallb_py.kube.access_review import ALLOWED_TTL_S, DENIED_TTL_S, MAX_CONCURRENT, OUTAGE_GRACE_S, AccessReviewer
from tests.unit.metallb_py.kube.responder import Line, Request, connected, responding


class Cluster:
    """Answers reviews like the recorded ones: one token is known, and may read some paths."""

    def __init__(self) -> None:
        self.now = 0.0
        self.away = False
        self.asked: list[Any] = []
        self.awake = asyncio.Event()
        self.awake.set()
        self.readable = {"/metrics"}

    async def answer(self, request: Request, line: Line) -> None:
        body = json.loads(request.body)
        self.asked.append(body)
        await self.awake.wait()
        if self.away:
            await line.answer(503, b"")
        elif request.path.endswith("/tokenreviews"):
            user = {
                "username": "system:serviceaccount:m:prom",
                "uid": "u",
                "groups": ["system:authenticated"],
                "extra": {"k": ["v"]},
            }
            known = body["spec"]["token"] == "good"
            await line.answer(201, {"status": {"authenticated": True, "user": user} if known else {"user": {}}})
        else:
            allowed = body["spec"]["nonResourceAttributes"]["path"] in self.readable
            await line.answer(201, {"status": {"allowed": allowed}})


@asynccontextmanager
async def reviewing() -> AsyncIterator[tuple[Cluster, AccessReviewer]]:
    cluster = Cluster()
    async with responding(cluster.answer) as server, connected(server.url) as client:
        yield cluster, AccessReviewer(client, clock=lambda: cluster.now)


async def test_authorized_token_is_accepted() -> None:
    async with reviewing() as (cluster, reviewer):
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.OK
        assert await reviewer.authorize("good", "/status") is HTTPStatus.FORBIDDEN
        assert await reviewer.authorize("bad", "/metrics") is HTTPStatus.UNAUTHORIZED
        assert cluster.asked[1]["spec"] == {
            "user": "system:serviceaccount:m:prom",
            "uid": "u",
            "groups": ["system:authenticated"],
            "extra": {"k": ["v"]},
            "nonResourceAttributes": {"path": "/metrics", "verb": "get"},
        }


async def test_denials_are_cached_for_less_time_than_approvals() -> None:
    async with reviewing() as (cluster, reviewer):
        await reviewer.authorize("good", "/metrics")
        await reviewer.authorize("good", "/status")
        asked = len(cluster.asked)
        await reviewer.authorize("good", "/metrics")
        await reviewer.authorize("good", "/status")
        assert len(cluster.asked) == asked
        cluster.readable = {"/status"}
        cluster.now = DENIED_TTL_S
        assert await reviewer.authorize("good", "/status") is HTTPStatus.OK
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.OK
        cluster.now = ALLOWED_TTL_S
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.FORBIDDEN


async def test_only_cached_tokens_are_accepted_during_an_api_outage() -> None:
    async with reviewing() as (cluster, reviewer):
        await reviewer.authorize("good", "/metrics")
        cluster.away = True
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.OK
        assert await reviewer.authorize("good", "/status") is HTTPStatus.SERVICE_UNAVAILABLE
        cluster.away = False
        assert await reviewer.authorize("good", "/status") is HTTPStatus.FORBIDDEN, "an outage is not remembered"


async def test_an_outage_extends_only_the_approval_of_a_scraper_and_only_for_a_while() -> None:
    async with reviewing() as (cluster, reviewer):
        cluster.readable = {"/metrics", "/status"}
        await reviewer.authorize("good", "/metrics")
        await reviewer.authorize("good", "/status")
        await reviewer.authorize("bad", "/metrics")
        cluster.away = True
        cluster.now = OUTAGE_GRACE_S
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.OK
        assert await reviewer.authorize("good", "/status") is HTTPStatus.SERVICE_UNAVAILABLE
        assert await reviewer.authorize("bad", "/metrics") is HTTPStatus.SERVICE_UNAVAILABLE
        assert await reviewer.authorize("unseen", "/metrics") is HTTPStatus.SERVICE_UNAVAILABLE
        cluster.now = ALLOWED_TTL_S + OUTAGE_GRACE_S
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.SERVICE_UNAVAILABLE


async def test_an_outage_does_not_restore_a_revoked_approval() -> None:
    async with reviewing() as (cluster, reviewer):
        await reviewer.authorize("good", "/metrics")
        cluster.readable = set()
        cluster.now = ALLOWED_TTL_S
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.FORBIDDEN
        cluster.away = True
        cluster.now += DENIED_TTL_S
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.SERVICE_UNAVAILABLE


async def test_a_scrape_does_not_wait_for_a_silent_api_server() -> None:
    async with reviewing() as (cluster, reviewer):
        await reviewer.authorize("good", "/metrics")
        cluster.awake.clear()
        cluster.now = ALLOWED_TTL_S
        async with asyncio.timeout(10):  # Prometheus' default.
            assert await reviewer.authorize("good", "/metrics") is HTTPStatus.OK
        cluster.awake.set()


async def test_a_review_that_outlasts_a_scrape_refuses_the_next() -> None:
    async with reviewing() as (cluster, reviewer):
        await reviewer.authorize("good", "/metrics")
        cluster.readable = set()
        cluster.awake.clear()
        cluster.now = ALLOWED_TTL_S
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.OK
        cluster.awake.set()
        await until(lambda: len(cluster.asked) == 4)
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.FORBIDDEN
        assert len(cluster.asked) == 4


async def test_tokens_are_not_kept_and_the_memory_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_review, "CACHE_SIZE", 3)
    async with reviewing() as (_, reviewer):
        for number in range(5):
            await reviewer.authorize(f"guess-{number}", "/metrics")
        assert len(reviewer._cache) == 3
        assert "guess" not in repr(reviewer._cache)


async def test_token_reviews_are_throttled_without_blocking_cached_tokens() -> None:
    async with reviewing() as (cluster, reviewer), asyncio.TaskGroup() as group:
        await reviewer.authorize("good", "/metrics")
        cluster.awake.clear()
        cluster.asked.clear()
        guesses = [group.create_task(reviewer.authorize(f"guess-{number}", "/metrics")) for number in range(50)]
        with pytest.raises(WaitTimeoutError):
            await until(lambda: len(cluster.asked) > MAX_CONCURRENT, "more than that", timeout_s=0.5)
        assert await reviewer.authorize("good", "/metrics") is HTTPStatus.OK
        cluster.awake.set()
        assert {await guess for guess in guesses} == {HTTPStatus.UNAUTHORIZED}


async def test_get_permission_does_not_allow_post() -> None:
    async with reviewing() as (cluster, reviewer):
        await reviewer.authorize("good", "/metrics")
        await reviewer.authorize("good", "/metrics", "post")
        asked = [one["spec"]["nonResourceAttributes"] for one in cluster.asked if one["kind"] == "SubjectAccessReview"]
        assert asked == [{"path": "/metrics", "verb": "get"}, {"path": "/metrics", "verb": "post"}]
