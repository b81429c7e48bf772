"""`python -m lab.cluster.update_pins`: writes lab/cluster/pins.txt, the checksums of the versions in lab/cluster/binaries.py.

An existing pin is kept; delete its line to move to a newer build. The exit status is 1 if a package was not on offer.
"""

from __future__ import annotations

import dataclasses
import sys

from lab.cluster.binaries import CONDA_FORGE, KUBERNETES, OLDEST_HELM, OLDEST_KUBERNETES, OTHER_VERSIONS, PACKAGES, PINS
from lab.cluster.conda import PLATFORMS, DownloadError

WANTED = [
    (package, version)
    for package in PACKAGES
    for version in ((OTHER_VERSIONS[package],) if package in OTHER_VERSIONS else (KUBERNETES, OLDEST_KUBERNETES))
]
WANTED.append(("kubernetes-helm", OLDEST_HELM))


def main() -> int:
    """Pin every package for every platform."""
    lines, status = ["# SHA-256 of conda-forge's packages. Written by: python -m lab.cluster.update_pins\n"], 0
    for subdir in PLATFORMS.values():
        channel = dataclasses.replace(CONDA_FORGE, subdir=subdir)
        for package, version in WANTED:
            try:
                pin = channel.pinned(package, version) or channel.newest(package, version)
                lines.append(f"{pin.sha256}  {pin.path}\n")
            except DownloadError as error:
                sys.stderr.write(f"not pinned: {error}\n")
                status = 1
    PINS.write_text("".join(lines), encoding="utf-8")
    return status


if __name__ == "__main__":
    sys.exit(main())
