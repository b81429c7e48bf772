"""Finds the machine's Go, which builds flannel, kube-router and MetalLB. The lab downloads no toolchain."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

from lab.paths import PrerequisiteError

OLDEST: Final = (1, 27)
"""As in cni_programs/go.mod."""
USUAL_FOLDER: Final = "/usr/local/go/bin"
"""Where go.dev's instructions put Go. sudo removes it from the PATH."""


def command() -> Path:
    """Return the `go` on the PATH, or the one in USUAL_FOLDER if only that is new enough.

    Raises:
        PrerequisiteError: Go is missing or too old.
    """
    too_old = ""
    for program in (shutil.which("go"), shutil.which("go", path=USUAL_FOLDER)):
        if program is None:
            continue
        major, minor = _version(program)
        if (major, minor) >= OLDEST:
            return Path(program).absolute()
        if major and not too_old:
            too_old = f"{program} is Go {major}.{minor}"
    problem = too_old or "there is no working `go` on the PATH"
    raise PrerequisiteError(
        f"Go {OLDEST[0]}.{OLDEST[1]} or newer is needed, but {problem}. Install it in /usr/local/go, as https://go.dev/doc/install"
        ' shows. If you have it elsewhere, put it first on the PATH, and keep that through sudo: sudo env "PATH=$PATH" COMMAND'
    )


def is_installed() -> bool:
    """Return whether command() finds a Go."""
    try:
        command()
    except PrerequisiteError:
        return False
    return True


def environment() -> dict[str, str]:
    """Return the environment in which a `go` uses its own toolchain, and downloads no other."""
    variables = os.environ | {"GOTOOLCHAIN": "local"}
    variables.pop("GOROOT", None)  # It may belong to an older Go on the PATH.
    return variables


def _version(program: str) -> tuple[int, int]:
    """Return (1, 27) for Go 1.27.5, and (0, 0) for a program that names no version."""
    printed = subprocess.run([program, "version"], env=environment(), capture_output=True, text=True, check=False).stdout
    match = re.search(r"\bgo(\d+)\.(\d+)", printed)
    if match is None:
        return 0, 0
    return int(match[1]), int(match[2])
