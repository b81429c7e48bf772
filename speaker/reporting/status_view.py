"""Converts a speaker's world and decisions to JSON values for /status. reconcile.py combines them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from config.model import IPAddress, NodeName
from speaker.decide import election, interfaces
from speaker.decide.plan import Decision
from speaker.decide.world import World
from speaker.layer2.defense import Conflict

V = TypeVar("V")


def by_family(address: IPAddress) -> tuple[int, int]:
    """Return a sort key for addresses: IPv4 first, then as numbers."""
    return address.version, int(address)


def by_address(values: Mapping[IPAddress, V], render: Callable[[V], object]) -> Mapping[str, object]:
    """Return a JSON object keyed by IP, in address order."""
    return {str(address): render(values[address]) for address in sorted(values, key=by_family)}


def world_summary(world: World) -> Mapping[str, Any]:
    """Return the eligibility of each node, and the state of this node's interfaces."""
    verdicts = election.cluster_index(world.cluster).verdicts
    return {
        "nodes": {
            name: {"candidate": verdict is election.ELIGIBLE, "detail": getattr(verdict, "detail", "")}
            for name, verdict in verdicts.items()
        },
        "links": [
            {
                "name": link.name,
                "mac": link.mac.hex(":"),
                "usable": (why := interfaces.unusable_reason(link)) is None,
                "detail": why or "",
            }
            for link in world.links
        ],
    }


def decision(one: Decision) -> Mapping[str, Any]:
    """Return the node that announces a Service, and the reason."""
    return {
        "addresses": [str(address) for address in one.addresses],
        "announcing": one.announce is not None,
        "interfaces": sorted(one.announce.interfaces) if one.announce is not None else [],
        "winner": one.winner,
        "ranking": list(one.ranking),
        "reason": one.reason.value,
        "sentence": one.reason.sentence,
        "detail": one.detail,
    }


def claims(found: Mapping[bytes, Conflict], speakers: Mapping[bytes, NodeName], now: float) -> list[Mapping[str, Any]]:
    """Return the hosts that claim an IP of this node."""
    return [
        {
            "mac": mac.hex(":"),
            "interface": one.interface,
            "speaker": speakers.get(mac),
            "foreign": one.foreign and mac not in speakers,
            "count": one.count,
            "seconds_ago": round(now - one.last_s, 1),
        }
        for mac, one in found.items()
    ]
