"""Builds MetalLB's own programs with Go, for tests and comparisons."""

from __future__ import annotations

import os
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from lab.paths import REPO_ROOT

NEWEST: Final = "v0.16.2"
BUILT: Final = REPO_ROOT / "build" / "metallb"
FRR_EXPORTER: Final = "frr-tools/metrics"
FRR_K8S: Final = "frr-k8s-controller"


def build(name: str, version: str = NEWEST, into: Path = BUILT) -> Path:
    """Return the speaker, the controller or FRR_EXPORTER, and build it unless it is there."""
    if not (program := into / version / Path(name).name).exists():
        command = ["go", "install", f"go.universe.tf/metallb/{name}@{version}"]
        subprocess.run(command, env=os.environ | {"GOBIN": str(program.parent)}, check=True)
    return program


def build_frr_k8s(version: str = NEWEST, into: Path = BUILT) -> Path:
    """Return the controller of the frr-k8s that this MetalLB requires, and build it unless it is there."""
    program = into / version / FRR_K8S
    if not program.exists():
        with tempfile.TemporaryDirectory() as module:
            Path(module, "go.mod").write_text(f"module lab\nrequire go.universe.tf/metallb {version}\n", encoding="utf-8")
            command = ["go", "build", "-mod=mod", "-o", str(program), f"github.com/metallb/frr-k8s/cmd/{FRR_K8S}"]
            subprocess.run(command, cwd=module, check=True)
    return program
