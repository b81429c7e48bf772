"""Resolves a name and sends one HTTP request, as a client would, but through no proxy and without following a redirect.

It uses plain streams, because an HTTP library does not tell at which step a request timed out.
"""

from __future__ import annotations

import asyncio
import email
import re
import socket
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from lbctl.facts import interruptible
from lbctl.routes.url import Url, ip_of

ADDRESSES_MAX: Final = 3
_PROXY_HEADER: Final = b"PROXY UNKNOWN\r\n"
"""A valid header of the PROXY protocol that claims no source IP."""
_NOT_UNDERSTOOD: Final = frozenset({None, 400})
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] (\d{3})\b")
_DEFAULT_CERTIFICATES: Final = (b"TRAEFIK DEFAULT CERT", b"Kubernetes Ingress Controller Fake Certificate")
_UNKNOWN_ISSUER: Final = frozenset({2, 18, 19, 20, 21})
"""OpenSSL's verification errors for a chain that ends at no trusted CA."""


class Phase(StrEnum):
    """The last step that a request began."""

    CONNECT = "connect"
    TLS = "TLS"
    RESPONSE = "response"


@dataclass(frozen=True, slots=True)
class Exchange:
    """What became of a request to one IP. It has either a `status` or an `error`."""

    address: str
    phase: Phase
    error: str = ""
    timed_out: bool = False
    status: int | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    certificate_problem: str = ""
    only_untrusted: bool = False
    """Whether the certificate's only problem is a CA that this machine does not know."""
    needs_proxy_header: bool = False


def resolve(host: str) -> tuple[str, ...]:
    """Return the IPs of a host, in the order in which this machine tries them."""
    if ip := ip_of(host):
        return (str(ip),)
    try:
        answers = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return ()
    return tuple(dict.fromkeys(str(address[0]) for *_, address in answers))


def send(url: Url, addresses: Sequence[str], timeout_s: float) -> Exchange:
    """Send a GET to the first of these IPs that accepts a connection. Each step may take `timeout_s`."""
    failures = []
    for address in addresses[:ADDRESSES_MAX]:
        exchange = interruptible.run(_Client(url, address, timeout_s).get())
        if exchange.phase is not Phase.CONNECT:
            return exchange
        failures.append(exchange)
    return failures[0]


def needs_proxy_header(url: Url, failed: Exchange, timeout_s: float) -> bool:
    """Return whether a request that the server has not understood is answered after a header of the PROXY protocol."""
    if failed.phase is Phase.CONNECT or failed.timed_out or failed.status not in _NOT_UNDERSTOOD:
        return False
    again = interruptible.run(_Client(url, failed.address, timeout_s, _PROXY_HEADER).get())
    return again.status not in _NOT_UNDERSTOOD


class _Client:
    """Sends one request. After a bad certificate it connects again, so that the status is known too."""

    def __init__(self, url: Url, address: str, timeout_s: float, preface: bytes = b"") -> None:
        self._url = url
        self._preface = preface
        self._timeout_s = timeout_s
        self._exchange = Exchange(address, Phase.CONNECT)
        self._writers: list[asyncio.StreamWriter] = []

    async def get(self) -> Exchange:
        try:
            reader, writer = await (self._secure() if self._url.scheme == "https" else self._connect(None))
            self._exchange = replace(self._exchange, phase=Phase.RESPONSE)
            lines = (f"GET {self._url.target} HTTP/1.1", f"Host: {self._url.authority}", "User-Agent: lbctl", "Accept: */*")
            writer.write("\r\n".join((*lines, "Connection: close", "", "")).encode())
            async with asyncio.timeout(self._timeout_s):
                return await self._response(reader)
        except TimeoutError:
            return replace(self._exchange, error=f"no answer within {self._timeout_s:g} s", timed_out=True)
        except ssl.SSLError as error:
            return replace(self._exchange, error=str(error.reason).replace("_", " ").lower())
        except ConnectionRefusedError:
            return replace(self._exchange, error="the connection is refused")
        except ConnectionError, EOFError:
            return replace(self._exchange, error="the server closes the connection")
        except ValueError, asyncio.LimitOverrunError:
            return replace(self._exchange, error="the answer is not HTTP")
        except OSError:
            return replace(self._exchange, error="the IP is unreachable")
        finally:
            for opened in self._writers:
                opened.transport.abort()

    async def _connect(self, context: ssl.SSLContext | None) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        async with asyncio.timeout(self._timeout_s):
            reader, writer = await asyncio.open_connection(self._exchange.address, self._url.port)
        self._writers.append(writer)
        writer.write(self._preface)
        if context is not None:
            self._exchange = replace(self._exchange, phase=Phase.TLS)
            async with asyncio.timeout(self._timeout_s):
                await writer.start_tls(context, server_hostname=self._url.host)
        return reader, writer

    async def _secure(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        verifying = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # The default context of Python 3.13 is stricter than browsers.
        verifying.load_default_certs()
        try:
            return await self._connect(verifying)
        except ssl.SSLCertVerificationError as error:
            problem = error.verify_message
            untrusted = error.verify_code in _UNKNOWN_ISSUER
        trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        trusting.check_hostname = False
        trusting.verify_mode = ssl.CERT_NONE
        reader, writer = await self._connect(trusting)
        if untrusted:
            certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
            if worse := await self._problem_if_trusted(certificate):
                problem = worse
                untrusted = False
        self._exchange = replace(self._exchange, certificate_problem=problem.rstrip("."), only_untrusted=untrusted)
        return reader, writer

    async def _problem_if_trusted(self, certificate: bytes) -> str:
        """Return what else is wrong with a certificate of an unknown CA, at which OpenSSL stops checking."""
        if any(name in certificate for name in _DEFAULT_CERTIFICATES):
            return f"the controller shows its default certificate, so it has none for {self._url.host}"
        pinned = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        pinned.load_verify_locations(cadata=certificate)
        pinned.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        try:
            await self._connect(pinned)
        except ssl.SSLCertVerificationError as error:
            return "" if error.verify_code in _UNKNOWN_ISSUER else error.verify_message
        return ""

    async def _response(self, reader: asyncio.StreamReader) -> Exchange:
        while True:
            status_line = await reader.readuntil(b"\r")
            parsed = _STATUS_LINE.match(status_line)
            if parsed is None:
                raise ValueError(status_line)
            head = await reader.readuntil(b"\n\r\n")
            status = int(parsed[1])
            if status >= 200:  # Others are interim responses.
                headers = {name.lower(): str(value) for name, value in email.message_from_bytes(head[1:]).items()}
                return replace(self._exchange, status=status, headers=headers)
