"""A file that tells a speaker's first start after a boot from a restart of its container."""

from __future__ import annotations

from pathlib import Path
from typing import Final

MARKER: Final = Path("/dev/shm/metallb-py-speaker-started")  # noqa: S108 - Only this Pod sees it, until the next boot.


def claim_first_start(marker: Path = MARKER) -> bool:
    """Return whether no speaker has called this in the same Pod since the boot. Without a usable file, none has."""
    try:
        marker.touch(exist_ok=False)
    except OSError as error:
        return not isinstance(error, FileExistsError)
    return True
