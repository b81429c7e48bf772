"""Node health in a speaker's /status, and how lbctl reads it back."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import ip_interface
from typing import Any

import msgspec

from config.model import NodeName
from speaker.decide.health import IGNORED, NO_RESTART, Fault, Health, NodeHealth, Restart, Rules, Stopping
from speaker.health.datapath.path import DataPath


def write(health: Health) -> Mapping[str, Any]:
    """Return the health of each node; empty while elections ignore it."""
    return {node: _write_node(node_health) for node, node_health in sorted(health.items())}


def _write_node(health: NodeHealth) -> dict[str, Any]:
    return {
        "faults": [{**msgspec.structs.asdict(fault), "message": str(fault)} for fault in health.faults],
        "addresses": [str(address) for address in health.addresses],
        "bgp": health.bgp,
        "stand_in": health.restart.stand_in,
        "peers_down": list(health.peers_down),
        "rules": int(health.rules),
    }


def write_probes(paths: Iterable[tuple[str, NodeName, DataPath]], *, ever_answered: bool) -> Mapping[str, Any]:
    """Return the state of the probes that this speaker sends. `ever_answered` shows that its SYNs can leave the node."""
    states = [{"node": node, "network": scope, "state": path.state.value, "passes": path.passes} for scope, node, path in paths]
    return {"ever_answered": ever_answered, "paths": states}


def read(status: Mapping[str, Any]) -> Health:
    """Return the health in a speaker's /status; IGNORED if there is none that this release understands."""
    try:
        return {NodeName(node): _read_node(written) for node, written in status["health"].items()}
    except (KeyError, ValueError, msgspec.ValidationError):
        return IGNORED


def _read_node(written: Mapping[str, Any]) -> NodeHealth:
    return NodeHealth(
        faults=tuple(map(_read_fault, written["faults"])),
        addresses=tuple(map(ip_interface, written["addresses"])),
        bgp=written["bgp"],
        peers_down=tuple(written.get("peers_down", ())),
        rules=written.get("rules", Rules.FIRST),
        restart=_read_restart(written["stand_in"]),
    )


def _read_restart(stand_in: NodeName | None) -> Restart:
    """Rebuild a Restart from the name of the stand-in, which is all that /status has of it."""
    return NO_RESTART if stand_in is None else Restart(Stopping.REPLACED, stand_in)


def _read_fault(written: Mapping[str, Any]) -> Fault:
    values = [written[name] for name in Fault.__struct_fields__]
    return msgspec.convert(values, Fault)
