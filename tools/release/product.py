"""The release's version and image name, from pyproject.toml. tests/repository checks that manifests, chart and docs agree."""

from __future__ import annotations

import os
import subprocess
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
CHART: Final = ROOT / "charts" / "metallb-py"


@dataclass(frozen=True, slots=True)
class Product:
    """A release: its version, its image, and the commit that it was made from."""

    version: str
    image: str
    """With its tag, as in manifests."""
    description: str
    revision: str = ""
    timestamp: int = 0
    """Seconds since the epoch; the time of the commit, so that equal sources give equal bytes."""


def product(image: str = "") -> Product:
    """Return the release of this checkout. `image` overrides the image name, for example for your own registry."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    project = settings["project"]
    name = image or f"{settings['tool']['metallb-py']['image']}:v{project['version']}"
    _, _, last_component = name.rpartition("/")  # A colon before that belongs to the registry's port.
    if ":" not in last_component:
        name = f"{name}:v{project['version']}"
    revision, _, commit_time = _git("log", "-1", "--format=%H %ct").partition(" ")
    timestamp = int(os.environ.get("SOURCE_DATE_EPOCH") or commit_time or 0)
    return Product(project["version"], name, project["description"], revision, timestamp)


def _git(*arguments: str) -> str:
    """Return git's output about this checkout; empty without git, as in a source archive."""
    try:
        return subprocess.run(["git", "-C", str(ROOT), *arguments], capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        return ""
