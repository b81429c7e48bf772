"""Gets Python from conda-forge. It runs before that Python exists, so it must work on 3.10.

`install VERSION FOLDER` installs it for this machine, for tools/python.sh.
`pin` pins the newest packages of the running version for the image, for `make lock UPGRADE=1`.
"""

import asyncio
import os
import sys
from pathlib import Path

import rattler

CHANNELS = ["https://conda.anaconda.org/conda-forge"]
PINS = Path(__file__).with_name("requirements") / "python.txt"
IN_IMAGE = {"python", "bzip2", "libexpat", "libffi", "liblzma", "libmpdec", "libuuid", "libzlib", "openssl", "zstd"}
OLDEST_GLIBC = rattler.GenericVirtualPackage(rattler.PackageName("__glibc"), rattler.Version("2.35"), rattler.BuildString("0"))


def specs(version: str) -> list[str]:
    """Return what to ask conda-forge for. The ABI excludes the build without the GIL, which needs other wheels."""
    return [f"python {version}.*", f"python_abi {version}.* *_cp{version.replace('.', '')}"]


async def install(version: str, folder: str) -> None:
    """Install Python and its libraries. The checksums come from the channel's index."""
    records = await rattler.solve(CHANNELS, specs(version), virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, folder, show_progress=False)


async def pin() -> None:
    """Write the checksum and the path of each package, for both architectures."""
    wanted = specs(f"{sys.version_info.major}.{sys.version_info.minor}")
    lines = ["# The image's Python: SHA-256 of conda-forge's packages. Written by: make lock UPGRADE=1\n"]
    for subdir in ("linux-64", "linux-aarch64"):
        records = await rattler.solve(CHANNELS, wanted, platforms=[subdir, "noarch"], virtual_packages=[OLDEST_GLIBC])
        in_image = [record for record in records if record.name.normalized in IN_IMAGE]
        in_image.sort(key=lambda record: record.file_name)
        lines += [f"{record.sha256.hex()}  {subdir}/{record.file_name}\n" for record in in_image]
    PINS.write_text("".join(lines), encoding="utf-8")


if __name__ == "__main__":
    asyncio.run(pin() if sys.argv[1] == "pin" else install(*sys.argv[2:]))
    os._exit(0)  # The threads of rattler crash the interpreter's orderly shutdown in about one run of seven.
