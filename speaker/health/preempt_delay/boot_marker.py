"""Uses a marker file to distinguish a speaker's first start after a boot from a restart of its container."""

from __future__ import annotations

from pathlib import Path
from typing import Final

MARKER: Final = Path("/dev/shm/metallb-py-speaker-started")  # noqa: S108 - Only this Pod sees it, until the next boot.


def claim_first_start(marker: Path = MARKER) -> bool:
    """Create the marker; return whether this is the Pod's first start since the boot. True if it cannot be created."""
    try:
        marker.touch(exist_ok=False)
    except OSError as error:
        return not isinstance(error, FileExistsError)
    return True
