"""Where KUBEBUILDER_ASSETS says that etcd and kube-apiserver are."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

ASSETS_ENV: Final = "KUBEBUILDER_ASSETS"
READY_S: Final = 180.0


def assets() -> Path | None:
    """Return the directory with both programs; None if the environment names none.

    Raises:
        OSError: the named directory lacks them.
    """
    named = os.environ.get(ASSETS_ENV)
    if not named:
        return None
    for program in ("etcd", "kube-apiserver"):
        if not os.access(Path(named) / program, os.X_OK):
            raise OSError(f"{ASSETS_ENV}={named} has no program {program}; setup-envtest brings a directory with both")
    return Path(named)
