"""Runs a benchmark's other programs, such as busy loops, and finds the descendants of a process."""

from __future__ import annotations

import itertools
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

from lab.paths import REPO_ROOT
from lab.runtime.processes import children


@contextmanager
def running(command: Sequence[str], **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program within the context, and then kill it. The options are those of Popen."""
    with subprocess.Popen(command, cwd=REPO_ROOT, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def busy_loops(count: int) -> Iterator[None]:
    """Keep so many cores busy within the context. The loops also end if this process is killed."""
    with ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(running(["sh", "-c", "while kill -0 $PPID; do :; done"]))
        yield


def family(pid: int) -> list[int]:
    """Return a PID, and those of all its descendants."""
    return [pid, *itertools.chain(*map(family, children(pid)))]
