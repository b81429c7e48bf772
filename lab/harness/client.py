"""The client outside the cluster. It makes new connections in a process of its own, and keeps others open in a thread."""

from __future__ import annotations

import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, Final, Self

import msgspec

from lab.cluster.handle import Cluster
from lab.harness import traffic
from lab.harness.connections import Connections
from lab.harness.traffic import Attempt, Neighbour, Target
from lab.network import netns
from lab.network.topology import CLIENT, Topology
from lab.observation.frames import Arp
from lab.paths import REPO_ROOT, LabError
from lab.waiting import TIMEOUT_S, WaitTimeoutError, until, wait_for

STEADY: Final = 200
"""So many requests in a row show that all paths to a web server work."""
STEADY_PER_TARGET: Final = 30
Traffic = Mapping[str, list[Attempt]]
"""The attempts so far, by the name of their target, in the order of their ends."""


@dataclass(frozen=True, slots=True)
class Losses:
    """What the clients of one target have lost."""

    lost_s: float
    """The total outage that would fail as many new connections."""
    broken: int
    longest_wait_s: float
    """On an open connection."""


class Client:
    """The client, as a context manager. A thread adds the observations to the lists, so callers may block or await."""

    def __init__(self, topology: Topology) -> None:
        self.attempts: list[Attempt] = []
        self.by_name = defaultdict[str, list[Attempt]](list)
        self.frames: list[Arp] = []
        self.neighbours: list[Neighbour] = []
        self._topology = topology
        self._names: list[str] = []
        self._every_s = traffic.EVERY_S
        self._held: list[Connections] = []
        self._stack = ExitStack()
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    # New connections

    def start(
        self,
        *targets: Target | str,
        every_s: float = traffic.EVERY_S,
        limit_s: float = traffic.LIMIT_S,
        good: int = 0,
        sources: Sequence[str] = (),
    ) -> None:
        """Send a request to each target every `every_s` seconds until `good` have succeeded (0: until stop()).

        A plain IP is an HTTP target, named by that IP. The source IP rotates through the `sources` of the right family.
        """
        wanted = tuple(Target(target, (target,)) if isinstance(target, str) else target for target in targets)
        self._names = [target.name for target in wanted]
        self._every_s = every_s
        self._send(traffic.StartRequests(targets=wanted, good=good, every_s=every_s, limit_s=limit_s, sources=tuple(sources)))

    def start_patiently(self, targets: Iterable[Target], sources: Sequence[str] = ()) -> None:
        """Start at the simulation's rate, with so long a timeout that a busy machine alone fails no request."""
        self.start(*targets, every_s=traffic.INTERVAL_S, limit_s=traffic.PATIENT_LIMIT_S, sources=sources)

    def follow(self, target: Target) -> None:
        """Go on with the new IPs of a target."""
        self._send(traffic.Follow(target=target))

    def stop(self) -> None:
        """Stop the requests. Those that are under way are forgotten."""
        if self._process is not None:
            self._send(traffic.StopRequests())

    def finish(self) -> None:
        """Stop the requests, and wait until those that are under way have their results."""
        process = self._running()
        assert process.stdin is not None
        process.stdin.close()
        self._collector.join()
        self._process = None
        if process.wait():
            raise LabError(f"the client's process failed with status {process.returncode}")

    def clear(self) -> None:
        """Forget the attempts and frames, and be ready to start at once."""
        self._running()
        for observations in (self.attempts, self.by_name, self.frames):
            observations.clear()

    # Open connections

    def keep_open(self, targets: Iterable[Target], **options: Any) -> Connections:
        """Keep connections open from now on; the `options` are those of Connections."""
        self._held.append(self._stack.enter_context(Connections(self._topology, targets, **options)))
        return self._held[-1]

    # Results

    def failed(self, name: str, since: float = 0) -> list[Attempt]:
        """Return the new connections to a target that failed after `since`, in the order of their starts."""
        failed = [attempt for attempt in self.by_name[name] if not attempt.good and attempt.end > since]
        return sorted(failed, key=lambda attempt: attempt.start)

    def losses(self, name: str, since: float = 0) -> Losses:
        """Return what the clients of a target have lost after `since`. The longest wait is that of the whole time."""
        broken = [connection for held in self._held for connection in held.broken(name) if connection.failed_at > since]
        longest_wait_s = max((held.longest_wait_s(name) for held in self._held), default=0)
        return Losses(round(len(self.failed(name, since)) * self._every_s, 6), len(broken), longest_wait_s)

    def mac_of(self, address: str) -> str | None:
        """Return the MAC address that the client's kernel last had for an IP address."""
        self._running()
        return next((each.mac for each in reversed(self.neighbours) if each.address == address), None)

    def is_steady(self, name: str, since: float = 0) -> bool:
        """Return whether a target has just answered STEADY_PER_TARGET requests in a row, all started after `since`."""
        may_be_under_way = 5
        latest = self.by_name[name][-10 * STEADY_PER_TARGET :]
        answered = {attempt.number: attempt for attempt in latest if attempt.good and attempt.start > since}
        if not answered:
            return False
        newest = max(answered)
        is_recent = time.monotonic() - answered[newest].start < 2 * may_be_under_way * self._every_s
        ends = range(newest - may_be_under_way, newest + 1)
        return is_recent and any(answered.keys() >= set(range(end, end - STEADY_PER_TARGET, -1)) for end in ends)

    # Waits

    def wait_until_steady(self, names: Collection[str] | None = None) -> None:
        """Wait until these targets, by default all, are steady from now on."""
        since = time.monotonic()
        awaited = self._names if names is None else names

        def are_steady() -> bool:
            failing = [name for name in awaited if not self.is_steady(name, since)]
            assert not failing, ", ".join(failing)
            return True

        wait_for(are_steady, "answers from the Services", retry=AssertionError)

    async def until[T](self, found: Callable[[], T | None], what: str, *, limit_s: float = TIMEOUT_S) -> T:
        """Like lab.waiting.until(), but a timeout also says why the last request failed."""
        try:
            return await until(found, what, timeout_s=limit_s)
        except WaitTimeoutError as error:
            last = next((attempt.detail for attempt in reversed(self.attempts) if not attempt.good), "none")
            raise WaitTimeoutError(f"{error}; last error: {last}") from None

    async def first_good(self, *, after: float, limit_s: float = TIMEOUT_S) -> Attempt:
        """Wait for the first successful request that started at or after `after`."""
        return await self.until(
            lambda: next((each for each in self.attempts if each.good and each.start >= after), None),
            "a successful request",
            limit_s=limit_s,
        )

    async def steady(self) -> None:
        """Wait for STEADY requests in a row that reach a server: every kube-proxy applies a change at its own time."""
        enough = len(self.attempts) + STEADY
        await self.until(
            lambda: len(self.attempts) >= enough and all(one.good or one.late for one in self.attempts[-STEADY:]),
            "steady traffic",
        )

    # The process

    def _running(self) -> subprocess.Popen[bytes]:
        """Return the process. It starts at its first use, because many tests have a client that they never use."""
        if self._process is None:
            command = netns.enter(self._topology.netns(CLIENT), [sys.executable, "-m", traffic.__name__])
            process = subprocess.Popen(command, cwd=REPO_ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            self._process = self._stack.enter_context(process)
            is_ready = threading.Event()
            self._collector = threading.Thread(target=self._collect, args=(process, is_ready), daemon=True)
            self._collector.start()
            self._stack.callback(self._collector.join)
            self._stack.callback(process.kill)
            is_ready.wait()
        return self._process

    def _send(self, command: traffic.Command) -> None:
        commands = self._running().stdin
        assert commands is not None
        commands.write(msgspec.json.encode(command) + b"\n")
        commands.flush()

    def _collect(self, process: subprocess.Popen[bytes], is_ready: threading.Event) -> None:
        decoder = msgspec.json.Decoder(traffic.Observation)
        try:
            for line in process.stdout or ():
                match decoder.decode(line):
                    case Attempt() as attempt:
                        self.attempts.append(attempt)
                        self.by_name[attempt.name].append(attempt)
                    case Arp() as frame:
                        self.frames.append(frame)
                    case Neighbour() as neighbour:
                        self.neighbours.append(neighbour)
                    case traffic.Ready():
                        is_ready.set()
        finally:
            is_ready.set()


@contextmanager
def requests_to(lab: Cluster, ip: str, *, rate: float = 20, timeout_s: float = 1) -> Iterator[list[Attempt]]:
    """Open `rate` HTTP connections a second within the context; yield a list that grows as they end."""
    with Client(lab.topology) as client:
        client.start(ip, every_s=1 / rate, limit_s=timeout_s)
        yield wait_for(lambda: client.attempts, "the client's first connection")


def clean_for_s(by_name: Traffic, since: float, timeout_s: float = 1.0) -> float:
    """Return for how long after `since` no new connection has failed. The last `timeout_s` are still undecided."""
    last_failure = max((one.start for attempts in by_name.values() for one in attempts if not one.good), default=since)
    latest = min(attempts[-1].start if attempts else since for attempts in by_name.values())
    return latest - timeout_s - max(since, last_failure)
