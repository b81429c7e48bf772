"""Tests one IP from this machine: its route, the neighbor cache, TCP and UDP ports, and ARP or NDP. It sends to no other IP."""

from __future__ import annotations

import json
import logging
import os
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from typing import Any, Final

from config.model import IPAddress
from lbctl.client_probe.model import Datagrams, Icmp, IcmpError, Neighbor, Observation, Outcome, Path, Route

PORTS_MAX: Final = 32
CONNECTIONS_MAX: Final = 500
"""For all ports of an IP together."""
PARALLEL_MAX: Final = 96
START_GAP_S: Final = 0.005  # A burst would overflow a small server's listen backlog.
COMMAND_TIMEOUT_S: Final = 30.0
DATAGRAMS: Final = 3
"""For each UDP port. Linux limits ICMP errors to a burst of six."""
_DNS_QUERY: Final = bytes.fromhex("6c62 0000 0001 0000 0000 0000 00 0002 0001")
"""Asks for the NS records of the root, without recursion. A DNS server ignores an empty datagram, but replies to this."""
_FIN_WAIT1: Final = 4  # Linux's TCP state while our FIN is not acknowledged. The state is the first byte of TCP_INFO.
_RECVERR: Final = {4: (0, 11), 6: (41, 25)}
"""The level and number of Linux's IP_RECVERR and IPV6_RECVERR, which Python names only on Linux."""


def observe(address: IPAddress, wanted: Mapping[int, int], timeout_s: float, udp_ports: Sequence[int]) -> Observation:
    """Run all tests that are possible here. `wanted` is the number of connections for each TCP port.

    ARP or NDP comes last, because its replies repair a stale neighbor entry.
    """
    try:
        route = _route(address)
    except OSError, ValueError, LookupError, subprocess.SubprocessError:
        missing = "the route, the neighbor cache and ARP or NDP: they need Linux and the `ip` command of iproute2"
        seen = _try_ports(address, wanted, timeout_s, udp_ports)
        return replace(seen, skipped=(*seen.skipped, missing))
    if route.path is Path.NONE:
        return Observation(address, route)
    if route.path is not Path.ON_LINK:
        return replace(_try_ports(address, wanted, timeout_s, udp_ports), route=route)
    neighbor = _neighbor(address, route)
    seen = _try_ports(address, wanted, timeout_s, udp_ports)
    if not neighbor.mac:
        neighbor = _neighbor(address, route)  # The connections may have resolved it.
    seen = replace(seen, route=route, neighbor=neighbor)
    replies = _replies(address, route, timeout_s / 2)
    if isinstance(replies, str):
        return replace(seen, skipped=(*seen.skipped, f"who answers ARP or NDP: {replies}"))
    return replace(seen, replies=replies)


def _try_ports(address: IPAddress, wanted: Mapping[int, int], timeout_s: float, udp_ports: Sequence[int]) -> Observation:
    """Try TCP and UDP at the same time, so that silence costs only one timeout."""
    with ThreadPoolExecutor(PORTS_MAX * DATAGRAMS) as pool:
        sending = {}
        for port in udp_ports[:PORTS_MAX]:
            sending[port] = [pool.submit(_send_once, address, port, timeout_s) for _ in range(DATAGRAMS)]
        seen = connect(address, wanted, timeout_s)
    udp = {}
    for port, futures in sending.items():
        results = [future.result() for future in futures]
        errors = [error for _, error in results if error is not None]
        udp[port] = Datagrams(tuple(outcome for outcome, _ in results), errors[0] if errors else None)
    return replace(seen, udp=udp)


def _send_once(address: IPAddress, port: int, timeout_s: float) -> tuple[Outcome, IcmpError | None]:
    """Send one datagram from a new source port, and wait for a reply or an ICMP error."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    with socket.socket(family, socket.SOCK_DGRAM) as flow:
        if sys.platform == "linux":
            flow.setsockopt(*_RECVERR[address.version], 1)
        flow.settimeout(timeout_s)
        try:
            flow.connect((str(address), port))
            flow.send(_DNS_QUERY if port == 53 else b"")
            flow.recv(1 << 16)
        except TimeoutError:
            return Outcome.SILENT, None
        except OSError as error:
            return _failure(flow, error, address)
        return Outcome.ACCEPTED, None


def _failure(connection: socket.socket, error: OSError, address: IPAddress) -> tuple[Outcome, IcmpError | None]:
    outcome = Outcome.REFUSED if isinstance(error, ConnectionError) else Outcome.UNREACHABLE
    icmp_error = _icmp_error(connection, address.version) if sys.platform == "linux" else None
    return outcome, icmp_error


def connect(address: IPAddress, wanted: Mapping[int, int], timeout_s: float) -> Observation:
    """Open and close connections to all ports at once, without sending data. A port that has timed out gets no more."""
    outcomes: dict[int, list[Outcome]] = {port: [] for port in list(wanted)[:PORTS_MAX]}
    errors: dict[int, IcmpError] = {}

    def attempt(index: int, port: int) -> None:
        if index < PARALLEL_MAX:  # The later ones wait for a free thread anyway.
            time.sleep(index * START_GAP_S)
        if {Outcome.SILENT, Outcome.STALLED}.isdisjoint(outcomes[port]):
            outcome, error = _connect_once(address, port, timeout_s)
            outcomes[port].append(outcome)
            if error is not None:
                errors[port] = error

    in_turn = [port for turn in range(CONNECTIONS_MAX) for port in outcomes if turn < wanted[port]]
    with ThreadPoolExecutor(PARALLEL_MAX) as pool:
        list(pool.map(attempt, range(CONNECTIONS_MAX), in_turn))
    skipped: tuple[str, ...] = ()
    if len(wanted) > PORTS_MAX:
        skipped = (f"{len(wanted) - PORTS_MAX} more TCP ports: choose them with --port",)
    return Observation(address, ports={port: tuple(outcomes[port]) for port in outcomes}, skipped=skipped, icmp_errors=errors)


def _connect_once(address: IPAddress, port: int, timeout_s: float) -> tuple[Outcome, IcmpError | None]:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    with socket.socket(family) as connection:
        if sys.platform == "linux":
            connection.setsockopt(*_RECVERR[address.version], 1)
        connection.settimeout(timeout_s)
        try:
            connection.connect((str(address), port))
        except TimeoutError:
            return Outcome.SILENT, None
        except OSError as error:
            return _failure(connection, error, address)
        outcome = _close(connection, timeout_s) if sys.platform == "linux" else Outcome.ACCEPTED
        return outcome, None


def _close(connection: socket.socket, timeout_s: float) -> Outcome:
    """Send a FIN, and wait for the peer's kernel to acknowledge it: a stateful firewall may pass only the SYN."""
    deadline = time.monotonic() + timeout_s
    with suppress(OSError):  # A reset is an answer too.
        connection.shutdown(socket.SHUT_WR)
        while connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == _FIN_WAIT1:
            if time.monotonic() > deadline:
                return Outcome.STALLED
            time.sleep(0.01)
    return Outcome.ACCEPTED


def _icmp_error(connection: socket.socket, version: int) -> IcmpError | None:
    """Read the socket's error queue: a struct sock_extended_err of 16 bytes, then the sender's sockaddr. See ip(7)."""
    connection.setblocking(False)
    try:
        _, [(_, _, report)], _, _ = connection.recvmsg(1, 512, socket.MSG_ERRQUEUE)
    except OSError, ValueError:
        return None
    sender = str(ip_address(report[20:24] if version == 4 else report[24:40]))
    icmp_type, icmp_code = report[5:7]  # The fields ee_type and ee_code.
    match version, icmp_type, icmp_code:
        case (4, 3, 3) | (6, 1, 4):
            return IcmpError(sender, Icmp.PORT_UNREACHABLE)
        case (4, 3, 9 | 10 | 13) | (6, 1, 1 | 5):
            return IcmpError(sender, Icmp.PROHIBITED)
        case (4, 11, _) | (6, 3, _):
            return IcmpError(sender, Icmp.TIME_EXCEEDED)
    return IcmpError(sender, Icmp.UNREACHABLE)


def _ip(*words: str) -> list[dict[str, Any]]:
    if sys.platform != "linux":
        raise OSError("iproute2 needs Linux")
    environment = {"PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"}
    done = subprocess.run(["ip", "-json", *words], capture_output=True, check=True, timeout=COMMAND_TIMEOUT_S, env=environment)
    return list(json.loads(done.stdout))


def _route(address: IPAddress) -> Route:
    try:
        chosen = _ip("route", "get", str(address))[0]
    except subprocess.CalledProcessError as error:
        if b"RTNETLINK answers" not in error.stderr:
            raise
        return Route(Path.NONE)
    interface = chosen["dev"]
    source = chosen.get("prefsrc", "")
    gateway = chosen.get("gateway") or chosen.get("via", {}).get("host", "")
    entry = _ip("route", "get", "fibmatch", str(address))[0]
    if chosen.get("type") == "local":
        return Route(Path.LOCAL, entry["dev"], source)
    if not source or chosen.get("type") == "broadcast":
        return Route(Path.NONE)
    tunnel = "NOARP" in _ip("link", "show", "dev", interface)[0]["flags"]
    routed = gateway or tunnel
    return Route(Path.ROUTED if routed else Path.ON_LINK, interface, source, gateway, entry["dst"])


def _neighbor(address: IPAddress, route: Route) -> Neighbor:
    entries = _ip("neighbour", "show", "to", str(address), "dev", route.interface)
    if not entries:
        return Neighbor()
    entry = entries[0]
    return Neighbor(entry.get("lladdr", ""), " ".join(entry.get("state", ())))


def _replies(address: IPAddress, route: Route, timeout_s: float) -> tuple[str, ...] | str:
    """Return who answers ARP or NDP, or why that cannot be tested."""
    logging.getLogger("scapy").setLevel(logging.ERROR)
    try:
        from lbctl.client_probe import resolve  # noqa: PLC0415 - scapy is optional

        return resolve.replies(address, route, timeout_s)
    except ImportError:
        return "scapy is missing; install lbctl with `pipx install '.[probe]'`"
    except PermissionError:
        return "that needs root or CAP_NET_RAW"
    except OSError as error:
        return str(error)
