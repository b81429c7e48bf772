"""The URL of a request. Pure."""

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final
from urllib.parse import quote, urlsplit

from config.model import IPAddress
from config.text import quoted
from lbctl.options import CommandError

DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_HOST: Final = re.compile(r"[a-z0-9_.:-]{1,253}")
_UNESCAPED: Final = "/?%:@!$&'()*+,;="


@dataclass(frozen=True, slots=True)
class Url:
    """An HTTP or HTTPS URL."""

    scheme: str
    host: str
    port: int
    path: str = "/"
    query: str = ""

    @property
    def authority(self) -> str:
        """The value of the Host header."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == DEFAULT_PORTS[self.scheme] else f"{host}:{self.port}"

    @property
    def target(self) -> str:
        """The path and query, as the request line has them."""
        return quote(f"{self.path}?{self.query}" if self.query else self.path, safe=_UNESCAPED)

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}{self.target}"


def parse_url(text: str) -> Url:
    """Parse a URL from the command line.

    Raises:
        CommandError: it is not a valid HTTP or HTTPS URL.
    """
    invalid = CommandError(f"invalid URL {quoted(text)}; write it as http://HOST[:PORT]/PATH, or with https")
    try:
        parts = urlsplit(text)
        if parts.username is not None:
            raise CommandError("lbctl sends no credentials; remove the user and password from the URL")
        port = parts.port
        name = parts.hostname or ""
        host = name.removesuffix(".").encode("idna").decode()
    except ValueError as error:
        raise invalid from error
    if parts.scheme not in DEFAULT_PORTS or not _HOST.fullmatch(host) or port == 0 or not text.isprintable():
        raise invalid
    return Url(parts.scheme, host, port or DEFAULT_PORTS[parts.scheme], parts.path or "/", parts.query)


def ip_of(host: str) -> IPAddress | None:
    """Return a host as an IP; None for a name."""
    try:
        return ip_address(host)
    except ValueError:
        return None


def is_loopback(host: str) -> bool:
    """Return whether a host means the machine itself."""
    ip = ip_of(host)
    return host == "localhost" if ip is None else ip.is_loopback
