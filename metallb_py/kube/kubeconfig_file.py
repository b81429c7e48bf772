"""Parses and rewrites one kubeconfig file, in every form that kubectl accepts."""

from __future__ import annotations

import json
import os
import shutil
import tempfile
from pathlib import Path
from typing import Any

import yaml

from config import yaml_text


def load(file: Path) -> Any:
    """Return the first document of the file."""
    content = file.read_bytes()
    try:
        return json.loads(content)  # JSON may be indented with tabs, which YAML forbids.
    except ValueError:
        return next(yaml_text.load_all(content), None)


def save(file: Path, document: Any) -> None:
    """Replace the file atomically. Its mode, its owner and symlinks to it are kept."""
    target = file.resolve()
    with tempfile.TemporaryDirectory(dir=target.parent) as folder:
        new = Path(folder) / target.name
        new.write_text(yaml.safe_dump(document, sort_keys=False), encoding="utf-8")
        shutil.copymode(target, new)
        if hasattr(os, "chown"):  # Not on Windows.
            os.chown(new, target.stat().st_uid, target.stat().st_gid)
        new.replace(target)
