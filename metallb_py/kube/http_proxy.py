"""Selects the HTTP proxy from the environment as Go does, to match kubectl. Pure.

HTTPS_PROXY applies to https and HTTP_PROXY to http. NO_PROXY lists IPs, CIDRs and domains (including subdomains), with optional
ports. Loopback addresses are never proxied.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final
from urllib.parse import urlsplit

_PORTS: Final = {"http": 80, "https": 443}


def proxy_for(server: str, environment: Mapping[str, str]) -> tuple[str, str]:
    """Return the name of the variable with the proxy for a server's URL, and the proxy's URL; both empty if there is none."""
    parts = urlsplit(server)
    name = f"{parts.scheme.upper()}_PROXY"
    if not environment.get(name):
        name = name.lower()
    proxy = environment.get(name, "")
    exceptions = environment.get("NO_PROXY") or environment.get("no_proxy", "")
    host = parts.hostname or ""
    port = parts.port or _PORTS.get(parts.scheme, 0)
    if not proxy or _bypasses_proxy(host, port, exceptions):
        return "", ""
    url = proxy if "://" in proxy else f"http://{proxy}"
    return name, url


def _bypasses_proxy(host: str, port: int, exceptions: str) -> bool:
    address = _address(host)
    is_loopback = address is not None and address.is_loopback
    if host == "localhost" or is_loopback:
        return True
    return any(_exempts(entry.strip(), host, port) for entry in exceptions.lower().split(","))


def _exempts(entry: str, host: str, port: int) -> bool:
    """Return whether an entry of NO_PROXY covers a server."""
    address = _address(host)
    in_cidr = address is not None and _within(address, entry)
    if entry == "*" or in_cidr:
        return True
    name, entry_port = _split(entry)
    if not name or entry_port not in {"", str(port)}:
        return False
    if address is not None:
        return _address(name) == address
    domain = name.removeprefix("*").removeprefix(".")
    return host == name or host.endswith(f".{domain}")


def _split(text: str) -> tuple[str, str]:
    """Return host and port of an entry; an IPv6 address needs brackets if a port follows."""
    name, colon, port = text.rpartition(":")
    is_bare_ipv6 = ":" in name and not name.endswith("]")
    if colon and not is_bare_ipv6:
        return name.strip("[]"), port
    return text.strip("[]"), ""


def _within(address: IPv4Address | IPv6Address, text: str) -> bool:
    try:
        return "/" in text and address in ip_network(text, strict=False)
    except ValueError:
        return False


def _address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
