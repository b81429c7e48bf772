"""A memberlist cluster of real processes, each in its own network namespace, with links that can be cut."""

from __future__ import annotations

import base64
import json
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from lab.bench.support import processes, wire
from lab.network import netns
from lab.waiting import wait_for
from memberlist import metallb_key

SECRET: Final = b"a secret of the ring"
SERF_VERSIONS: Final = "2,5,4"
"""Serf's delegate versions; it rejects members with incompatible ones."""


@contextmanager
def key_file() -> Iterator[Path]:
    """Yield a file with the members' secret, in a temporary directory."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "secret")
        path.write_bytes(SECRET)
        yield path


def member_command(name: str, bind: str, profile: str, secret: Path, seeds: Iterable[str]) -> list[str]:
    """Return the command that runs a member."""
    flags = [f"--bind={bind}", f"--name={name}", f"--profile={profile}", f"--key-file={secret}"]
    return [sys.executable, "-m", "memberlist", "join", *flags, *(f"--seed={seed}" for seed in seeds)]


@contextmanager
def cables(count: int, profile: str, *, serf: bool = False) -> Iterator[Cables]:
    """Yield a cluster of `count` members, once they all see each other."""
    with ExitStack() as stack:
        ring = Cables(stack, count, profile, serf=serf)
        wait_for(ring.converged, "all members see each other")
        yield ring


@dataclass
class Host:
    """A namespace with one member."""

    name: str
    namespace: str
    address: str
    log: Path
    process: ExitStack = field(default_factory=ExitStack)
    """Closing it kills the member."""
    _read: int = 0
    _lines: list[dict[str, Any]] = field(default_factory=list)

    def lines(self) -> list[dict[str, Any]]:
        """Return the events that the member has printed so far."""
        with self.log.open("rb") as log:
            log.seek(self._read)
            text = log.read()
        end = text.rfind(b"\n") + 1
        self._read += end
        self._lines += [json.loads(line) for line in text[:end].splitlines()]
        return self._lines

    def event_times(self, event: str, name: str, since: float) -> list[float]:
        """Return the times after `since` at which the member reported this event about `name`."""
        return [
            line["at"] for line in self.lines() if line["event"] == event and line.get("name") == name and line["at"] >= since
        ]


class Cables:
    """Hosts m1..mN on one bridge, each running `python -m memberlist join`; optionally one more with serf."""

    def __init__(self, stack: ExitStack, count: int, profile: str, *, serf: bool) -> None:
        self._stack = stack
        self._profile = profile
        self._key_file = stack.enter_context(key_file())
        self._switch = stack.enter_context(wire.namespace())
        wire.ip(self._switch, "link add br0 up type bridge")
        self.hosts = [self._add_host(f"m{number}", f"10.99.0.{number}") for number in range(1, count + 1)]
        self._serf = [self._add_host("serf", "10.99.0.254")] if serf else []
        first, *others = self.hosts
        self._start(first, seeds=())
        wait_for(lambda: any(line["event"] == "listening" for line in first.lines()), "the first member listens")
        for host in others:
            self._start(host, self._others(host))
        for host in self._serf:
            key = base64.b64encode(metallb_key(SECRET)).decode()
            _run(host, ["serf", "agent", f"-bind={host.address}", f"-join={first.address}", f"-encrypt={key}", "-node=serf"])

    def _add_host(self, name: str, address: str) -> Host:
        namespace = self._stack.enter_context(wire.namespace())
        wire.ip(self._switch, f"link add {name} master br0 up type veth peer name eth0 netns {namespace}")
        wire.ip(namespace, f"address add {address}/24 dev eth0", "link set eth0 up")
        host = Host(name, namespace, address, self._key_file.with_name(f"{name}.log"))
        self._stack.push(host.process)
        return host

    def _start(self, host: Host, seeds: Sequence[Host]) -> None:
        command = member_command(host.name, host.address, self._profile, self._key_file, [seed.address for seed in seeds])
        versions = [f"--delegate-versions={SERF_VERSIONS}"] if self._serf else []
        _run(host, [*command, "-o", "json", *versions])

    def _others(self, host: Host) -> list[Host]:
        return [other for other in self.hosts if other is not host]

    def seen_by(self, host: Host) -> set[str]:
        """Return the members that this one considers alive, from its events since its last start."""
        present: set[str] = set()
        for line in host.lines():
            match line["event"]:
                case "listening":
                    present = set()
                case "joined":
                    present.add(line["name"])
                case "left":
                    present.discard(line.get("name", ""))
                case _:
                    pass
        return present

    def converged(self) -> bool:
        """Return whether every member sees all others."""
        names = {host.name for host in self.hosts + self._serf}
        return all(self.seen_by(host) == names - {host.name} for host in self.hosts)

    def losses(self, since: float) -> list[tuple[str, str]]:
        """Return (observer, victim) of every loss that was reported since then."""
        return [
            (host.name, line["name"])
            for host in self.hosts
            for line in host.lines()
            if line["event"] == "left" and "name" in line and line["at"] >= since
        ]

    def crash(self, host: Host) -> list[float]:
        """Cut a link, and return the seconds until each other member reported the failure. Then restore the cluster."""
        at = time.time()
        wire.ip(self._switch, f"link set {host.name} down")
        others = self._others(host)
        wait_for(lambda: all(other.event_times("left", host.name, at) for other in others), f"all others miss {host.name}")
        times = [other.event_times("left", host.name, at)[0] - at for other in others]
        wrong = [(observer, victim) for observer, victim in self.losses(at) if host.name not in {observer, victim}]
        if wrong:
            raise AssertionError(f"{host.name} lost its cable, and {wrong} were reported lost as well")
        host.process.close()
        wire.ip(self._switch, f"link set {host.name} up")
        wire.ip(host.namespace, "neighbour flush dev eth0")  # Failed entries would block traffic for a second.
        self._start(host, others)
        wait_for(self.converged, f"all see {host.name} again")
        return times


def _run(host: Host, command: Sequence[str]) -> None:
    with host.log.open("ab") as log:
        host.process.enter_context(processes.running(netns.enter(host.namespace, command), stdout=log, stderr=log))
