"""Reads kernel settings."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

type ReadSysctl = Callable[[Path], int | None]


def read(setting: Path) -> int | None:
    """Return the number in a file of /proc/sys; None if it cannot be read."""
    try:
        return int(setting.read_text())
    except OSError, ValueError:
        return None
