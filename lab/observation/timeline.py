"""Merges daemon logs, lab logs, captured frames and client requests into one timeline.

All times are CLOCK_MONOTONIC, which every process on the host shares.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from lab.network.topology import Topology
from lab.observation import capture
from lab.observation.frames import Gossip

LAB_LANE: Final = "lab"
_COMMON_KEYS: Final = frozenset({"ts", "mono", "level", "caller", "component", "msg", "part", "exception", "stack"})
_FAULTS: Final = frozenset({"fault_injected", "fault_healed", "processes_killed", "node_killed", "node_restored"})
_GOSSIP: Final = ("member_", "gossip_", "join_")


class TimelineEvent(msgspec.Struct, frozen=True, kw_only=True):
    """One event. `at` is CLOCK_MONOTONIC in seconds; `where` is a host, `lab`, or a Pod whose node is unknown."""

    at: float
    where: str
    kind: str
    """fault, gossip, log, frame or client."""
    what: str
    facts: Mapping[str, Any] = {}

    def __str__(self) -> str:
        facts = " ".join(f"{name}={_short(value)}" for name, value in self.facts.items())
        return f"{self.where:8} {self.kind:6} {self.what}{' ' + facts if facts else ''}"


def _short(value: object) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def lines(file: Path) -> Iterator[dict[str, Any]]:
    """Yield the lines of a log that are JSON objects with a time and a message."""
    for text in file.read_bytes().splitlines():
        try:
            facts = msgspec.json.decode(text[text.find(b"{") :])  # containerd writes a prefix.
            if isinstance(facts["mono"], float | int) and isinstance(facts["msg"], str):
                yield facts
        except msgspec.DecodeError, KeyError, TypeError:
            continue


def from_log(file: Path) -> Iterator[TimelineEvent]:
    """Yield the events in the log of one process. A speaker's log names its node; other Pods are identified by their name."""
    where = LAB_LANE if file.stem in {"supervisor", "apiserver"} else _pod(file)
    for facts in lines(file):
        if facts["msg"] == "speaker_started":
            where = str(facts["node"])
        kind = "fault" if facts["msg"] in _FAULTS else "gossip" if facts["msg"].startswith(_GOSSIP) else "log"
        shown = {name: value for name, value in facts.items() if name not in _COMMON_KEYS}
        yield TimelineEvent(at=facts["mono"], where=where, kind=kind, what=facts["msg"], facts=shown)


def log_files(directory: Path, hosts: Path | None = None, pattern: str = "*") -> list[Path]:
    """Return the logs in a directory and those that kubelets keep on the hosts' disks; `pattern` matches NAMESPACE_POD."""
    return sorted((*directory.glob(f"{pattern}.log"), *(hosts.glob(f"*/log/pods/{pattern}/*/*.log") if hosts else ())))


def logs(directory: Path, hosts: Path | None = None) -> list[Iterator[TimelineEvent]]:
    """Return the events of all log_files()."""
    return [from_log(file) for file in log_files(directory, hosts)]


def _pod(file: Path) -> str:
    """Return the Pod's name in the path of a log: NAMESPACE_POD_CONTAINER.log, or NAMESPACE_POD_UID/CONTAINER/RESTARTS.log."""
    parts = (file.parents[1].name if file.stem.isdigit() else file.stem).split("_")
    return parts[1] if len(parts) == 3 else file.stem


def from_capture(file: Path, topology: Topology) -> Iterator[TimelineEvent]:
    """Yield each captured frame as an event of the host that sent it.

    Raises:
        LabError: the file is not a capture.
    """
    by_mac = {machine.mac: machine.name for machine in topology.machines}
    by_ip = {str(ip): machine.name for machine in topology.machines for ip in (machine.ip, machine.ip6)}
    for frame in capture.read(file):
        sender = (
            by_ip.get(frame.source, frame.source) if isinstance(frame, Gossip) else by_mac.get(frame.from_mac, frame.from_mac)
        )
        yield TimelineEvent(at=frame.at, where=sender, kind="frame", what=str(frame), facts={"seen_in": file.stem})


def merged(*sources: Iterable[TimelineEvent], since: float = float("-inf"), until: float = float("inf")) -> list[TimelineEvent]:
    """Return the events between `since` and `until`, sorted by time."""
    found = (event for source in sources for event in source if since <= event.at <= until)
    return sorted(found, key=lambda event: event.at)


def text(events: Sequence[TimelineEvent], *, zero: float) -> list[str]:
    """Format each event as a line, with milliseconds relative to `zero`."""
    return [f"{(event.at - zero) * 1000:+10.1f} ms  {event}" for event in events]
