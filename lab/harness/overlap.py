"""What the events are made of: changes to a lab that last for a context, and that may overlap with themselves in threads."""

from __future__ import annotations

import os
import signal
import threading
import time
import uuid
from collections.abc import Callable, Hashable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from lab.cluster.handle import Cluster
from lab.faults.model import AnyFault, Freeze
from lab.network import netns
from lab.paths import LabError


class NotPlayableError(LabError):
    """An event makes no sense now, such as a pause of a node that is off."""


@dataclass(slots=True)
class _Change:
    users: int = 0
    undo: ExitStack = field(default_factory=ExitStack)
    lock: threading.Lock = field(default_factory=threading.Lock)


_changes: Final[dict[tuple[Path, Hashable], _Change]] = {}


@contextmanager
def shared(lab: Cluster, what: Hashable, make: Callable[[], AbstractContextManager[object]]) -> Iterator[None]:
    """Keep a change in effect within the context. Its first user makes it, and its last undoes it."""
    change = _changes.setdefault((lab.paths.root, what), _Change())
    with change.lock:
        if not change.users:
            change.undo.enter_context(make())
        change.users += 1
    try:
        yield
    finally:
        with change.lock:
            change.users -= 1
            if not change.users:
                change.undo.close()


def in_effect(lab: Cluster) -> list[Any]:
    """Return the `what` of each shared change."""
    return [what for (root, what), change in _changes.copy().items() if root == lab.paths.root and change.users]


@contextmanager
def alone(lab: Cluster, what: str) -> Iterator[None]:
    """Claim `what` within the context; raise NotPlayableError if another event has claimed it."""
    lock = _changes.setdefault((lab.paths.root, what), _Change()).lock
    if not lock.acquire(blocking=False):
        raise NotPlayableError(f"{what} is going on already")
    try:
        yield
    finally:
        lock.release()


@contextmanager
def fault(lab: Cluster, injected: AnyFault) -> Iterator[float]:
    """Keep a fault of lab.faults.model active within the context, and yield the time at which it took effect."""
    began_at = time.monotonic()

    @contextmanager
    def active() -> Iterator[None]:
        nonlocal began_at
        times = lab.inject(injected)
        began_at = times.get("unplugged", times["at"])
        yield
        heal(lab, injected)

    with shared(lab, injected, active):
        yield began_at


def heal(lab: Cluster, injected: AnyFault) -> None:
    """End a fault, unless another has replaced it or all were healed."""
    try:
        lab.heal(injected)
    except LabError as error:
        if "fault is not active" not in str(error):
            raise


@dataclass(frozen=True, slots=True)
class Stopped:
    """A process of a node that has got SIGSTOP."""

    node: str
    pid: int


def stopped(lab: Cluster, node: str, pid: int) -> AbstractContextManager[None]:
    """Keep a process from running within the context."""

    @contextmanager
    def stop() -> Iterator[None]:
        send(pid, signal.SIGSTOP)
        yield
        if Freeze(node) not in in_effect(lab):
            send(pid, signal.SIGCONT)

    return shared(lab, Stopped(node, pid), stop)


@contextmanager
def frozen(lab: Cluster, node: str) -> Iterator[None]:
    """Keep all processes of a node from running within the context."""
    try:
        with fault(lab, Freeze(node)):
            yield
    finally:
        for what in in_effect(lab):  # The thaw has woken these too.
            if isinstance(what, Stopped) and what.node == node:
                send(what.pid, signal.SIGSTOP)


@contextmanager
def firewall(lab: Cluster, machine: str, hook: str, *rules: str, family: str = "inet") -> Iterator[None]:
    """Apply nftables rules on a machine or the switch within the context."""
    table = f"{family} event-{uuid.uuid4().hex[:8]}"
    nft = netns.enter(lab.topology.netns(machine), ["nft", "--file=-"])
    lines = [f"add table {table}", f"add chain {table} rules {{ type filter hook {hook} priority -10; }}"]
    lines += [f"add rule {table} rules {rule}" for rule in rules]
    lab.user.execute(nft, "\n".join(lines), check=True)
    try:
        yield
    finally:
        lab.user.execute(nft, f"add table {table}\ndelete table {table}", check=True)  # A reboot may have deleted it.


@contextmanager
def patched(lab: Cluster, kind: str, name: str, change: Any, undo: Any, *, namespace: str = "") -> Iterator[None]:
    """Apply a merge patch within the context, and another afterwards."""
    lab.user.patch(kind, name, change, namespace=namespace)
    try:
        yield
    finally:
        lab.user.patch(kind, name, undo, namespace=namespace)


def send(pid: int, number: signal.Signals) -> None:
    """Send a signal to a process, unless that has exited."""
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def has_exited(pid: int) -> bool:
    """Return whether a process is gone. After a power cut, a container's process stays a zombie for a while."""
    try:
        status = Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
    except FileNotFoundError, ProcessLookupError:
        return True
    return "State:\tZ" in status
