"""Tests one IP from this machine: its route, the neighbor cache, TCP ports, and ARP or NDP. It sends to no other IP."""

from __future__ import annotations

import errno
import json
import logging
import os
import socket
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from cli.client_probe.model import Neighbor, Observation, Outcome, Path, Route
from config.model import IPAddress

ATTEMPTS: Final = 3
"""Connections to each port. They may reach different endpoints."""
PORTS_MAX: Final = 32
COMMAND_TIMEOUT_S: Final = 30.0


def observe(address: IPAddress, ports: Sequence[int], timeout_s: float) -> Observation:
    """Run all tests that are possible here. ARP or NDP comes last, because its replies repair a stale neighbor entry."""
    skipped = [f"{len(ports) - PORTS_MAX} more TCP ports: choose them with --port"] if len(ports) > PORTS_MAX else []
    ports = ports[:PORTS_MAX]
    try:
        route = _route(address)
    except (OSError, ValueError, LookupError, subprocess.SubprocessError):
        skipped.append("the route, the neighbor cache and ARP or NDP: they need Linux and the `ip` command of iproute2")
        return Observation(address, ports=connect(address, ports, timeout_s), skipped=tuple(skipped))
    if route.path is Path.NONE:
        return Observation(address, route)
    if route.path is not Path.ON_LINK:
        return Observation(address, route, ports=connect(address, ports, timeout_s), skipped=tuple(skipped))
    neighbor = _neighbor(address, route)
    outcomes = connect(address, ports, timeout_s)
    if not neighbor.mac:
        neighbor = _neighbor(address, route)
    replies = _replies(address, route, timeout_s / 2)
    if isinstance(replies, str):
        return Observation(address, route, neighbor, None, outcomes, (*skipped, f"who answers ARP or NDP: {replies}"))
    return Observation(address, route, neighbor, replies, outcomes, tuple(skipped))


def connect(address: IPAddress, ports: Sequence[int], timeout_s: float) -> Mapping[int, tuple[Outcome, ...]]:
    """Open and close connections to all ports at once, without sending data."""

    def attempt(port: int) -> Outcome:
        try:
            socket.create_connection((str(address), port), timeout_s).close()
        except TimeoutError:
            return Outcome.SILENT
        except ConnectionError:
            return Outcome.REFUSED
        except OSError as error:
            if error.errno in {errno.EMFILE, errno.ENFILE}:
                raise
            return Outcome.UNREACHABLE
        return Outcome.ACCEPTED

    with ThreadPoolExecutor(ATTEMPTS * PORTS_MAX) as pool:
        started = {port: [pool.submit(attempt, port) for _ in range(ATTEMPTS)] for port in ports}
    return {port: tuple(one.result() for one in some) for port, some in started.items()}


def _ip(*words: str) -> list[dict[str, Any]]:
    environment = {"PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"}
    done = subprocess.run(["ip", "-json", *words], capture_output=True, check=True, timeout=COMMAND_TIMEOUT_S, env=environment)
    return list(json.loads(done.stdout))


def _route(address: IPAddress) -> Route:
    try:
        found = _ip("route", "get", str(address))[0]
    except subprocess.CalledProcessError as error:
        if b"RTNETLINK answers" not in error.stderr:
            raise
        return Route(Path.NONE)
    interface, source = found["dev"], found.get("prefsrc", "")
    gateway = found.get("gateway") or found.get("via", {}).get("host", "")
    if found.get("type") == "local":
        return Route(Path.LOCAL, interface, source)
    if not source or found.get("type") == "broadcast":
        return Route(Path.NONE)
    tunnel = "NOARP" in _ip("link", "show", "dev", interface)[0]["flags"]
    return Route(Path.ROUTED if gateway or tunnel else Path.ON_LINK, interface, source, gateway)


def _neighbor(address: IPAddress, route: Route) -> Neighbor:
    entries = _ip("neighbour", "show", "to", str(address), "dev", route.interface)
    return next((Neighbor(one.get("lladdr", ""), " ".join(one.get("state", ()))) for one in entries), Neighbor())


def _replies(address: IPAddress, route: Route, timeout_s: float) -> tuple[str, ...] | str:
    """Return who answers ARP or NDP, or why that cannot be tested."""
    logging.getLogger("scapy").setLevel(logging.ERROR)
    try:
        from cli.client_probe import resolve  # noqa: PLC0415 - scapy is optional

        return resolve.replies(address, route, timeout_s)
    except ImportError:
        return "scapy is missing; install lbctl with `pipx install '.[probe]'`"
    except PermissionError:
        return "that needs root or CAP_NET_RAW"
    except OSError as error:
        return str(error)
