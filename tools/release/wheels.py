"""The image's PyPI layer: the dependencies in pyproject.toml, verified by their hashes in the lock file."""

from __future__ import annotations

import platform
import re
import subprocess
import sys
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Final

from tools.release.files import File, Tree, cached_dir
from tools.release.interpreter import PREFIX, PYTHON
from tools.release.product import ROOT

PACKAGES: Final = f"{PREFIX}/lib/python{PYTHON}/site-packages"
MACHINES: Final = {"amd64": "x86_64", "arm64": "aarch64"}
LOCK: Final = ROOT / "tools" / "requirements" / "lock.txt"
NOT_IN_IMAGE: Final = LOCK.with_name("not-in-image.txt")
UNUSED: Final = re.compile(
    r".*\.(pyi|pyx|pxd|c|h)$|(.*/)?tests?/|(bin|etc|include|share)/|[^/]+\.dist-info/(INSTALLER|RECORD|REQUESTED)"
)
"""Files to leave out: types, C sources, tests, examples, and commands that contain the path of another interpreter."""


def host_architecture() -> str:
    """Return Debian's name for this machine's architecture, or the kernel's if no image is built for it."""
    architectures = {machine: name for name, machine in MACHINES.items()}
    return architectures.get(platform.machine(), platform.machine())


def wheels(architecture: str, folder: Path) -> dict[str, Tree]:
    """Return the wheels for an architecture: name and version → their files below PACKAGES."""
    installed = {}
    for name, files in download(f"{MACHINES[architecture]}-manylinux_2_36", PYTHON, folder / "wheels").items():
        installed[name] = {f"{PACKAGES}/{path}": file for path, file in files.items()}
    return installed


def download(target: str, python: str, folder: Path, *, only: str = "") -> dict[str, Tree]:
    """Return the image's libraries for a platform as uv names it, or one of them: name and version → their files."""
    wanted = [f"--requirements={ROOT / 'pyproject.toml'}", f"--excludes={NOT_IN_IMAGE}"]
    if only:
        wanted = re.findall(rf"(?m)^{only}==\S+", LOCK.read_text(encoding="utf-8"))
    arguments = [*wanted, f"--python-platform={target}", f"--python-version={python}"]

    def install(to: Path) -> None:
        uv = ["sh", str(ROOT / "tools" / "uv.sh"), sys.executable]
        locked = [f"--constraints={LOCK}", "--require-hashes", "--only-binary=:all:"]
        if subprocess.run([*uv, "pip", "install", "--quiet", f"--target={to}", *locked, *arguments], check=False).returncode:
            raise SystemExit(f"cannot get the locked wheels for {target}, Python {python}")

    cache_key = LOCK.read_bytes() + NOT_IN_IMAGE.read_bytes() + f"{only} {target} {python}".encode()
    installed = cached_dir(folder.parent, folder.name, cache_key, install)
    libraries = {f"{library.name}-{library.version}": _files(library) for library in distributions(path=[str(installed)])}
    return dict(sorted(libraries.items()))


def _files(library: Distribution) -> Tree:
    needed = [path for path in library.files or () if not UNUSED.match(str(path))]
    return {str(path): File(path.read_binary()) for path in needed}
