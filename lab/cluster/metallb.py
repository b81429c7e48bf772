"""Builds MetalLB's own programs with the machine's Go, for tests and comparisons."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path
from typing import Final

from lab.cluster import go_toolchain
from lab.paths import REPO_ROOT

NEWEST: Final = "v0.16.2"
BUILT: Final = REPO_ROOT / "build" / "metallb"
FRR_EXPORTER: Final = "frr-tools/metrics"
FRR_K8S: Final = "frr-k8s-controller"


def build(name: str, version: str = NEWEST, into: Path = BUILT) -> Path:
    """Return the speaker, the controller or FRR_EXPORTER, and build it unless it is there."""
    if not (program := into / version / Path(name).name).exists():
        command = [str(go_toolchain.command()), "install", f"go.universe.tf/metallb/{name}@{version}"]
        subprocess.run(command, env=go_toolchain.environment() | {"GOBIN": str(program.parent)}, check=True)
    return program


def build_frr_k8s(version: str = NEWEST, into: Path = BUILT) -> Path:
    """Return the controller of the frr-k8s that this MetalLB requires, and build it unless it is there."""
    program = into / version / FRR_K8S
    if not program.exists():
        with tempfile.TemporaryDirectory() as module:
            Path(module, "go.mod").write_text(f"module lab\nrequire go.universe.tf/metallb {version}\n", encoding="utf-8")
            go = str(go_toolchain.command())
            command = [go, "build", "-mod=mod", "-o", str(program), f"github.com/metallb/frr-k8s/cmd/{FRR_K8S}"]
            subprocess.run(command, cwd=module, env=go_toolchain.environment(), check=True)
    return program
