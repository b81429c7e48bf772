"""Checks /readyz of this node's API server over loopback.

The connection is reused, because two TLS handshakes a second would cost more CPU than everything else. The server's certificate
is not verified, so that the process needs no file of the cluster.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import time
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Final, NamedTuple

from api_ip import certificate
from api_ip.heartbeat import Flaw
from api_ip.rank import Rank
from api_ip.reporting import Reporter
from api_ip.settings import Settings
from config.api_ip import Problem
from metallb_py.kernel import local_http

RECONNECT_S: Final = 60.0
"""A new connection picks up renewed credentials and certificates."""
_ALIVE: Final = frozenset({HTTPStatus.OK, HTTPStatus.UNAUTHORIZED, HTTPStatus.TOO_MANY_REQUESTS})
"""The answers to /readyz that count as ready. 403 is missing because a starting API server answers with it."""


class _Streams(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter


class ReadinessCheck:
    """A connection to the local API server."""

    def __init__(self, settings: Settings, reporter: Reporter, rank: Rank) -> None:
        self._settings = settings
        self._reporter = reporter
        self._rank = rank
        self._certificate = certificate.Certificate()
        self._first_mounts = self._mounts()
        self._streams: _Streams | None = None
        self._connected_at = 0.0
        self._authorization = b""

    async def ready(self) -> bool:
        """Check once, within the timeout, and report what is wrong."""
        try:
            async with asyncio.timeout(self._settings.timeout_s):
                status = await self._status()
        except OSError as error:
            self.close()
            failure = _describe(error)
        else:
            failure = "" if status in _ALIVE else f"/readyz answered {status}"
            unauthorized = status == HTTPStatus.UNAUTHORIZED
            self._reporter.problem(Problem.UNAUTHORIZED, "/readyz answered 401" if unauthorized else "")
        self._reporter.problem(Problem.NOT_READY, failure)
        self._reporter.status.api_server_ready = not failure
        self._judge_certificate()
        return not failure

    def needs_new_mounts(self) -> bool:
        """Return whether the credentials fail and their files were replaced on the node, which only a new container can see."""
        failing = self._reporter.status.problems.keys() & {Problem.UNAUTHORIZED, Problem.CREDENTIALS}
        if not failing or not self._first_mounts:
            return False
        return self._mounts() != self._first_mounts

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._streams is not None:
            self._streams.writer.transport.abort()
            self._streams = None

    def _mounts(self) -> list[bytes]:
        """Return the source of each credential that is a bind mount.

        It changes when that file is renamed or deleted (proc(5)).
        """
        with suppress(OSError):
            targets = {os.fsencode(os.path.realpath(file)) for file in self._settings.files}
            lines = Path("/proc/self/mountinfo").read_bytes().splitlines()
            mounts = [line.split() for line in lines]
            return [source for _, _, _, source, target, *_ in mounts if target in targets]
        return []

    def _judge_certificate(self) -> None:
        served = self._certificate
        now = time.strftime("%Y%m%d%H%M%S", time.gmtime())
        flaw = served.flaw(now)
        self._rank.on_certificate(flaw, served.cluster)
        missing_name = "" if served.names_ip else f"{self._settings.ip} is not a subject alternative name"
        self._reporter.problem(Problem.CERTIFICATE, missing_name)
        expired = flaw is Flaw.CERTIFICATE_EXPIRED
        self._reporter.problem(Problem.EXPIRED, served.validity() if expired else "")

    async def _status(self) -> int:
        recent = time.monotonic() < self._connected_at + RECONNECT_S
        if recent and self._streams is not None and not self._streams.reader.at_eof():
            try:
                return await self._request(self._streams)
            except OSError:
                pass  # A healthy server may close a connection too. Only a new one decides.
        self.close()
        ip = self._settings.ip
        loopback = "127.0.0.1" if ip.version == 4 else "::1"
        reader, writer = await asyncio.open_connection(loopback, self._settings.api_port, ssl=self._load_credentials())
        self._streams = _Streams(reader, writer)
        self._connected_at = time.monotonic()
        if tls := writer.get_extra_info("ssl_object"):
            der = tls.getpeercert(binary_form=True)
            self._certificate = certificate.read(der, ip)
        return await self._request(self._streams)

    async def _request(self, streams: _Streams) -> int:
        headers = b"User-Agent: metallb-py-api-ip\r\n" + self._authorization
        response = await local_http.get(streams.reader, streams.writer, "/readyz", headers)
        return response.status

    def _load_credentials(self) -> ssl.SSLContext:
        """Read the token and the client certificate. If that fails the check is anonymous, which is better than none."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        settings = self._settings
        self._authorization = b""
        failure = ""
        try:
            if settings.client_certificate:
                context.load_cert_chain(settings.client_certificate, settings.client_key or None, password="")
            if settings.token_file:
                content = Path(settings.token_file).read_bytes()
                token = b"".join(content.split())  # A line break would end the header.
                self._authorization = b"Authorization: Bearer %b\r\n" % token
        except OSError as error:
            failure = f"{', '.join(settings.files)}: {error.strerror}"
        self._reporter.problem(Problem.CREDENTIALS, failure)
        return context


def _describe(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return "/readyz timed out"
    return str(error) or type(error).__name__
