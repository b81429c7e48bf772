"""Reads the /status of the controller and the speakers in a lab, from the Unix sockets in the Pods' directories.

Stale sockets are skipped.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

import aiohttp
import msgspec

from lab.paths import Paths
from metallb_py.telemetry.unix import short_path
from speaker.decide.health import Check
from speaker.health import status as health_status

DAEMONS = ("controller", "speaker")
TIMEOUT = aiohttp.ClientTimeout(total=2.0)


async def statuses(paths: Paths) -> list[dict[str, Any]]:
    """Return the /status document of every daemon that answers."""
    folders = (paths.pods, *paths.hosts.glob("*/lib/kubelet/pods"))
    answers = [await _read(path) for folder in folders for path in sockets_below(folder)]
    return [status for status in answers if status is not None]


async def status_below(directory: Path) -> dict[str, Any] | None:
    """Return the /status document of the daemon whose socket is in a Pod's directory; None if none answers."""
    for path in sockets_below(directory):
        if (status := await _read(path)) is not None:
            return status
    return None


def sockets_below(directory: Path) -> list[Path]:
    """Return the status sockets, without those of the speakers' ExaBGP spawners. Pods may disappear meanwhile."""
    names = {f"{name}.sock" for name in DAEMONS}
    return sorted(Path(folder, name) for folder, _, files in os.walk(directory) for name in names & set(files))


async def _read(path: Path) -> dict[str, Any] | None:
    try:
        with short_path(path) as short:
            async with (
                aiohttp.UnixConnector(short) as connector,
                aiohttp.ClientSession(connector=connector, timeout=TIMEOUT) as session,
                session.get("http://localhost/status") as answer,
            ):
                document: dict[str, Any] = msgspec.json.decode(await answer.read())
                return document
    except aiohttp.ClientError, TimeoutError, OSError, msgspec.DecodeError:
        return None


def settled_owner(found: Sequence[dict[str, Any]], service: str, nodes: frozenset[str]) -> str | None:
    """Return the node that announces a Service, once all these speakers know each other and agree; else None. Pure."""
    announcing = (_announcers(found, nodes) or {}).get(service, [])
    return announcing[0] if len(announcing) == 1 else None


def converged(found: Sequence[dict[str, Any]], nodes: frozenset[str]) -> bool:
    """Return whether the speakers all see each other, every Service has one owner, and no decision is pending."""
    announcing = _announcers(found, nodes)
    busy = any(status["plan"]["pending"] or status["plan"]["handover"] for status in found if status["component"] == "speaker")
    return announcing is not None and not busy and all(len(owners) == 1 for owners in announcing.values())


def shared_by(documents: Sequence[dict[str, Any]], ip: str, nodes: Collection[str]) -> bool:
    """Return whether the speakers of these nodes all report that exactly they hold the shares of an IP."""
    servers = {}
    for status in documents:
        if status["component"] == "speaker":
            shares = status.get("direct_server_return", {}).get("shares", {})
            servers[status["node"]] = set(shares.get(ip, ()))
    return all(servers.get(node) == set(nodes) for node in nodes)


def _announcers(documents: Sequence[dict[str, Any]], nodes: frozenset[str]) -> dict[str, list[str]] | None:
    """Return the nodes that claim to announce each Service, once the speakers of all these nodes know each other; else None."""
    speakers = {status["node"]: status for status in documents if status.get("component") == "speaker"}
    if not nodes <= speakers.keys():
        return None
    announcing: dict[str, list[str]] = {}
    for node in sorted(nodes):
        known = {member["name"] for member in speakers[node]["gossip"]["members"] or () if member["state"] == "alive"}
        if known != nodes or _awaits_kube_proxy(speakers[node], nodes):
            return None
        for service, decision in speakers[node]["plan"]["services"].items():
            announcing.setdefault(service, []).extend([node] if decision["announcing"] else [])
    return announcing


def _awaits_kube_proxy(status: dict[str, Any], nodes: frozenset[str]) -> bool:
    """Return whether a speaker passes over a node that has just booted. That node is about to take its IPs back."""
    health = health_status.read(status)
    return any(fault.check is Check.KUBE_PROXY_STARTING for node in health if node in nodes for fault in health[node].faults)
