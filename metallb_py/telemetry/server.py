"""A daemon's HTTP endpoints: metrics, status and health checks.

- The metrics port serves /metrics and /status over TLS only, and calls `authorize` with each request's bearer token. A speaker
  also accepts requests for reachability tests as POST /ask, which needs a separate permission.
- The health port serves /healthz, which always passes, and /readyz, which fails while `not_ready` returns a reason.
- The Unix socket (mode 0600) serves lbctl on the same host.

The caller provides the content of /status, from a plain or a coroutine function. No endpoint modifies state.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import msgspec
from aiohttp import web
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder

from metallb_py.telemetry.http_listener import HttpListener, listen
from metallb_py.telemetry.log import get_logger
from metallb_py.telemetry.tls import ServerCertificate, TlsOptions
from metallb_py.telemetry.unix import short_path

Authorize = Callable[[str, str, str], Awaitable[HTTPStatus]]
"""Checks a token, path and verb (get or post): OK, UNAUTHORIZED, FORBIDDEN, or SERVICE_UNAVAILABLE if the API server is
down."""
ProbeHandler = Callable[[bytes], Awaitable[tuple[HTTPStatus, object]]]
"""Answers the body of a POST to /ask."""
PROBE_PATH: Final = "/ask"


class Listeners(msgspec.Struct, frozen=True, kw_only=True):
    """Where to listen. Port 0 or path None turns a listener off. Address None means all addresses."""

    metrics_port: int = 0
    health_port: int = 0
    health_address: str | None = None
    socket_path: Path | None = None
    cert_dir: Path | None = None
    tls: TlsOptions = msgspec.field(default_factory=TlsOptions)


class TelemetryServer:
    """All HTTP servers of one process; create it inside a running loop. `run` serves until it is cancelled.

    Raises:
        TlsError: at construction, when the certificate in cert_dir cannot be used.
        OSError: from run, when an address is taken; the message names it.
    """

    def __init__(
        self,
        listeners: Listeners,
        *,
        registry: CollectorRegistry,
        status: Callable[[], object],
        authorize: Authorize,
        ask: ProbeHandler | None = None,
        not_ready: Callable[[], str] = str,
    ) -> None:
        self.started = asyncio.Event()
        self._listeners = listeners
        self._registry = registry
        self._status = status
        self._authorize = authorize
        self._probe = ask
        self._not_ready = not_ready
        self._log = get_logger("server")
        self._certificate: ServerCertificate | None = None
        if listeners.metrics_port:
            self._certificate = ServerCertificate(listeners.tls, listeners.cert_dir, clock=asyncio.get_running_loop().time)
        self._making_certificate = asyncio.Lock()
        self._logged_problem = ""

    async def run(self) -> None:
        """Listen and answer until cancelled."""
        for note in self._listeners.tls.notes:
            self._log.warning("option_without_effect", detail=note)
        where = self._listeners
        with ExitStack() as stack:
            servers: list[tuple[HttpListener, socket.socket]] = []
            if where.health_port:
                health = stack.enter_context(listen("health", where.health_address, where.health_port))
                servers.append((HttpListener(self._health, self._log), health))
            if where.socket_path is not None:
                local = self._local_socket(where.socket_path)
                if local is not None:
                    stack.callback(where.socket_path.unlink, missing_ok=True)
                    servers.append((HttpListener(self._local, self._log), stack.enter_context(local)))
            if where.metrics_port:
                metrics = stack.enter_context(listen("metrics", None, where.metrics_port))
                servers.append((HttpListener(self._serve_authorized, self._log, context=self._context), metrics))
            async with asyncio.TaskGroup() as group:
                for server, listener in servers:
                    group.create_task(server.serve(listener), name="listener")
                self.started.set()

    async def _context(self) -> ssl.SSLContext:
        assert self._certificate is not None
        async with self._making_certificate:
            if not self._certificate.is_made:
                await asyncio.to_thread(self._certificate.context)
        context = self._certificate.context()
        if self._certificate.problem != self._logged_problem:
            self._logged_problem = self._certificate.problem
            if self._logged_problem:
                self._log.warning("certificate_not_reloaded", error=self._logged_problem)
        return context

    async def _health(self, request: web.BaseRequest, _body: bytes) -> web.StreamResponse:
        path = request.path.rstrip("/")
        if path not in {"/healthz", "/readyz"}:
            return _text(HTTPStatus.NOT_FOUND, "not found\n")
        reason = self._not_ready() if path == "/readyz" else ""
        if reason:
            return _text(HTTPStatus.SERVICE_UNAVAILABLE, f"{reason}\n")
        return _text(HTTPStatus.OK, "ok")

    async def _serve_authorized(self, request: web.BaseRequest, body: bytes) -> web.StreamResponse:
        error_response = self._check_route(request)
        if error_response is not None:
            return error_response
        scheme, _, token = request.headers.get("Authorization", "").partition(" ")
        if scheme.lower() != "bearer" or not token.strip() or not _is_utf8(token):
            return _denial(HTTPStatus.UNAUTHORIZED)
        verb = "post" if request.path == PROBE_PATH else "get"
        verdict = await self._authorize(token.strip(), request.path, verb)
        if verdict is not HTTPStatus.OK:
            return _denial(verdict)
        return await self._dispatch(request, body)

    async def _local(self, request: web.BaseRequest, body: bytes) -> web.StreamResponse:
        error_response = self._check_route(request)
        if error_response is not None:
            return error_response
        return await self._dispatch(request, body)

    def _check_route(self, request: web.BaseRequest) -> web.Response | None:
        """Return 404 or 405 for an unsupported path or method; otherwise None."""
        is_served_probe = request.path == PROBE_PATH and self._probe is not None
        if request.path not in {"/metrics", "/status"} and not is_served_probe:
            return _text(HTTPStatus.NOT_FOUND, "not found\n")
        methods = ("POST",) if request.path == PROBE_PATH else ("GET", "HEAD")
        if request.method not in methods:
            return _text(HTTPStatus.METHOD_NOT_ALLOWED, f"only {methods[0]}\n", {"Allow": ", ".join(methods)})
        return None

    async def _dispatch(self, request: web.BaseRequest, body: bytes) -> web.StreamResponse:
        if request.path == "/metrics":
            return self._metrics(request)
        if request.path == "/status":
            document = self._status()
            if isinstance(document, Awaitable):
                document = await document
            return web.Response(body=encode_status(document), content_type="application/json")
        assert self._probe is not None
        status, answer = await self._probe(body)
        return web.Response(status=status.value, body=encode_status(answer), content_type="application/json")

    def _metrics(self, request: web.BaseRequest) -> web.Response:
        encode, content_type = choose_encoder(request.headers.get("Accept", ""))
        return web.Response(body=encode(self._registry), headers={"Content-Type": content_type})

    def _local_socket(self, path: Path) -> socket.socket | None:
        """Return a listening socket at this path for root only; log why and return None when that fails."""
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            if path.is_socket():
                if _is_served(path):
                    self._log.warning(
                        "status_socket_taken", path=str(path), remedy="another process serves it; set --status-socket"
                    )
                    return None
                path.unlink()  # Left by a process that was killed.
            local = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            mask = os.umask(0o177)  # So that the socket never exists with a wider mode.
            try:
                with short_path(path) as short:
                    local.bind(short)
            finally:
                os.umask(mask)
            local.listen()
            local.setblocking(False)
        except OSError as error:
            self._log.warning("status_socket_off", path=str(path), error=str(error))
            return None
        return local


def encode_status(status: object) -> bytes:
    """Return any of our values as JSON; equal values give equal bytes."""
    return msgspec.json.encode(status, enc_hook=_to_json, order="sorted")


def _to_json(value: object) -> object:
    return dict(value) if isinstance(value, Mapping) else str(value)


def _is_served(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
        try:
            with short_path(path) as short:
                probe.connect(short)
        except BlockingIOError:  # A process listens there, but is busy or stopped.
            return True
        except OSError:
            return False
        return True


def _text(status: HTTPStatus, text: str, headers: Mapping[str, str] | None = None) -> web.Response:
    return web.Response(status=status.value, text=text, headers=headers)


_DENIAL_MESSAGES: Final[Mapping[HTTPStatus, str]] = {
    HTTPStatus.UNAUTHORIZED: "a valid bearer token is required\n",
    HTTPStatus.FORBIDDEN: "this token has no RBAC permission for this path\n",
    HTTPStatus.SERVICE_UNAVAILABLE: "cannot verify the token: the API server is unavailable\n",
}


def _is_utf8(header: str) -> bool:
    """Return whether a header was UTF-8. Other bytes appear as lone surrogates, which a TokenReview cannot carry."""
    try:
        header.encode()
    except UnicodeEncodeError:
        return False
    return True


def _denial(status: HTTPStatus) -> web.Response:
    headers: dict[str, Any] = {"WWW-Authenticate": "Bearer"} if status is HTTPStatus.UNAUTHORIZED else {}
    return _text(status, _DENIAL_MESSAGES.get(status, f"{status.phrase}\n"), headers)
