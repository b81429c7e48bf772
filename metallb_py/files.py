"""Tells an optional file that is absent from one that cannot be read."""

from __future__ import annotations

from pathlib import Path


def may_exist(path: Path) -> bool:
    """Return False only if the file is known to be absent. Path.exists() also says so if its folder is closed to us."""
    try:
        path.stat()
    except OSError as error:
        return not isinstance(error, FileNotFoundError | NotADirectoryError)
    return True
