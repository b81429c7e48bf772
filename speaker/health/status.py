"""Node health in a speaker's /status, and how lbctl reads it back."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import ip_interface
from typing import Any

import msgspec

from config.model import NodeName
from speaker.decide.health import IGNORED, Fault, Health, NodeHealth, Rules
from speaker.health.datapath import Path


def write(health: Health) -> Mapping[str, Any]:
    """Return the health of each node; empty while elections ignore it."""
    return {
        node: {
            "faults": [{**msgspec.structs.asdict(fault), "message": str(fault)} for fault in one.faults],
            "addresses": [str(address) for address in one.addresses],
            "bgp": one.bgp,
            "stand_in": one.stand_in,
            "peers_down": list(one.peers_down),
            "rules": int(one.rules),
        }
        for node, one in sorted(health.items())
    }


def write_probes(paths: Iterable[tuple[str, NodeName, Path]], *, ever_answered: bool) -> Mapping[str, Any]:
    """Return the state of the probes that this speaker sends. `ever_answered` shows that its SYNs can leave the node."""
    return {
        "ever_answered": ever_answered,
        "paths": [
            {"node": node, "network": scope, "state": one.state.value, "passes": one.passes} for scope, node, one in paths
        ],
    }


def read(status: Mapping[str, Any]) -> Health:
    """Return the health in a speaker's /status; IGNORED if there is none that this release understands."""
    try:
        return {
            NodeName(node): NodeHealth(
                tuple(msgspec.convert([fault[name] for name in Fault.__struct_fields__], Fault) for fault in one["faults"]),
                tuple(map(ip_interface, one["addresses"])),
                one["bgp"],
                one["stand_in"],
                tuple(one.get("peers_down", ())),
                one.get("rules", Rules.FIRST),
            )
            for node, one in status["health"].items()
        }
    except (KeyError, ValueError, msgspec.ValidationError):
        return IGNORED
