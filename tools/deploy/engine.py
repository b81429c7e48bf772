"""Finds a container engine that works."""

from __future__ import annotations

import platform
import shutil
from typing import Final

from tools.deploy import shell
from tools.deploy.shell import DeployError

ENGINES: Final = ("podman", "docker")


def find(wanted: str, purpose: str, alternative: str = "") -> str:
    """Return `wanted`, or the first engine that answers. `purpose` and `alternative` are for the error."""
    reasons = []
    for engine in (wanted,) if wanted else ENGINES:
        if not shutil.which(engine):
            reasons.append(f"{engine} is not installed")
            continue
        result = shell.attempt([engine, "images", "--quiet"])
        if result.returncode == 0:
            return engine
        reasons.append(f"{engine} does not work: {shell.complaint(result)}")
    remedy = "Install Podman (`sudo apt-get install podman uidmap`), or start Docker."
    if platform.system() == "Darwin":
        remedy = (
            "Start Docker Desktop, or run `podman machine start`; a first time, `brew install podman && podman machine init`."
        )
    raise DeployError(
        f"a container engine is needed {purpose}, but {', and '.join(reasons)}",
        f"{remedy} {alternative}".strip(),
    )
