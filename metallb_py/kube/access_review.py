"""Authenticates and authorizes requests to the metrics port with a TokenReview and a SubjectAccessReview.

Results are cached briefly, by token hash, so a scraper costs two API requests a minute. While the API server is down, a token
that was last allowed to read the metrics goes on reading them, because the alerts about that outage need them. All others
are rejected.

The result is an HTTP status, because metallb_py.telemetry.server must not import this package.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import OrderedDict
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

import msgspec

from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError

TOKEN_REVIEWS: Final = "/apis/authentication.k8s.io/v1/tokenreviews"  # noqa: S105 - a path
ACCESS_REVIEWS: Final = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
ALLOWED_TTL_S: Final = 60.0
DENIED_TTL_S: Final = 10.0
OUTAGE_GRACE_S: Final = 3600.0
"""How long an expired approval to read the metrics stands in for a review that fails."""
RENEWAL_TIMEOUT_S: Final = 2.0
"""How long a scrape waits for such a review. A dead host refuses no connection, and Prometheus gives up a scrape after 10 s."""
CACHE_SIZE: Final = 256
MAX_CONCURRENT: Final = 8
"""Limits concurrent reviews, since anyone can send made-up tokens."""


class _User(msgspec.Struct, frozen=True, kw_only=True):
    username: str = ""
    uid: str = ""
    groups: tuple[str, ...] | None = None
    extra: dict[str, list[str]] | None = None


class _Status(msgspec.Struct, frozen=True, kw_only=True):
    """A TokenReview sets the first two fields, and a SubjectAccessReview the last."""

    authenticated: bool = False
    user: _User = _User()
    allowed: bool = False


class _Review(msgspec.Struct, frozen=True, kw_only=True):
    status: _Status = _Status()


_Key = tuple[bytes, str, str]
"""The hash of a token, a path and a verb."""


class _CacheEntry(msgspec.Struct, frozen=True):
    status: HTTPStatus
    until: float


class AccessReviewer:
    """Pass its `authorize` to a TelemetryServer. `clock` is monotonic, in seconds."""

    def __init__(self, client: KubeClient, *, clock: Callable[[], float]) -> None:
        self._client = client
        self._clock = clock
        self._cache: OrderedDict[_Key, _CacheEntry] = OrderedDict()
        self._renewals: dict[_Key, asyncio.Task[HTTPStatus]] = {}
        self._semaphore = asyncio.Semaphore(MAX_CONCURRENT)

    async def authorize(self, token: str, path: str, verb: str = "get") -> HTTPStatus:
        """Return OK, UNAUTHORIZED, FORBIDDEN, or SERVICE_UNAVAILABLE when the API server does not answer."""
        key = (hashlib.sha256(token.encode()).digest(), path, verb)
        now = self._clock()
        cached = self._cache.get(key)
        if cached is not None and now < cached.until:
            return cached.status
        was_allowed = cached is not None and cached.status is HTTPStatus.OK and now < cached.until + OUTAGE_GRACE_S
        if not was_allowed or path != "/metrics":
            return await self._review_and_cache(key, token, now)
        # A slow review goes on after this scrape, so that it can refuse the next.
        renewal = self._renewals.get(key)
        if renewal is None:
            renewal = asyncio.create_task(self._review_and_cache(key, token, now))
            renewal.add_done_callback(lambda _: self._renewals.pop(key))
            self._renewals[key] = renewal
        await asyncio.wait([renewal], timeout=RENEWAL_TIMEOUT_S)
        has_verdict = renewal.done() and renewal.result() is not HTTPStatus.SERVICE_UNAVAILABLE
        return renewal.result() if has_verdict else HTTPStatus.OK

    async def _review_and_cache(self, key: _Key, token: str, now: float) -> HTTPStatus:
        _, path, verb = key
        try:
            async with self._semaphore:
                status = await self._review(token, path, verb)
        except KubeError, msgspec.DecodeError:
            return HTTPStatus.SERVICE_UNAVAILABLE
        ttl_s = ALLOWED_TTL_S if status is HTTPStatus.OK else DENIED_TTL_S
        self._cache[key] = _CacheEntry(status, now + ttl_s)
        self._cache.move_to_end(key)
        if len(self._cache) > CACHE_SIZE:
            self._cache.popitem(last=False)
        return status

    async def _review(self, token: str, path: str, verb: str) -> HTTPStatus:
        review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}}
        response = await self._client.post(TOKEN_REVIEWS, review)
        identity = msgspec.json.decode(response, type=_Review).status
        if not identity.authenticated:
            return HTTPStatus.UNAUTHORIZED
        spec: dict[str, object] = {
            "user": identity.user.username,
            "uid": identity.user.uid,
            "groups": identity.user.groups or (),
            "extra": identity.user.extra or {},
            "nonResourceAttributes": {"path": path, "verb": verb},
        }
        review = {"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec}
        response = await self._client.post(ACCESS_REVIEWS, review)
        access = msgspec.json.decode(response, type=_Review).status
        return HTTPStatus.OK if access.allowed else HTTPStatus.FORBIDDEN
