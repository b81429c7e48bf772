"""A Store stays in sync with the server despite connection failures."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from lab.waiting import until
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Gone
from metallb_py.kube.informer import Reflector
from metallb_py.kube.objects import ObjectKey, Service
from metallb_py.kube.resources import SERVICES
from metallb_py.kube.retry import Backoff, Outcome
from metallb_py.kube.store import Store
from tests.support.patience import PATIENCE_S
from tests.support.ports import free_port
from tests.support.wires import Lines
from tests.unit.metallb_py.kube.responder import Line, Request, connected, listing, responding, service

QUICK = Backoff(base_s=0.001, cap_s=0.002, unreachable_cap_s=0.002, quick_s=30.0)
"""Short backoff; a watch that ends within 30 s without events counts as failed."""


class Mirror:
    """A running Service reflector with test helpers."""

    def __init__(
        self,
        client: KubeClient,
        backoff: Backoff,
        fingerprint: Callable[[Service], object] = lambda view: view.spec,
        *,
        consistent: bool = True,
        follows_crd: bool = False,
    ) -> None:
        self.client = client
        self.store: Store[Service] = Store()
        self.dirty = asyncio.Event()
        self.log = Lines()
        self.reflector = Reflector(
            client,
            SERVICES,
            self.store,
            dirty=self.dirty,
            fingerprint=fingerprint,
            log=self.log,
            rng=random.Random(1),  # noqa: S311 - a seed, so that a failure can be repeated
            backoff=backoff,
            consistent=consistent,
            follows_crd=follows_crd,
        )

    async def has(self, *names: str) -> None:
        keys = {ObjectKey(f"default/{name}") for name in names}
        await until(lambda: self.store.synced and set(self.store.snapshot()) == keys)


@asynccontextmanager
async def mirroring(url: str, backoff: Backoff = QUICK, **options: bool) -> AsyncIterator[Mirror]:
    async with connected(url) as client, asyncio.TaskGroup() as group:
        mirror = Mirror(client, backoff, **options)
        task = group.create_task(mirror.reflector.run(), name="reflector")
        try:
            yield mirror
        finally:
            task.cancel()


async def forever(_: Request, line: Line) -> None:
    """A watch in which nothing happens."""
    await line.begin()
    await asyncio.Event().wait()


async def test_a_list_in_pages_is_watched_from_the_version_of_its_first_page() -> None:
    async def answer(request: Request, line: Line) -> None:
        if request.is_watch:
            await forever(request, line)
        elif request.query.get("continue") == "next":
            await line.answer(200, listing(7, service("b", 2)))
        else:
            await line.answer(200, listing(5, service("a", 1), more="next"))

    async with responding(answer) as server, mirroring(server.url) as mirror:
        await mirror.has("a", "b")
        await until(lambda: len(server.requests) == 3)
        assert server.requests[2].query["resourceVersion"] == "5"
        assert server.requests[2].query["allowWatchBookmarks"] == "true"
        assert server.requests[0].query["limit"] == "500"


async def test_expired_continue_token_falls_back_to_a_full_list() -> None:
    async def answer(request: Request, line: Line) -> None:
        if request.is_watch:
            await forever(request, line)
        elif "continue" in request.query:
            await line.answer(410, {"kind": "Status", "code": 410, "reason": "Expired"})
        elif "limit" in request.query:
            await line.answer(200, listing(5, service("a", 1), more="next"))
        else:
            await line.answer(200, listing(6, service("a", 1), service("b", 2)))

    async with responding(answer) as server, mirroring(server.url) as mirror:
        await mirror.has("a", "b")


async def test_only_relevant_watch_events_set_dirty() -> None:
    steps = asyncio.Queue[tuple[str, dict[str, object]]]()

    async def answer(request: Request, line: Line) -> None:
        if not request.is_watch:
            await line.answer(200, listing(1, service("a", 1, type="LoadBalancer")))
            return
        await line.begin()
        while True:
            await line.event(*await steps.get())

    async with responding(answer) as server, mirroring(server.url) as mirror:
        await mirror.dirty.wait()
        assert mirror.store.take_changed() == {"default/a"}
        mirror.dirty.clear()
        steps.put_nowait(("MODIFIED", service("a", 2, type="LoadBalancer")))
        await until(lambda: mirror.reflector.stats.events == 1)
        assert not mirror.dirty.is_set()
        steps.put_nowait(("MODIFIED", service("a", 3, type="ClusterIP")))
        await mirror.dirty.wait()
        assert mirror.store.take_changed() == {"default/a"}
        mirror.dirty.clear()
        steps.put_nowait(
            (
                "BOOKMARK",
                {"kind": "Service", "apiVersion": "v1", "metadata": {"resourceVersion": "9", "creationTimestamp": None}},
            )
        )
        await until(lambda: mirror.reflector.stats.events == 3)
        assert not mirror.dirty.is_set()
        steps.put_nowait(("DELETED", service("a", 10)))
        await mirror.dirty.wait()
        assert mirror.store.take_changed() == {"default/a"}
        assert len(mirror.store) == 0


async def test_a_watch_that_broke_is_resumed_after_the_last_event_or_bookmark() -> None:
    watches: list[str] = []

    async def answer(request: Request, line: Line) -> None:
        if not request.is_watch:
            await line.answer(200, listing(9 if watches else 1))
            return
        watches.append(request.query["resourceVersion"])
        await line.begin()
        if len(watches) == 1:
            await line.event("ADDED", service("a", 4))
            await line.event(
                "BOOKMARK",
                {"kind": "Service", "apiVersion": "v1", "metadata": {"resourceVersion": "8", "creationTimestamp": None}},
            )
            await line.send(b'{"type":"ADDED","object":{"metadata":{"na')
            line.reset()
        elif len(watches) == 2:
            await line.event("ADDED", service("b", 9))
            await line.end()
        else:
            await asyncio.Event().wait()

    async with responding(answer) as server, mirroring(server.url) as mirror:
        await mirror.has("a", "b")
        await until(lambda: len(watches) == 3)
        assert watches == ["1", "8", "9"]
        assert mirror.reflector.stats.lists == 1


async def test_a_restored_server_is_noticed_by_one_reflector_and_listed_by_all() -> None:
    restored = asyncio.Event()

    async def answer(request: Request, line: Line) -> None:
        if not request.is_watch:
            await line.answer(200, listing(5, service("old", 4)) if restored.is_set() else listing(900, service("lost", 800)))
            return
        is_first = server.paths().count("watch") == 1
        await line.begin()
        await (restored if is_first else asyncio.Event()).wait()  # A real server accepts a version in the future.
        line.reset()

    async with responding(answer) as server, mirroring(server.url) as one, asyncio.TaskGroup() as group:
        await until(lambda: server.paths() == ["GET", "watch"])
        other = Mirror(one.reflector._client, QUICK)
        task = group.create_task(other.reflector.run(), name="reflector")
        await other.has("lost")
        restored.set()
        await one.has("old")
        await other.has("old")
        assert "resource_version_went_back" in one.log.events()
        task.cancel()


@pytest.mark.parametrize("how", ["error event", "http status"])
async def test_an_expired_version_calls_for_a_list_that_also_finds_deletions(how: str) -> None:
    lists = 0

    async def answer(request: Request, line: Line) -> None:
        nonlocal lists
        status = {"kind": "Status", "code": 410, "reason": "Expired", "message": "too old resource version: 1 (5)"}
        if not request.is_watch:
            lists += 1
            items = [service("a", 1), service("gone", 1)] if lists == 1 else [service("a", 1), service("new", 6)]
            await line.answer(200, listing(lists * 10, *items))
        elif lists > 1:
            await forever(request, line)
        elif how == "http status":
            await line.answer(410, status)
        else:
            await line.begin()
            await line.event("ERROR", status)
            await line.end()

    async with responding(answer) as server, mirroring(server.url) as mirror:
        mirror.store.take_changed()  # From now on it tracks deletions.
        await mirror.has("a", "new")
        assert mirror.store.take_changed() == {"default/a", "default/gone", "default/new"}
        await until(lambda: server.paths()[-1] == "watch" and lists == 2)
        assert server.requests[-1].query["resourceVersion"] == "20"
        assert "watch_expired" in mirror.log.events()


async def test_an_object_that_cannot_be_read_does_not_stop_the_others() -> None:
    bad = {"metadata": {"name": "bad", "namespace": "default", "uid": "u-bad", "resourceVersion": "3"}, "spec": {"ports": 7}}

    async def answer(request: Request, line: Line) -> None:
        if not request.is_watch:
            await line.answer(200, listing(1, service("a", 1), bad))
            return
        await line.begin()
        await line.event("MODIFIED", bad | {"metadata": {"name": "a", "namespace": "default", "resourceVersion": "4"}})
        await line.event("ADDED", service("b", 5))
        await line.event("DELETED", bad | {"metadata": {"name": "b", "namespace": "default", "resourceVersion": "6"}})
        await line.event("ADDED", service("c", 7))
        await asyncio.Event().wait()

    async with responding(answer) as server, mirroring(server.url) as mirror:
        await mirror.has("a", "c")
        told = [facts["object"] for event, facts in mirror.log.lines if event == "object_unreadable"]
        assert told == ["default/bad", "default/a", "default/b"]
        assert mirror.reflector.stats.undecoded == 3
        assert "$.spec.ports" in str(mirror.log.lines[0][1]["error"])


async def test_malformed_watch_data_triggers_a_relist() -> None:
    lists = 0

    async def answer(request: Request, line: Line) -> None:
        nonlocal lists
        if not request.is_watch:
            lists += request.query["limit"] != "1"
            await line.answer(200, listing(lists, service(f"s{lists}", lists)))
        elif lists == 2:
            await forever(request, line)
        else:
            await line.begin()
            await line.send(b"<html>no</html>\n")
            await line.end()

    async with responding(answer) as server, mirroring(server.url) as mirror:
        await mirror.has("s2")
        limits = [request.query.get("limit", "watch") for request in server.requests]
        assert limits[:7] == ["500", "watch", "1", "watch", "1", "watch", "500"]


async def test_status_429_honours_retry_after() -> None:
    times: list[float] = []

    async def answer(request: Request, line: Line) -> None:
        times.append(asyncio.get_running_loop().time())
        if len(times) == 1:
            await line.answer(429, {"kind": "Status", "code": 429, "reason": "TooManyRequests"}, Retry_After="1")
        elif request.is_watch:
            await forever(request, line)
        else:
            await line.answer(200, listing(1))

    async with responding(answer) as server, mirroring(server.url) as mirror:
        await mirror.has()
        assert times[1] - times[0] >= 1.0


async def test_a_server_that_is_away_at_the_start_is_waited_for() -> None:
    async def answer(request: Request, line: Line) -> None:
        await (forever(request, line) if request.is_watch else line.answer(200, listing(1, service("a", 1))))

    port = free_port()
    async with mirroring(f"http://127.0.0.1:{port}") as mirror:
        await until(lambda: mirror.reflector.stats.failures >= 3)
        assert not mirror.store.synced
        assert not mirror.dirty.is_set()
        async with responding(answer, port=port):
            await mirror.has("a")
            await until(lambda: "api_answers_again" in mirror.log.events())
    said = [facts for event, facts in mirror.log.lines if event == "watch_failed"]
    assert len(said) == 1, "one line, not one for every try"
    assert "cannot connect" in str(said[0]["error"])


async def test_a_kind_that_does_not_exist_yet_is_waited_for() -> None:
    answers = 0

    async def answer(request: Request, line: Line) -> None:
        nonlocal answers
        answers += 1
        if answers < 4:
            await line.answer(404, b"404 page not found\n")
        elif request.is_watch:
            await forever(request, line)
        else:
            await line.answer(200, listing(1, service("a", 1)))

    async with responding(answer) as server, mirroring(server.url) as mirror:
        await mirror.has("a")
        assert server.paths()[:4] == ["GET"] * 4


@pytest.mark.parametrize("follows_crd", [False, True])
async def test_removed_crd_empties_the_store_only_if_enabled(*, follows_crd: bool) -> None:
    served = True

    async def answer(request: Request, line: Line) -> None:
        if not served:
            await line.answer(404, b"404 page not found\n")
        elif request.is_watch:
            await line.begin()
            await line.end()
        else:
            await line.answer(200, listing(1, service("a", 1)))

    async with responding(answer) as server, mirroring(server.url, follows_crd=follows_crd) as mirror:
        await mirror.has("a")
        served = False
        await until(lambda: mirror.reflector.stats.last_outcome is Outcome.NO_SUCH_KIND)
        assert (len(mirror.store), mirror.store.kind_removed) == ((0, True) if follows_crd else (1, False))
        served = True
        await mirror.has("a")
        assert not mirror.store.kind_removed


async def test_any_successful_request_ends_the_backoff() -> None:
    async def answer(_: Request, line: Line) -> None:
        await line.answer(200, listing(1))

    port = free_port()
    slow = Backoff(base_s=3600.0, cap_s=3600.0, unreachable_cap_s=3600.0)
    async with mirroring(f"http://127.0.0.1:{port}", slow) as mirror:
        await until(lambda: mirror.reflector.stats.failures == 1)
        async with responding(answer, port=port):
            await mirror.reflector._client.list(SERVICES)
            await mirror.has()


async def test_a_list_too_new_for_the_server_is_an_expired_version() -> None:
    async def answer(_: Request, line: Line) -> None:
        causes = [{"reason": "ResourceVersionTooLarge", "message": "Too large resource version"}]
        await line.answer(504, {"kind": "Status", "code": 504, "reason": "Timeout", "details": {"causes": causes}})

    async with responding(answer) as server, connected(server.url) as client:
        with pytest.raises(Gone):
            await anext(client.watch(SERVICES, resource_version="99999"))


async def test_polls_without_watch_permission() -> None:
    lists = 0

    async def answer(request: Request, line: Line) -> None:
        nonlocal lists
        if request.is_watch:
            await line.answer(403, {"kind": "Status", "code": 403, "message": "cannot watch resource"})
        else:
            lists += 1
            await line.answer(200, listing(lists, service(f"s{lists}", lists)))

    async with responding(answer) as server, mirroring(server.url) as mirror:
        await until(lambda: lists >= 4)
        await until(mirror.dirty.is_set)
        assert mirror.log.events().count("watch_failed") == 1


async def test_relist_interrupts_a_watch() -> None:
    watches = lists = 0

    async def answer(request: Request, line: Line) -> None:
        nonlocal watches, lists
        if request.is_watch:
            watches += 1
            await forever(request, line)
        else:
            lists += 1
            await line.answer(200, listing(lists, *(service(f"s{number}", number) for number in range(lists))))

    async with responding(answer) as server, mirroring(server.url) as mirror, asyncio.timeout(PATIENCE_S):
        loop = asyncio.get_running_loop()
        await mirror.reflector.listed_since(0.0)
        await until(lambda: watches == 1)
        await mirror.reflector.listed_since(loop.time())
        assert lists == 2
        await mirror.has("s0", "s1")
        await until(lambda: watches == 2)
        await mirror.reflector.listed_since(0.0)
        assert lists == 2, "the last one is late enough"
        assert mirror.reflector.stats.failures == 0


async def test_a_list_that_was_begun_too_early_is_followed_by_another_one() -> None:
    go_on = asyncio.Event()
    lists = 0

    async def answer(request: Request, line: Line) -> None:
        nonlocal lists
        if request.is_watch:
            await forever(request, line)
        else:
            lists += 1
            await go_on.wait()
            await line.answer(200, listing(lists))

    async with responding(answer) as server, mirroring(server.url) as mirror, asyncio.timeout(PATIENCE_S):
        await until(lambda: lists == 1)
        async with asyncio.TaskGroup() as group:
            group.create_task(mirror.reflector.listed_since(asyncio.get_running_loop().time()), name="asking")
            await asyncio.sleep(0)
            go_on.set()
        assert lists == 2


async def test_silent_watch_is_marked_stale_and_relisted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("metallb_py.kube.staleness.GRACE_S", 0.2)
    monkeypatch.setattr("metallb_py.kube.client.WATCH_GRACE_S", 0.2)
    monkeypatch.setattr("metallb_py.kube.informer.WATCH_S", (0.1, 0.1))
    answers = asyncio.Event()
    answers.set()

    async def answer(request: Request, line: Line) -> None:
        if request.is_watch:
            await forever(request, line)  # As behind a proxy that has lost its server.
        else:
            await answers.wait()
            await line.answer(200, listing(1))

    async with responding(answer) as server, mirroring(server.url) as mirror:
        client = mirror.reflector._client
        await until(lambda: server.paths()[:3] == ["GET", "watch", "GET"])
        answers.clear()
        await until(lambda: client.stale_seconds()["Service"] >= 1)
        answers.set()
        await until(lambda: client.stale_seconds() == {"Service": 0})


async def test_fingerprint_error_is_isolated_to_its_object() -> None:
    async def answer(request: Request, line: Line) -> None:
        if not request.is_watch:
            await line.answer(200, listing(1, service("a", 1), service("bad", 1)))
            return
        await line.begin()
        await line.event("MODIFIED", service("bad", 2))
        await line.event("MODIFIED", service("bad", 3))
        await line.event("ADDED", service("b", 4))
        await asyncio.Event().wait()

    def fingerprint(view: Service) -> object:
        if view.metadata.name == "bad":
            raise RuntimeError("our own fault")
        return view.spec

    async with responding(answer) as server, connected(server.url) as client, asyncio.TaskGroup() as group:
        mirror = Mirror(client, QUICK, fingerprint)
        task = group.create_task(mirror.reflector.run(), name="reflector")
        await mirror.has("a", "bad", "b")
        assert mirror.store.take_changed() == {"default/a", "default/bad", "default/b"}
        assert mirror.log.events().count("object_failed") == 1
        assert mirror.reflector.stats.lists == 1
        task.cancel()


async def test_repeated_false_alarms_resume_a_watch_without_a_list_or_a_warning() -> None:
    async def answer(request: Request, line: Line) -> None:
        if request.is_watch:
            await forever(request, line)
        await line.answer(200, listing(5, service("a", 1)))

    async with responding(answer) as server, mirroring(server.url) as mirror:
        for requests in range(2, 6):
            await until(lambda requests=requests: len(server.requests) == requests)
            mirror.client.reconnect()
        await until(lambda: len(server.requests) == 6)
    assert server.paths() == ["GET"] + ["watch"] * 5
    assert {request.query["resourceVersion"] for request in server.requests[1:]} == {"5"}
    assert mirror.log.lines == []


async def test_short_watches_reveal_a_hang_within_seconds_and_lose_no_event() -> None:
    answers = asyncio.Event()

    async def answer(request: Request, line: Line) -> None:
        if not request.is_watch:
            await line.answer(200, listing(6 if answers.is_set() else 5, service("a", 1)))
        elif len(server.requests) == 3:
            await answers.wait()
            await line.begin()
            await line.event("ADDED", service("b", 6))
            await line.end()
        else:
            await forever(request, line)

    async with responding(answer) as server, mirroring(server.url) as mirror:
        reflector = mirror.reflector
        now = asyncio.get_running_loop().time
        await until(lambda: len(server.requests) == 2)
        assert not reflector.may_have_missed_changes(now() + 30)

        reflector.use_short_watches(on=True)
        await until(lambda: len(server.requests) == 3)
        assert server.requests[2].query["timeoutSeconds"] == "2"
        assert server.requests[2].query["resourceVersion"] == "5"
        assert not reflector.may_have_missed_changes(now())
        assert reflector.may_have_missed_changes(now() + 5)
        assert reflector.stats.last_outcome is Outcome.LISTED

        reflector.use_short_watches(on=False)
        answers.set()
        await mirror.has("a", "b")
        await until(lambda: server.paths().count("watch") == 3)
        assert int(server.requests[-1].query["timeoutSeconds"]) > 20
        assert not reflector.may_have_missed_changes(now() + 30)


async def test_a_server_that_refuses_short_watches_is_not_down_and_may_serve_others() -> None:
    async def answer(request: Request, line: Line) -> None:
        if len(server.requests) == 1:
            await line.answer(200, listing(5, service("a", 1)))
        elif len(server.requests) == 2:
            await forever(request, line)
        else:
            await line.answer(429, {"kind": "Status", "code": 429, "reason": "TooManyRequests"})

    async with responding(answer) as server, mirroring(server.url) as mirror:
        reflector = mirror.reflector
        now = asyncio.get_running_loop().time
        await until(lambda: len(server.requests) == 2)
        reflector.use_short_watches(on=True)
        await until(lambda: reflector.stats.last_outcome is Outcome.BUSY)
        assert reflector.may_have_missed_changes(now() + 5)
        assert reflector.server_was_down_at(now()) < 0
