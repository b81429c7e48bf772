"""`python3 -m tools.release`: builds release files; see --help. Makefile, Containerfile and the workflows call it.

The Containerfile and the workflows have only the standard library and uv, so no import of this module may need more.
"""

from __future__ import annotations

import argparse
import hashlib
import json
from pathlib import Path

from tools.release.chart_archive import package_chart
from tools.release.contents import Contents, contents
from tools.release.files import size, write
from tools.release.lbctl import lbctl
from tools.release.manifest import combined_manifest
from tools.release.oci import archive
from tools.release.product import ROOT, Product, product
from tools.release.sbom import sbom
from tools.release.smoke_test import smoke_test
from tools.release.wheels import MACHINES, host_architecture

MEGABYTE = 1_000_000
BUILD = ROOT / "build"


def main() -> None:
    """Build the artifacts that the command line names."""
    parser = argparse.ArgumentParser(prog="python3 -m tools.release", description="Build release artifacts.")
    parser.add_argument(
        "what", choices=("image", "chart", "all", "root"), help="root: unpack the image's layers, for the Containerfile"
    )
    parser.add_argument("--architecture", choices=MACHINES, action="append", help="repeatable (default: this machine's)")
    parser.add_argument("--name", default="", help="image name, such as registry.example.org/team/metallb-py")
    parser.add_argument("--to", type=Path, default=ROOT / "dist", help="output directory (default: dist)")
    options = parser.parse_args()
    architectures = options.architecture or [host_architecture()]
    if architectures[0] not in MACHINES:
        parser.error(f"there is no image for {architectures[0]}; choose amd64 or arm64 with --architecture (make: ARCH=)")
    options.to.mkdir(parents=True, exist_ok=True)
    release = product(options.name)
    if options.what in {"chart", "all"}:
        (options.to / f"metallb-py-{release.version}.tgz").write_bytes(package_chart(release))
    if options.what == "chart":
        return
    for architecture in architectures:
        image = contents(architecture, BUILD / "image")
        print(f"{architecture} image: {smoke_test(image.layers.values(), architecture)}")
        if options.what == "root":
            for name, tree in image.layers.items():
                write(tree, options.to / name)
        else:
            _image(image, architecture, release, options.to)
    if options.what == "all":
        (options.to / "metallb-py.yaml").write_text(combined_manifest(release), encoding="utf-8")
        (options.to / "lbctl").write_bytes(lbctl(BUILD / "lbctl"))
        (options.to / "lbctl").chmod(0o755)
        _sums(options.to)


def _image(image: Contents, architecture: str, release: Product, to: Path) -> None:
    """Write the archive of an image and its SBOM."""
    stem = to / f"metallb-py-{release.version}-{architecture}"
    content, digest = archive(release, architecture, list(image.layers.values()))
    Path(f"{stem}.tar").write_bytes(content)
    bill_of_materials = json.dumps(sbom(image), indent=1) + "\n"
    Path(f"{stem}.cdx.json").write_text(bill_of_materials, encoding="utf-8")
    unpacked = size(image.layers.values()) / MEGABYTE
    print(f"{stem}.tar: {release.image} {digest}, {unpacked:.0f} MB, {len(content) / MEGABYTE:.0f} MB compressed")


def _sums(folder: Path) -> None:
    """Write the checksums of all files, for `sha256sum --check SHA256SUMS`."""
    files = sorted(path for path in folder.iterdir() if path.is_file())
    files = [path for path in files if path.name != "SHA256SUMS"]
    lines = [f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in files]
    (folder / "SHA256SUMS").write_text("".join(lines), encoding="utf-8")


if __name__ == "__main__":
    main()
