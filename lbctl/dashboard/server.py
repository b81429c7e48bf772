"""The dashboard's HTTP server, on 127.0.0.1.

Other users of this host can reach 127.0.0.1 too, so the URL contains a random token that only the terminal shows. To prevent
DNS rebinding, requests for any host name but localhost and its IP addresses are rejected.
"""

from __future__ import annotations

import contextlib
import hmac
import threading
import time
from contextvars import copy_context
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

from lbctl.dashboard.page import Reading, asset, page

ASSETS: Final = {"style.css": "text/css", "live.js": "text/javascript"}
HOSTS: Final = ("127.0.0.1", "localhost", "[::1]")
HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'"
    ),
    "Cache-Control": "no-store",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}


class DashboardServer(ThreadingHTTPServer):
    """Serves the dashboard under /`token`/; all other paths return 404."""

    daemon_threads = True

    def __init__(self, port: int, token: str, reading: Reading) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.token = token
        self.reading = reading
        self._context = copy_context()  # It has the user's choice of cluster, which a request's thread would not inherit.
        self._requested = threading.Event()

    @property
    def url(self) -> str:
        """The URL of the page."""
        return f"http://127.0.0.1:{self.server_port}/{self.token}/"

    def wait_for_viewer(self) -> None:
        """Return once a file has been requested since the last call. An open page requests one every second."""
        self._requested.wait()
        self._requested.clear()

    def file(self, name: str) -> tuple[str, str] | None:
        """Return a file's media type and content. Browsers poll `revision`, and fetch the page when that changes."""
        self._requested.set()
        if name == "revision":
            return "text/plain", self.reading.revision
        if name in ASSETS:
            return ASSETS[name], asset(name)
        if name:
            return None
        return "text/html", self._context.copy().run(page, self.reading, time.time())


class _Handler(BaseHTTPRequestHandler):
    server: DashboardServer
    timeout = 30
    protocol_version = "HTTP/1.1"

    def handle(self) -> None:
        """Serve a connection, which a browser may drop at any time."""
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        """Serve the file at /TOKEN/NAME."""
        host_header = self.headers.get("Host", "")
        without_port, _, _ = host_header.rpartition(":")
        host = without_port or host_header
        token, slash, name = self.path.removeprefix("/").partition("/")
        is_admitted = host in HOSTS and hmac.compare_digest(token.encode(), self.server.token.encode())
        file = self.server.file(name) if is_admitted else None
        if file is None:
            self._send(HTTPStatus.NOT_FOUND, "text/plain", "not found; open the full URL that lbctl printed\n")
        elif not slash:  # The page's links are relative.
            self._send(HTTPStatus.FOUND, "text/plain", "", Location=f"/{token}/")
        else:
            self._send(HTTPStatus.OK, *file)

    def _send(self, status: HTTPStatus, kind: str, text: str, **headers: str) -> None:
        body = text.encode("utf-8", "replace")
        self.send_response(status)
        for name, value in (HEADERS | headers).items():
            self.send_header(name, value)
        self.send_header("Content-Type", f"{kind}; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the base class's name
        """Log no requests: the terminal shows only the URL."""
