"""A file that tells a speaker's first start after a boot from a restart of its container."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

MARKER: Final = Path("/dev/shm/metallb-py-speaker-started")  # noqa: S108 - Only this Pod sees it.


def claim_first_start(uptime_s: float, marker: Path = MARKER) -> bool:
    """Return whether no speaker has called this in the same Pod since the boot. Without a usable file, none has."""
    with suppress(OSError):
        age_s = time.time() - marker.stat().st_mtime
        if age_s < uptime_s:
            return False
    with suppress(OSError):
        marker.touch()
    return True
