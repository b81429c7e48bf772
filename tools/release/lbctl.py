"""Builds lbctl as a single-file zipapp, for hosts that have Python.

Everything it needs is pure Python, except msgspec. The archive has msgspec for each system and version below, and
start_lbctl.py chooses the right one.
"""

from __future__ import annotations

import io
import zipfile
from pathlib import Path
from typing import Final

from tools.release.files import File, Tree, package_files
from tools.release.product import ROOT
from tools.release.wheels import download

SYSTEMS: Final = {
    "linux-x86_64": "x86_64-manylinux_2_28",
    "linux-aarch64": "aarch64-manylinux_2_28",
    "darwin-x86_64": "x86_64-apple-darwin",
    "darwin-arm64": "aarch64-apple-darwin",
}
"""uv's name for each system and machine, by Python's names."""
PYTHONS: Final = ("3.14", "3.15")
PURE: Final = (
    "aiohappyeyeballs", "aiohttp", "aiosignal", "attr", "frozenlist", "idna", "multidict", "prometheus_client", "propcache",
    "argcomplete", "jinja2", "markupsafe", "rich", "typing_extensions.py", "yaml", "yarl",
)  # fmt: skip
OURS: Final = ("config", "controller", "lbctl", "metallb_py", "speaker")
"""The daemons are included: lbctl predicts their decisions with their own code."""


def lbctl(cache: Path) -> bytes:
    """Return the zipapp, with a shebang so that it is executable."""
    files: Tree = {}
    for wheel in download(SYSTEMS["linux-x86_64"], PYTHONS[0], cache / "pure").values():
        files |= {path: file for path, file in wheel.items() if _is_needed_and_pure(path)}
    files |= package_files(ROOT, OURS)
    for system, target in SYSTEMS.items():
        for python in PYTHONS:
            msgspec_wheels = download(target, python, cache / f"msgspec-{system}-{python}", only="msgspec")
            for name, wheel in msgspec_wheels.items():
                native = f"native/{name}-{system}-{python}"
                files |= {f"{native}/{path}": file for path, file in wheel.items() if ".dist-info/" not in path}
    files["__main__.py"] = File((ROOT / "tools" / "release" / "start_lbctl.py").read_bytes())
    written = io.BytesIO(b"#!/usr/bin/env python3\n")
    written.seek(0, io.SEEK_END)
    with zipfile.ZipFile(written, "a", zipfile.ZIP_DEFLATED) as archive:
        for path, file in sorted(files.items()):
            archive.writestr(zipfile.ZipInfo(path), file.content or b"", zipfile.ZIP_DEFLATED)
    return written.getvalue()


def _is_needed_and_pure(path: str) -> bool:
    return path.startswith(PURE) and not path.endswith((".so", "METADATA"))
