"""A process's CPU time, memory and age, from /proc (proc_pid_stat(5))."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

_TICKS: Final = os.sysconf("SC_CLK_TCK")


def cpu_s(pid: int) -> float:
    """User and system time since its start, in seconds."""
    clock = ~pid << 3 | 2  # The ID that clock_getcpuclockid(3) returns. /proc counts only hundredths of a second.
    return time.clock_gettime(clock)


def ended_children_cpu_s(pid: int) -> float:
    """User and system time of its children that have ended (cutime and cstime), in seconds."""
    return sum(map(int, _stat(pid)[13:15])) / _TICKS


class CpuMeter:
    """Measures the CPU time of some processes from its creation on."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._before_s = {pid: cpu_s(pid) for pid in pids}
        self._began = time.monotonic()

    def percents(self) -> list[float]:
        """Return how much of a core each has used."""
        passed_s = time.monotonic() - self._began
        return [100 * (cpu_s(pid) - before_s) / passed_s for pid, before_s in self._before_s.items()]


def age_s(pid: int) -> float:
    """Seconds since its start."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - int(_stat(pid)[19]) / _TICKS


def rss_mib(pid: int) -> float:
    """Resident memory."""
    return status_mib(pid, "VmRSS")


def pss_mib(pid: int) -> float:
    """Proportional set size: shared pages count by their share."""
    return _field_mib(pid, "smaps_rollup", "Pss")


def anonymous_mib(pid: int) -> float:
    """Resident memory that no file backs."""
    return status_mib(pid, "RssAnon")


def status_mib(pid: int, field: str) -> float:
    """A memory field of /proc/PID/status, such as VmHWM for the peak of resident memory."""
    return _field_mib(pid, "status", field)


def descriptors(pid: int) -> int:
    """The number of open file descriptors."""
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))


def _field_mib(pid: int, file: str, field: str) -> float:
    text = Path(f"/proc/{pid}/{file}").read_text(encoding="utf-8", errors="replace")
    _, _, rest = text.partition(f"\n{field}:")
    size_kib = int(rest.split()[0])
    return size_kib / 1024


def _stat(pid: int) -> list[str]:
    """The fields of /proc/PID/stat after the name; the first is the state."""
    return Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace").rpartition(")")[2].split()
