"""Builds the image as one archive for each architecture, and names it by its content."""

from __future__ import annotations

import hashlib
import io
import json
import platform
import re
import shutil
import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from tools.deploy import engine, shell
from tools.release import contents
from tools.release.files import File, tar
from tools.release.product import ROOT, product

LOCAL_REPOSITORY: Final = "localhost/metallb-py"
"""The image's name where no registry has it."""
BUILD_NAME: Final = f"{LOCAL_REPOSITORY}:unnamed-build"
OWN_BUILDER: Final = "apt"
"""The builder of `make image`. It has caches, and needs no base image or emulation, but it needs Debian or Ubuntu."""
BUILDERS: Final = (OWN_BUILDER, *engine.ENGINES)
OLDEST_GLIBC: Final = (2, 36)
CONTENT_TAG: Final = re.compile(r"v[\w.]+-[0-9a-f]{12}")
"""The form of content_tag(). An image with another tag is the user's own."""
FILES_WITH_THE_NAME: Final = frozenset({"index.json", "manifest.json"})
RECIPES: Final = ("Containerfile", "pyproject.toml", "tools/release/*.py", "tools/requirements/*.txt")
STAMP_SUFFIX: Final = ".sources"
"""Beside each archive, such a file has the digest of what it was built from."""


@dataclass(frozen=True, slots=True)
class Image:
    """A build. `archives` are by architecture, and still have BUILD_NAME."""

    tag: str
    archives: Mapping[str, Path]

    def archive(self, architecture: str, name: str) -> Path:
        """Write the archive of one architecture with another image name, and return its path."""
        renamed = shell.WORK / f"{architecture}.tar"
        rename(self.archives[architecture], renamed, name)
        return renamed


def choose_builder(wanted: str) -> str:
    """Return one of BUILDERS."""
    if wanted == OWN_BUILDER or (not wanted and _own_builder_suits()):
        return OWN_BUILDER
    return engine.find(wanted, "to build the image")


def _own_builder_suits() -> bool:
    """Return whether this machine has apt, the image's Python, and packages no older than those of Debian 12."""
    if not shutil.which("apt-get") or not contents.can_compile():
        return False
    _, glibc = platform.libc_ver()
    return tuple(map(int, re.findall(r"\d+", glibc))) >= OLDEST_GLIBC


def build(builder: str, architectures: Sequence[str]) -> Image:
    """Build the working tree, with its uncommitted changes, unless the last build had the same sources."""
    sources = _sources_digest(builder)
    archives = {}
    for architecture in architectures:
        archive = shell.WORK / f"metallb-py-{product().version}-{architecture}.tar"
        archives[architecture] = archive
        stamp = archive.with_suffix(STAMP_SUFFIX)
        if archive.exists() and stamp.exists() and stamp.read_text(encoding="utf-8") == sources:
            shell.note(f"The sources are unchanged, so {archive} is used again.")
            continue
        stamp.unlink(missing_ok=True)  # An interrupted build may leave half an archive.
        archive.unlink(missing_ok=True)  # Podman does not overwrite one.
        if builder == OWN_BUILDER:
            _build_with_apt(architecture)
        else:
            _build_with_engine(builder, architecture, archive)
        stamp.write_text(sources, encoding="utf-8")
    return Image(content_tag(list(archives.values())), archives)


def _sources_digest(builder: str) -> str:
    """Return a digest of all that the image is built from, except for the distribution's packages."""
    recipes = {str(path.relative_to(ROOT)): File(path.read_bytes()) for pattern in RECIPES for path in ROOT.glob(pattern)}
    return hashlib.sha256(builder.encode() + tar(contents.program() | recipes, timestamp=0)).hexdigest()


def _build_with_apt(architecture: str) -> None:
    shell.run(
        [
            shell.PYTHON,
            "-m",
            "tools.release",
            "image",
            "--architecture",
            architecture,
            "--name",
            BUILD_NAME,
            "--to",
            shell.WORK,
        ],
        f"the build for {architecture} failed",
        "It needs your distribution's mirror, conda-forge and PyPI. "
        "BUILDER=podman or BUILDER=docker builds the Containerfile instead.",
        timeout_s=shell.TRANSFER_TIMEOUT_S,
    )


def _build_with_engine(program: str, architecture: str, archive: Path) -> None:
    failure = f"the build for {architecture} failed"
    remedy = "It needs Docker Hub, Debian's mirrors, conda-forge and PyPI. "
    remedy += "For another architecture, Docker also needs qemu-user-static."
    build_command = [program, "build", "-f", "Containerfile"]
    if program == "podman":  # With this machine's base image, named by its ID, another architecture needs no emulation.
        command = [program, "build", "--quiet", "--target", "base", "."]
        base = shell.output(command, failure, remedy, timeout_s=shell.TRANSFER_TIMEOUT_S).strip()
        build_command += ["--build-arg", f"BASE={base}"]
    else:  # An attestation makes the image a manifest list, which `docker manifest create` refuses. Old versions lack the flag.
        build_command = ["env", "BUILDX_NO_DEFAULT_ATTESTATIONS=1", *build_command]
    shell.run(
        [*build_command, "--platform", f"linux/{architecture}", "-t", BUILD_NAME, "."],
        failure,
        remedy,
        timeout_s=shell.TRANSFER_TIMEOUT_S,
    )
    shell.run([program, "save", "-o", archive, BUILD_NAME], "cannot save the image", "Check the free disk space.")


def content_tag(archives: Sequence[Path]) -> str:
    """Return a tag that changes with the image's files.

    Nodes do not pull a tag twice, so other files need another tag. The same files keep theirs, so a repeated run restarts no
    Pod.
    """
    digest = hashlib.sha256()
    for archive in archives:
        with tarfile.open(archive) as content:
            (manifest,) = json.load(_open(content, "manifest.json"))
            config = json.load(_open(content, manifest["Config"]))
        # The labels name the commit, which also changes with the manual.
        container = {key: value for key, value in config["config"].items() if key != "Labels"}
        digest.update(json.dumps([config["rootfs"], container], sort_keys=True).encode())
    return f"v{product().version}-{digest.hexdigest()[:12]}"


def rename(source: Path, target: Path, name: str) -> None:
    """Copy an archive, and give its image another name than BUILD_NAME."""
    with tarfile.open(source) as old, tarfile.open(target, "w") as new:
        for member in old:
            if member.name in FILES_WITH_THE_NAME:
                text = _open(old, member.name).read().replace(BUILD_NAME.encode(), name.encode())
                member.size = len(text)
                new.addfile(member, io.BytesIO(text))
            elif member.isfile():
                new.addfile(member, _open(old, member.name))
            else:
                new.addfile(member)


def _open(archive: tarfile.TarFile, name: str) -> IO[bytes]:
    file = archive.extractfile(name)
    assert file is not None, name
    return file
