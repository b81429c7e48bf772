"""Builds flannel and kube-router, which neither Debian nor conda-forge has, from the modules pinned in cni_programs/.

The programs are cached outside the checkout. `python -m lab.cluster.cni_build` builds them in advance.
"""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from lab.cluster import binaries, go_toolchain
from lab.cluster.conda import made_once, say
from lab.paths import PrerequisiteError

MODULE: Final = Path(__file__).with_name("cni_programs")
_WORK: Final = binaries.CACHE / "go-work"
"""Go's modules and compiled packages. They stay until the build succeeds, so that an interrupted one resumes."""
_MODULES: Final = _WORK / "modules"
_LOG: Final = _WORK / "build.log"
_FLANNEL: Final = "github.com/flannel-io/flannel"
_QUICK_BUILD: Final = ("-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w")
"""No packet passes through these programs, so they are not optimized."""
_PROGRESS_S: Final = 30


def programs() -> Path:
    """Return the directory with `flannel` and `kube-router`. Only the first call needs Go and the network.

    Raises:
        PrerequisiteError: Go is missing or too old, or a download or the build failed.
    """
    pins = (MODULE / "go.mod").read_bytes() + (MODULE / "go.sum").read_bytes()
    key = hashlib.sha256(pins).hexdigest()[:12]
    try:
        return made_once(binaries.CONDA_FORGE.cache / f"cni-{key}", _build)
    except OSError as error:
        raise PrerequisiteError(f"cannot build flannel and kube-router: {error}") from error


def _build(folder: Path) -> None:
    try:
        go = go_toolchain.command()
    except PrerequisiteError as error:
        raise PrerequisiteError(f"cannot build flannel and kube-router: {error}") from None
    _WORK.mkdir(parents=True, exist_ok=True)
    _LOG.write_text("", encoding="utf-8")
    say("build: flannel and kube-router, once; this takes about six minutes on two cores")
    _run(go, "mod", "download", _FLANNEL)
    _remove_udp_backend()
    _run(go, "build", "-v", *_QUICK_BUILD, "-o", str(folder), "tool")
    shutil.rmtree(_WORK)


def _remove_udp_backend() -> None:
    """Empty the only package of flannel that needs a C compiler. It is a slow alternative to VXLAN."""
    for package in _MODULES.glob(f"{_FLANNEL}@*/pkg/backend/udp"):
        shutil.rmtree(package)
        package.mkdir()
        (package / "udp.go").write_text("package udp\n", encoding="utf-8")


def _run(go: Path, *arguments: str) -> None:
    environment = go_toolchain.environment() | {
        "GOCACHE": str(_WORK / "compiled"),
        "GOMODCACHE": str(_MODULES),
        "GOFLAGS": "-mod=readonly -modcacherw -buildvcs=false",
        "GOWORK": "off",
        "CGO_ENABLED": "0",
        "GODEBUG": "goindex=0",  # Go's index of a module would still list the files of the UDP backend.
        "GOGC": "400",  # The compiler spends less time on collecting garbage.
    }
    with _LOG.open("a") as log, subprocess.Popen([go, *arguments], cwd=MODULE, env=environment, stderr=log) as process:
        status = _wait_with_progress(process)
    if status:
        last_lines = "\n".join(_LOG.read_text(encoding="utf-8").splitlines()[-5:])
        raise PrerequisiteError(f"Go cannot build flannel and kube-router. {_LOG} ends with:\n{last_lines}")


def _wait_with_progress(go: subprocess.Popen[bytes]) -> int:
    """Return Go's exit status. Its log has a line for each module that it downloads, and for each package that it compiles."""
    while True:
        try:
            return go.wait(_PROGRESS_S)
        except subprocess.TimeoutExpired:
            lines = _LOG.read_text(encoding="utf-8").splitlines()
            modules = sum(line.startswith("go: downloading") for line in lines)
            say(f"build: {modules} modules downloaded, {len(lines) - modules} of about 1,100 packages compiled")


if __name__ == "__main__":
    try:
        programs()
    except PrerequisiteError as problem:
        print(f"set-up: {problem}", file=sys.stderr)
        sys.exit(2)
