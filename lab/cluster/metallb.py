"""Builds MetalLB's own programs with Go, for tests and comparisons."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Final

from lab.paths import REPO_ROOT

NEWEST: Final = "v0.16.2"
BUILT: Final = REPO_ROOT / "build" / "metallb"


def build(name: str, version: str = NEWEST, into: Path = BUILT) -> Path:
    """Return the speaker or the controller, and build it unless it is there."""
    if not (program := into / version / name).exists():
        command = ["go", "install", f"go.universe.tf/metallb/{name}@{version}"]
        subprocess.run(command, env=os.environ | {"GOBIN": str(program.parent)}, check=True)
    return program
