"""The entry point of dist/lbctl (tools.release.lbctl): unpacks msgspec, then runs lbctl.

msgspec is compiled, and the interpreter cannot load compiled code from an archive. The archive has it for several systems and
versions.
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
import platform
import shutil
import sys
import tempfile
import zipfile
from pathlib import Path


def unpack(archive: Path, caches: Path) -> str:
    """Extract msgspec for this interpreter and return its directory; "" if the archive has none."""
    suffix = f"-{platform.system()}-{platform.machine()}-{sys.version_info.major}.{sys.version_info.minor}".lower()
    with zipfile.ZipFile(archive) as content:
        bundled = [name for name in content.namelist() if name.startswith("native/")]
        files = [name for name in bundled if _build_of(name).endswith(suffix)]
        if not files:
            return ""
        place = caches / "lbctl" / _build_of(files[0])
        if not place.is_dir():
            place.parent.mkdir(parents=True, exist_ok=True)
            new = Path(tempfile.mkdtemp(dir=place.parent))
            content.extractall(new, files)
            with contextlib.suppress(OSError):  # Another lbctl was faster.
                (new / "native" / place.name).rename(place)
            shutil.rmtree(new)
        return str(place)


def _build_of(name: str) -> str:
    """Return the directory below native/ that a file of the archive is in."""
    return name.split("/")[1]


def start() -> int:
    """Run lbctl; return the exit status."""
    if sys.version_info < (3, 14):
        sys.exit(f"lbctl: needs Python 3.14 or newer, this is {platform.python_version()}")
    archive = Path(__file__).parent
    try:
        caches = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
        native = unpack(archive, caches)
        if native:
            sys.path.insert(1, native)
    except OSError as error:
        sys.exit(f"lbctl: {error}; set XDG_CACHE_HOME to a writable directory")
    if importlib.util.find_spec("msgspec") is None:
        sys.exit(
            f"lbctl: no msgspec is bundled for Python {platform.python_version()} here; run: python3 -m pip install msgspec"
        )
    from lbctl.__main__ import main  # noqa: PLC0415 - not before the path is complete

    return main()


if __name__ == "__main__":
    sys.exit(start())
