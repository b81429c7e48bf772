"""Reports the host's load average and CPU steal time, to print next to benchmark results.

Latency benchmarks need both cores at once, so 10 % steal time doubles them.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

_TICKS: Final = os.sysconf("SC_CLK_TCK")
_IDLE, _IOWAIT, _STOLEN = 3, 4, 7
"""Indexes in the cpu line of /proc/stat (proc_stat(5))."""


class HostLoad:
    """str() gives the load, and the steal time since the previous call. Calls in quick succession repeat the result."""

    def __init__(self) -> None:
        self._before = _times()
        self._text = ""

    def percents(self) -> tuple[int, int]:
        """Return the percentages of CPU time used on this host, and stolen from it, since its creation or the last str()."""
        passed = [after - before for after, before in zip(_times(), self._before, strict=True)]
        idle, waiting, stolen = (100 * passed[index] / max(sum(passed), 1) for index in (_IDLE, _IOWAIT, _STOLEN))
        return round(100 - idle - waiting - stolen), round(stolen)

    def __str__(self) -> str:
        now = _times()
        passed = [after - before for after, before in zip(now, self._before, strict=True)]
        if sum(passed) >= _TICKS or not self._text:
            self._before = now
            self._text = f"load {os.getloadavg()[0]:.1f}, {100 * passed[_STOLEN] / max(sum(passed), 1):.0f} % stolen"
        return self._text


def _times() -> list[int]:
    return [int(ticks) for ticks in Path("/proc/stat").read_text(encoding="ascii").split("\n", 1)[0].split()[1:9]]
