"""The image's PyPI layer: the wheels in tools/requirements/runtime.txt, verified by their hashes."""

from __future__ import annotations

import platform
import re
import subprocess
import sys
import zipfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tools.release.files import File, Tree, cached_dir
from tools.release.interpreter import PREFIX, PYTHON
from tools.release.product import ROOT

PACKAGES: Final = f"{PREFIX}/lib/python{PYTHON}/site-packages"
MACHINES: Final = {"amd64": "x86_64", "arm64": "aarch64"}
UNUSED: Final = re.compile(
    r".*\.(pyi|pyx|pxd|c|h)$|(.*/)?tests?/|[^/]+\.data/(scripts|data|headers)/|[^/]+\.dist-info/(RECORD|REQUESTED)"
)
"""Files to leave out: types, C sources, tests, and commands that contain the path of another interpreter."""


def host_architecture() -> str:
    """Return Debian's name for this machine's architecture, or the kernel's if no image is built for it."""
    architectures = {machine: name for name, machine in MACHINES.items()}
    return architectures.get(platform.machine(), platform.machine())


def wheels(architecture: str, folder: Path) -> dict[str, Tree]:
    """Return the wheels for an architecture: name and version → their files below PACKAGES."""
    machine = MACHINES[architecture]
    platforms = [f"manylinux_2_{minor}_{machine}" for minor in range(36, 16, -1)]
    platforms.append(f"manylinux2014_{machine}")
    installed = {}
    for name, files in download(platforms, PYTHON, folder / "wheels").items():
        installed[name] = {f"{PACKAGES}/{path}": file for path, file in files.items()}
    return installed


def download(platforms: Sequence[str], python: str, folder: Path, *, only: str = "") -> dict[str, Tree]:
    """Return the wheels of the lock file for a platform, or one of them: name and version → their files."""
    lock = (ROOT / "tools" / "requirements" / "runtime.txt").read_text(encoding="utf-8")
    if only:
        lock = "".join(re.findall(rf"^{only}==.*\n(?: .*\n)*", lock, re.MULTILINE))
    arguments = [
        "--quiet",
        "--disable-pip-version-check",
        "--no-deps",
        "--require-hashes",
        "--only-binary=:all:",
        "--implementation=cp",
    ]
    arguments += [f"--python-version={python}", *(f"--platform={name}" for name in platforms)]

    def get(to: Path) -> None:
        wanted = to / "wanted.txt"
        wanted.write_text(lock, encoding="utf-8")
        command = [sys.executable, "-m", "pip", "download", *arguments, f"--dest={to}", f"--requirement={wanted}"]
        if subprocess.run(command, check=False).returncode:
            raise SystemExit(
                f"pip could not get the wheels of tools/requirements/runtime.txt for {platforms[0]}, Python {python}"
            )

    cache_key = (lock + " ".join(arguments)).encode()
    downloads = cached_dir(folder.parent, folder.name, cache_key, get)
    return {_name_and_version(wheel): _files(wheel) for wheel in sorted(downloads.glob("*.whl"))}


def _name_and_version(wheel: Path) -> str:
    name, version, *_ = wheel.name.split("-")
    return f"{name}-{version}"


def _files(wheel: Path) -> Tree:
    tree = {}
    with zipfile.ZipFile(wheel) as content:
        for entry in content.infolist():
            if not entry.is_dir() and not UNUSED.match(entry.filename):
                path = re.sub(r"^[^/]+\.data/(purelib|platlib)/", "", entry.filename)
                tree[path] = File(content.read(entry))
    return tree
