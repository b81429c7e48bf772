"""The image's Python: conda-forge's packages in tools/requirements/python.txt, verified by their hashes.

Debian and Ubuntu have older versions. The packages find their libraries by relative paths, so they are only unpacked.
"""

from __future__ import annotations

import hashlib
import io
import re
import ssl
import tarfile
import urllib.request
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path, PurePosixPath
from typing import Final

from tools.release import elf
from tools.release.files import File, Tree, cached_dir
from tools.release.product import ROOT

CHANNEL: Final = "https://conda.anaconda.org/conda-forge"
PINS: Final = ROOT / "tools" / "requirements" / "python.txt"
PYTHON: Final[str] = re.findall(r"/python-(3\.\d+)\.", PINS.read_text(encoding="utf-8"))[0]
"""The version in the image, such as 3.15."""
SUBDIRS: Final = {"amd64": "linux-64", "arm64": "linux-aarch64"}
PREFIX: Final = "usr/local"
STALLED_S: Final = 60

WANTED: Final = re.compile(r"bin/python3\.\d+$|lib/python3\.\d+/|lib/lib(?!python)[^/]+\.so[.\d]*$")
"""The interpreter, its standard library, and shared libraries. The interpreter does not load libpython."""
UNUSED: Final = re.compile(
    r"lib/python3[^/]*/(test|idlelib|ensurepip|pydoc_data|tkinter|turtledemo|curses|config-|site-packages)"
    r"|lib/python3[^/]*/lib-dynload/(_curses|_dbm|_tkinter|readline|_test|_ctypes_test|_xx|xx)"
    r"|.*/__pycache__/"
)


@dataclass(frozen=True, slots=True)
class Package:
    """A package of conda-forge."""

    name: str
    version: str
    build: str
    subdir: str


def packages(architecture: str, folder: Path) -> dict[Package, Tree]:
    """Return the packages and their files.

    Raises:
        SystemExit: a download failed, or has the wrong checksum.
    """
    subdir = SUBDIRS[architecture]
    pins = re.findall(rf"^(\w+)  ({subdir}/.+)$", PINS.read_text(encoding="utf-8"), re.MULTILINE)

    def download(to: Path) -> None:
        for sha256, path in pins:
            (to / PurePosixPath(path).name).write_bytes(fetch(f"{CHANNEL}/{path}", sha256))

    archives = cached_dir(folder, "python", repr(pins).encode(), download)
    unpacked = {}
    for archive in sorted(archives.glob("*.conda")):
        name, version, build = archive.stem.rsplit("-", 2)
        unpacked[Package(name, version, build, subdir)] = _files(name, archive)
    return unpacked


def fetch(url: str, sha256: str) -> bytes:
    """Return a file that has this checksum; raises like packages()."""
    tls = ssl.create_default_context()
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # It rejects the CAs of many proxies, which apt and pip accept.
    request = urllib.request.Request(url, headers={"User-Agent": "metallb-py"})  # noqa: S310 - The URL is the channel's.
    try:
        with urllib.request.urlopen(request, timeout=STALLED_S, context=tls) as response:  # noqa: S310
            content: bytes = response.read()
    except (OSError, HTTPException) as error:
        raise SystemExit(f"cannot download {url}: {error}") from None
    if hashlib.sha256(content).hexdigest() != sha256:
        raise SystemExit(f"{url} does not have the checksum in {PINS.relative_to(ROOT)}")
    return content


def added_to(system: Tree, installed: dict[Package, Tree]) -> Tree:
    """Return the system layer with Python.

    Raises:
        SystemExit: a shared library is missing. No smoke test would show that for another architecture.
    """
    python: Tree = {"usr/bin/python3": File(link=f"/{PREFIX}/bin/python{PYTHON}")}
    for files in installed.values():
        python |= files
    file_names = {PurePosixPath(path).name for path in system | python}
    for path, file in python.items():
        if file.content is None:
            continue
        if missing := elf.needed(file.content) - file_names:
            raise SystemExit(f"/{path} needs {', '.join(sorted(missing))}, which the image lacks")
        python[path] = File(elf.stripped(file.content), file.mode)  # Most of the interpreter's size is debugging data.
    return system | python


def _files(name: str, archive: Path) -> Tree:
    """Return the files of a package that the image needs, with its licenses and the record that scanners read."""
    tree = {}
    for path, file in _members(archive):
        if WANTED.match(path) and not UNUSED.match(path):
            tree[f"{PREFIX}/{path}"] = file
        elif path.startswith("info/licenses/"):
            tree[f"{PREFIX}/share/doc/{name}/{path.removeprefix('info/licenses/')}"] = file
        elif path == "info/index.json":
            tree[f"{PREFIX}/conda-meta/{archive.stem}.json"] = file
    return tree


def _members(archive: Path) -> Iterator[tuple[str, File]]:
    """Yield the files of a package, which is a zip archive of two tar archives."""
    with zipfile.ZipFile(archive) as outer:
        parts = [outer.read(name) for name in outer.namelist() if name.endswith(".tar.zst")]
    for part in parts:
        with tarfile.open(fileobj=io.BytesIO(part)) as content:
            for entry in content:
                if entry.issym():
                    yield entry.name, File(link=entry.linkname)
                elif member := content.extractfile(entry):
                    yield entry.name, File(member.read(), mode=entry.mode & 0o755)
