"""Gets the Python of .python-version from conda-forge. It runs before that Python exists, so it must work on 3.10.

`install FOLDER` installs it for this machine, for tools/python.sh. `pin` prints the image's packages, for tools/lock.sh.
"""

import asyncio
import os
import sys
from pathlib import Path

import rattler

CHANNELS = ["https://conda.anaconda.org/conda-forge"]
VERSION = (Path(__file__).parents[1] / ".python-version").read_text(encoding="utf-8").strip()
SPECS = [f"python {VERSION}.*", f"python_abi {VERSION}.* *_cp{VERSION.replace('.', '')}"]
"""The ABI excludes the build without the GIL, which needs other wheels."""
IN_IMAGE = {"python", "bzip2", "libexpat", "libffi", "liblzma", "libmpdec", "libuuid", "libzlib", "openssl", "zstd"}
OLDEST_GLIBC = rattler.GenericVirtualPackage(rattler.PackageName("__glibc"), rattler.Version("2.35"), rattler.BuildString("0"))


async def install(folder: str) -> None:
    """Install Python and its libraries. The checksums come from the channel's index."""
    records = await rattler.solve(CHANNELS, SPECS, virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, folder, show_progress=False)


async def pin() -> None:
    """Print the checksum and the path of each package, for both architectures."""
    print("# The image's Python: SHA-256 of conda-forge's packages. Written by: tools/lock.sh --upgrade")
    for subdir in ("linux-64", "linux-aarch64"):
        records = await rattler.solve(CHANNELS, SPECS, platforms=[subdir, "noarch"], virtual_packages=[OLDEST_GLIBC])
        for record in sorted(records, key=lambda record: record.file_name):
            if record.name.normalized in IN_IMAGE:
                print(f"{record.sha256.hex()}  {subdir}/{record.file_name}")


if __name__ == "__main__":
    asyncio.run(pin() if sys.argv[1] == "pin" else install(sys.argv[2]))
    sys.stdout.flush()
    os._exit(0)  # The threads of rattler crash the interpreter's orderly shutdown in about one run of seven.
