"""The Kubernetes API client: get, list, create, patch, update, delete and watch.

metallb_py.kube.transport sends the requests and metallb_py.kube.decode decodes the responses. Each process shares one client.
Every failure is a KubeError. It caches and logs nothing.
"""

from __future__ import annotations

import asyncio
import builtins
import functools
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from enum import Enum
from typing import Any, Final

import msgspec

from metallb_py.kube.decode import (
    BATCH_BYTES,
    EventKind,
    Listing,
    ListReader,
    Undecoded,
    WatchEvent,
    decode_event,
    decode_object,
    decode_page,
)
from metallb_py.kube.errors import Gone, Malformed, Unreachable
from metallb_py.kube.objects import KeyedObject
from metallb_py.kube.resources import Resource
from metallb_py.kube.staleness import Freshness, stale_seconds
from metallb_py.kube.transport import CALL_LIMIT_S, JSON, Request, Transport

__all__ = ["EventKind", "KubeClient", "PatchKind"]


PAGE_SIZE: Final = 500
LIST_LIMIT_S: Final = 60.0
WATCH_GRACE_S: Final = 10.0
"""How much longer than its timeoutSeconds a watch may be silent. A live server has ended it by then."""


class PatchKind(Enum):
    """The form of a PATCH body. The value is the media type."""

    MERGE = "application/merge-patch+json"
    JSON = "application/json-patch+json"
    STRATEGIC = "application/strategic-merge-patch+json"
    APPLY = "application/apply-patch+yaml"


class _TokenStatus(msgspec.Struct):
    token: str


class _TokenRequest(msgspec.Struct):
    status: _TokenStatus


class KubeClient(Transport):
    """The API client. Use: client = await KubeClient.connect(credentials); ...; await client.close()."""

    @functools.cached_property
    def freshness(self) -> builtins.list[Freshness]:
        """The Freshness of each running reflector, which registers itself here."""
        return []

    @functools.cached_property
    def on_restore(self) -> builtins.list[Callable[[], None]]:
        """What to call when a reflector finds that etcd was restored: all resource versions known so far are void then."""
        return []

    @functools.cached_property
    def before_write(self) -> builtins.list[Callable[[Resource[Any]], Awaitable[None]]]:
        """What to await before an object is written. A KubeError from it stops the write."""
        return []

    async def _prepare_write(self, resource: Resource[Any]) -> None:
        for handler in self.before_write:
            await handler(resource)

    def stale_seconds(self) -> Mapping[str, int]:
        """Return the seconds since each kind's last event, or 0 if it is not stale. For metrics."""
        return stale_seconds(self.freshness, asyncio.get_running_loop().time())

    def stale_views(self) -> Mapping[str, int]:
        """Like stale_seconds, but only the stale kinds. For /status."""
        return {kind: silent_s for kind, silent_s in self.stale_seconds().items() if silent_s}

    async def get[T: KeyedObject](self, resource: Resource[T], name: str, namespace: str | None = None) -> T:
        """Return one object."""
        response = await self._call("GET", resource.path(namespace=namespace, name=name))
        return decode_object(resource, response)

    async def metadata[T: KeyedObject](self, resource: Resource[T], name: str, namespace: str | None = None) -> T:
        """Return one object with only its metadata."""
        accept = f"{JSON};as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
        response = await self.call(Request("GET", resource.path(namespace=namespace, name=name), accept=accept), CALL_LIMIT_S)
        return decode_object(resource, response)

    async def list[T: KeyedObject](
        self, resource: Resource[T], *, namespace: str | None = None, label_selector: str = "", field_selector: str = ""
    ) -> tuple[list[T], str]:
        """Return all objects and the resource version of the list.

        Raises:
            Malformed: one of them cannot be read (list_all reads the others).
        """
        listing = await self.list_all(
            resource, namespace=namespace, label_selector=label_selector, field_selector=field_selector
        )
        if listing.undecoded:
            first = listing.undecoded[0]
            raise Malformed(f"{resource.kind} {first.key}: {first.problem}")
        return listing.items, listing.resource_version

    async def list_all[T: KeyedObject](
        self,
        resource: Resource[T],
        *,
        namespace: str | None = None,
        label_selector: str = "",
        field_selector: str = "",
        at_least: str = "",
    ) -> Listing[T]:
        """Return all decodable objects, page by page, and the keys of the others.

        With `at_least`, the API server serves one page from its watch cache, no older than that resource version.
        """
        selectors = [*_selectors(label_selector, field_selector)]
        path = resource.path(namespace=namespace)
        if at_least:
            return await self._whole_list(resource, Request("GET", path, [*_not_older_than(at_least), *selectors]))
        try:
            return await self._pages(resource, path, [("limit", str(PAGE_SIZE)), *selectors])
        except Gone:
            # The list expired before its last page was read; an unpaginated list cannot expire.
            return await self._pages(resource, path, selectors)

    async def current_version[T: KeyedObject](self, resource: Resource[T], *, namespace: str | None = None) -> str:
        """Return the resource version that etcd has now. It reads one object."""
        response = await self._call("GET", resource.path(namespace=namespace), query=[("limit", "1")])
        page, _ = decode_page(resource, response)
        return page.resource_version

    async def _pages[T: KeyedObject](self, resource: Resource[T], path: str, query: Sequence[tuple[str, str]]) -> Listing[T]:
        items: list[T] = []
        undecoded: list[Undecoded] = []
        version = ""
        token = ""
        while True:
            page_query = [*query, ("continue", token)] if token else query
            response = await self._call("GET", path, query=page_query, limit_s=LIST_LIMIT_S)
            page, token = decode_page(resource, response)
            items += page.items
            undecoded += page.undecoded
            version = version or page.resource_version  # A watch continues from the version of the first page.
            if not token:
                return Listing(items, tuple(undecoded), version)

    async def _whole_list[T: KeyedObject](self, resource: Resource[T], request: Request) -> Listing[T]:
        """Return an unpaginated list. The API server compresses it, unlike the events of a streaming list."""
        reader = ListReader(resource)
        try:
            async with asyncio.timeout(LIST_LIMIT_S), self.stream(request, 2 * LIST_LIMIT_S) as chunks:
                async for chunk in chunks:
                    for start in range(0, len(chunk), BATCH_BYTES):
                        reader.feed(chunk[start : start + BATCH_BYTES])
                        await asyncio.sleep(0)
        except TimeoutError:
            raise Unreachable(f"GET {request.path}: the list did not end in {LIST_LIMIT_S:g} s", phase="exchange") from None
        return reader.end()

    async def create[T: KeyedObject](
        self, resource: Resource[T], body: object, *, namespace: str | None = None, dry_run: bool = False
    ) -> T:
        """Create an object; `body` is a Struct or plain JSON values. A dry run passes admission, but stores nothing."""
        query = [("dryRun", "All")] if dry_run else []
        await self._prepare_write(resource)
        response = await self._call("POST", resource.path(namespace=namespace), query=query, body=body)
        return decode_object(resource, response)

    async def patch[T: KeyedObject](
        self,
        resource: Resource[T],
        name: str,
        patch: object,
        *,
        namespace: str | None = None,
        subresource: str = "",
        kind: PatchKind = PatchKind.MERGE,
        field_manager: str = "",
        force: bool = False,
    ) -> T:
        """Patch an object. A JSON patch is a list of operations. APPLY needs a field manager; `force` overrides conflicts."""
        query = [("fieldManager", field_manager)] if field_manager else []
        if force:
            query.append(("force", "true"))
        path = resource.path(namespace=namespace, name=name, subresource=subresource)
        await self._prepare_write(resource)
        response = await self._call("PATCH", path, query=query, body=patch, content_type=kind.value)
        return decode_object(resource, response)

    async def update[T: KeyedObject](
        self, resource: Resource[T], name: str, body: object, *, namespace: str | None = None, subresource: str = ""
    ) -> T:
        """Replace an object; if the body has metadata.resourceVersion, only that revision is replaced."""
        path = resource.path(namespace=namespace, name=name, subresource=subresource)
        await self._prepare_write(resource)
        response = await self._call("PUT", path, body=body)
        return decode_object(resource, response)

    async def delete[T: KeyedObject](
        self,
        resource: Resource[T],
        name: str,
        *,
        namespace: str | None = None,
        uid: str | None = None,
        grace_s: int | None = None,
    ) -> None:
        """Delete an object; `uid` is a precondition (Conflict if the name was reused).

        `grace_s` is gracePeriodSeconds; 0 removes the object at once, and None uses the Pod's default.
        """
        options: dict[str, Any] = {}
        if uid is not None:
            options["preconditions"] = {"uid": uid}
        if grace_s is not None:
            options["gracePeriodSeconds"] = grace_s
        body = {"apiVersion": "v1", "kind": "DeleteOptions", **options} if options else None
        await self._prepare_write(resource)
        await self._call("DELETE", resource.path(namespace=namespace, name=name), body=body)

    async def post(self, path: str, body: object) -> bytes:
        """POST to any path, for reviews and subresources; return the raw response."""
        return await self._call("POST", path, body=body)

    async def token(self, namespace: str, service_account: str, *, valid_s: int) -> str:
        """A token of a service account (TokenRequest)."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{service_account}/token"
        spec = {"audiences": [], "expirationSeconds": valid_s}
        response = await self.post(path, {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec})
        try:
            return msgspec.json.decode(response, type=_TokenRequest).status.token
        except msgspec.DecodeError as error:
            raise Malformed(f"the token of {namespace}/{service_account} cannot be read: {error}") from error

    async def watch[T: KeyedObject](self, resource: Resource[T], **options: Any) -> AsyncGenerator[WatchEvent[T]]:
        """Yield the events of open_watch(), bookmarks included, until the server ends the watch (after about `timeout_s`).

        Raises:
            KubeError: the watch could not start, the server reported an error in it (Gone: list again), or it broke.
        """
        async with self.open_watch(resource, **options) as events:
            async for event in events:
                yield event

    @asynccontextmanager
    async def open_watch[T: KeyedObject](
        self,
        resource: Resource[T],
        *,
        resource_version: str,
        namespace: str | None = None,
        label_selector: str = "",
        field_selector: str = "",
        timeout_s: float = 300.0,
        batched: bool = False,
    ) -> AsyncGenerator[AsyncGenerator[WatchEvent[T]]]:
        """Open a watch of what follows a resource version. The server has accepted it when the `with` block is entered.

        With `batched`, events may be delayed slightly under load, which saves CPU.
        """
        query = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("resourceVersion", resource_version),
            ("timeoutSeconds", str(max(1, round(timeout_s)))),
            *_selectors(label_selector, field_selector),
        ]
        request = Request("GET", resource.path(namespace=namespace), query)
        async with (
            self.stream(request, timeout_s + WATCH_GRACE_S, batched=batched) as chunks,
            aclosing(_events(resource, chunks)) as events,
        ):
            yield events

    async def _call(
        self,
        method: str,
        path: str,
        *,
        query: Sequence[tuple[str, str]] = (),
        body: object = None,
        content_type: str = JSON,
        limit_s: float = CALL_LIMIT_S,
    ) -> bytes:
        content = None if body is None else msgspec.json.encode(body)
        return await self.call(Request(method, path, query, content, content_type), limit_s)


def _not_older_than(version: str) -> Sequence[tuple[str, str]]:
    return [("resourceVersion", version), ("resourceVersionMatch", "NotOlderThan")]


def _selectors(label_selector: str, field_selector: str) -> Sequence[tuple[str, str]]:
    given = (("labelSelector", label_selector), ("fieldSelector", field_selector))
    return [(name, text) for name, text in given if text]


async def _events[T: KeyedObject](resource: Resource[T], chunks: AsyncIterator[bytes]) -> AsyncGenerator[WatchEvent[T]]:
    pending = b""
    async for chunk in chunks:
        *lines, pending = (pending + chunk).split(b"\n")
        for line in lines:
            if line and not line.isspace():
                yield decode_event(resource, line)
