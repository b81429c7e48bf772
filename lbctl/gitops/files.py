"""Finds and loads the files that other files of a repository refer to."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import yaml

from config import yaml_text


def load(source: Path | str | bytes) -> list[Any] | None:
    """Return the non-empty documents of a file or a text; None if it is missing or is not YAML."""
    try:
        if isinstance(source, Path) and not source.is_file():
            return None
        data = source.read_bytes() if isinstance(source, Path) else source
        return [document for document in yaml_text.load_all(data) if document is not None]
    except OSError, yaml.YAMLError, ValueError, RecursionError:
        return None


def real(path: Path | str) -> Path:
    """Return the identity of a file. Unlike Path.resolve(), this accepts symlink loops."""
    return Path(os.path.realpath(str(path).replace("\0", "")))


def in_repository(file: str, path: str) -> Path | None:
    """Resolve a path that is relative to the root of the repository that contains `file`."""
    if not file or not path.strip("./"):
        return None
    for folder in real(file).parents:
        candidate = folder / path.lstrip("/")
        if candidate.exists():
            return real(candidate)
        if (folder / ".git").exists():
            break
    return None
