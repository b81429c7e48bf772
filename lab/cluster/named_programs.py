"""Finds the programs that the lab neither downloads nor builds, in a directory that the user names."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from lab.paths import PrerequisiteError


def is_named(variable: str) -> bool:
    """Return whether the user has named a directory in an environment variable."""
    return bool(os.environ.get(variable))


def directory(variable: str, files: Sequence[str]) -> Path:
    """Return the directory in an environment variable. The variable becomes absolute, for the supervisor's sake.

    Raises:
        PrerequisiteError: the variable is not set, or the directory lacks one of the files.
    """
    if not is_named(variable):
        raise PrerequisiteError(f"set {variable} to a directory with {', '.join(files)}; see docs/development/cluster.md")
    folder = Path(os.environ[variable]).resolve()
    missing = [name for name in files if not (folder / name).exists()]
    if missing:
        raise PrerequisiteError(f"{variable}={folder} lacks {', '.join(missing)}; see docs/development/cluster.md")
    os.environ[variable] = str(folder)
    return folder
