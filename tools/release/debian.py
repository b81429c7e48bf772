"""The image's system layer, from Debian or Ubuntu packages: glibc, setpriv, nft and conntrack; no shell or package manager.

apt resolves, downloads and verifies the packages for any architecture, using the host's sources and private state directories.
A third-party source neither replaces a package of the distribution, nor fails the build.
Maintainer scripts do not run; system() creates the files that they would.
"""

from __future__ import annotations

import io
import os
import platform
import re
import subprocess
import sys
import tarfile
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tools.release import elf
from tools.release.distribution import Distribution
from tools.release.files import DIRECTORY, File, Tree, cached_dir, file_lock

WANTED: Final = ("base-files", "ca-certificates", "conntrack", "libgcc-s1", "libsqlite3-0", "nftables", "util-linux")
"""The packages that are always in the image; libgcc is for the wheels, and SQLite for pyroute2.

Of their dependencies, those that match LIBRARY are downloaded, and added if these link to them.
"""
LIBRARY: Final = re.compile(r"z?lib.+")

LISTS_MAX_AGE_S: Final = 3600.0

UNUSED: Final = re.compile(
    # Shared data, except certificates and licenses.
    r"usr/share/(?!ca-certificates/|common-licenses/|doc/[^/]+/copyright$)"
    # Plugins of glibc.
    r"|usr/lib/[^/]+/(gconv|audit)"
    # Helpers and system integration.
    r"|usr/libexec/|usr/lib/(mime|valgrind|systemd|udev|init)"
    # Configuration, except the distribution's identity and the dynamic linker's.
    r"|etc/(?!os-release|debian_version|ld\.so)"
    # Programs, except the three that the image runs.
    r"|usr/s?bin/(?!(setpriv|nft|conntrack)$)"
    # Everything below the other top-level directories.
    r"|(boot|dev|home|media|mnt|opt|proc|root|run|srv|sys|tmp|var)/"
)
"""Paths that nothing in the image reads."""

MERGED: Final = ("bin", "lib", "lib32", "lib64", "libx32", "sbin")
"""Directories that are symlinks into /usr (merged /usr)."""


@dataclass(frozen=True, slots=True)
class Package:
    """A Debian package, with the content of its control file."""

    name: str
    version: str
    architecture: str
    control: str


def packages(architecture: str, folder: Path, *, sources: Path | None = None) -> dict[Package, Tree]:
    """Return the current packages and their files. `sources` is a directory that replaces the host's apt sources."""
    distribution = Distribution.of(platform.freedesktop_os_release())
    try:
        environment, plan = resolve(distribution, architecture, folder, sources)
    except SystemExit as error:
        if sources:
            raise
        # A mirror may be gone, or lack the architecture, as Ubuntu's do.
        sys.stderr.write(f"{error}\nUsing the servers of {distribution.origin} instead of this machine's apt sources.\n")
        official = folder / "official" / "sources"
        official.mkdir(parents=True, exist_ok=True)
        (official / "official.list").write_text(distribution.official_sources(architecture), encoding="utf-8")
        environment, plan = resolve(distribution, architecture, official.parent, official)
    # A line of the plan is like "Inst libc6:arm64 (2.36-9 Debian:12/stable [arm64])".
    line_by_package: dict[str, str] = {}
    for line in plan.splitlines():
        if line.startswith("Inst "):
            name_without_architecture = re.split("[ :]", line)[1]
            line_by_package[name_without_architecture] = line
    chosen_lines = [line for name, line in line_by_package.items() if _may_be_needed(name)]

    def download(to: Path) -> None:
        names = [line.split()[1] for line in chosen_lines]
        _run("apt-get", "download", "--quiet=2", *names, environment=environment, at=to)

    cache_key = "\n".join(chosen_lines).encode()  # The lines have the versions, so an update causes a new download.
    archives = cached_dir(folder, "archives", cache_key, download)
    available = {_package(archive): _files(archive) for archive in sorted(archives.glob("*.deb"))}
    return _with_libraries(available)


def resolve(distribution: Distribution, architecture: str, folder: Path, sources: Path | None) -> tuple[dict[str, str], str]:
    """Return the environment in which to run apt, and its plan to install WANTED.

    Raises:
        SystemExit: these sources do not provide the packages, or their security updates.
    """
    with file_lock(folder, "apt"):
        configuration = _apt_configuration(distribution, architecture, folder, sources)
        environment = os.environ | {"APT_CONFIG": str(configuration), "LC_ALL": "C"}
        stamp = folder / "read"  # Its mtime is that of the package lists, which are reused for an hour so that builds agree.
        lists_are_fresh = stamp.exists() and time.time() - stamp.stat().st_mtime <= LISTS_MAX_AGE_S
        if not lists_are_fresh:
            _update_lists(distribution, environment)
        plan = _run("apt-get", "install", "--simulate", "--quiet", *WANTED, environment=environment).decode()
        if not lists_are_fresh:
            stamp.touch()
    return environment, plan


def _update_lists(distribution: Distribution, environment: Mapping[str, str]) -> None:
    """Run `apt-get update`. Only a failure of the security suite is fatal, because apt would silently do without it."""
    try:
        _run("apt-get", "update", "--quiet=2", environment=environment)
    except SystemExit as error:
        if distribution.security_suite in str(error):
            raise
        sys.stderr.write(f"{error}\nGoing on with the other apt sources.\n")


def _may_be_needed(name: str) -> bool:
    return name in WANTED or bool(LIBRARY.fullmatch(name))


def _with_libraries(available: Mapping[Package, Tree]) -> dict[Package, Tree]:
    """Return the needed packages and those with the shared libraries that they load, which differ between distributions."""
    provider: dict[str, Package] = {}
    for package, files in available.items():
        for path in files:
            _, _, file_name = path.rpartition("/")
            provider[file_name] = package
    chosen = [package for package in available if package.name in WANTED]
    for package in chosen:  # Grows during iteration.
        for path, file in available[package].items():
            for soname in elf.needed(file.content or b""):
                if soname not in provider:
                    raise SystemExit(f"/{path} of {package.name} needs {soname}, which none of the downloaded packages has")
                if provider[soname] not in chosen:
                    chosen.append(provider[soname])
    return {package: files for package, files in available.items() if package in chosen}


def _apt_configuration(distribution: Distribution, architecture: str, folder: Path, sources: Path | None) -> Path:
    """Write an apt configuration with the host's sources and keys, and an empty set of installed packages."""
    for name in ("lists/partial", "cache/archives/partial", "preferences.d"):
        (folder / name).mkdir(parents=True, exist_ok=True)
    (folder / "status").touch()
    (folder / "preferences").write_text(distribution.preferences(), encoding="utf-8")
    file = folder / "apt.conf"
    settings = {
        "Dir::State::lists": folder / "lists",
        "Dir::State::status": folder / "status",
        "Dir::Cache": folder / "cache",
        "Dir::Etc::preferences": folder / "preferences",
        "Dir::Etc::preferencesparts": folder / "preferences.d",
        "Acquire::Languages": "none",
        "APT::Architecture": architecture,
        "APT::Architectures": architecture,
        "APT::Install-Recommends": "false",
        "APT::Sandbox::User": "root",  # The folder belongs to us, not to _apt.
    }
    if sources:
        settings |= {"Dir::Etc::sourcelist": os.devnull, "Dir::Etc::sourceparts": sources}
    file.write_text("".join(f'{key} "{value}";\n' for key, value in settings.items()), encoding="utf-8")
    return file


def _package(archive: Path) -> Package:
    control = _run("dpkg-deb", "--field", str(archive)).decode()
    fields = dict(re.findall(r"^(Package|Version|Architecture): (.*)$", control, re.MULTILINE))
    return Package(fields["Package"], fields["Version"], fields["Architecture"], control)


def _files(archive: Path) -> Tree:
    """Return the files of a package that the image needs, in the merged layout."""
    tree: Tree = {}
    data = _run("dpkg-deb", "--fsys-tarfile", str(archive))
    with tarfile.open(fileobj=io.BytesIO(data)) as content:
        for entry in content:
            path = entry.name.removeprefix("./").rstrip("/")
            if path in MERGED:
                continue  # Newer base-files ship these links themselves; system() adds them.
            if path.partition("/")[0] in MERGED:
                path = f"usr/{path}"
            if entry.isdir() or UNUSED.match(path):
                continue
            if entry.issym():
                tree[path] = File(link=entry.linkname)
            else:
                member = content.extractfile(entry)  # For a hard link this reads the file it leads to.
                assert member is not None, path
                tree[path] = File(member.read(), mode=entry.mode & 0o755)
    return tree


def system(installed: Mapping[Package, Tree]) -> Tree:
    """Return the files of all packages, plus those that their maintainer scripts would create."""
    tree: Tree = {}
    for files in installed.values():
        tree |= files
    certificates = [path for path in sorted(tree) if path.startswith("usr/share/ca-certificates/")]
    bundle = b""
    for path in certificates:
        certificate = tree.pop(path).content or b""
        bundle += certificate.strip() + b"\n"
    for name in MERGED:
        if any(path.startswith(f"usr/{name}/") for path in tree):
            tree[name] = File(link=f"usr/{name}")
    for package in installed:
        tree[f"var/lib/dpkg/status.d/{package.name}"] = File(package.control.encode())  # Scanners look here.
    return tree | {
        "etc/ssl/certs/ca-certificates.crt": File(bundle),
        "etc/passwd": File(b"root:x:0:0:root:/:/sbin/nologin\nnobody:x:65534:65534:nobody:/:/sbin/nologin\n"),
        "etc/group": File(b"root:x:0:\nnobody:x:65534:\n"),
        "etc/nsswitch.conf": File(b"passwd: files\ngroup: files\nhosts: files dns\n"),
        "tmp": File(mode=0o1777),
        **dict.fromkeys(("dev", "proc", "run", "sys"), DIRECTORY),  # Mount points.
    }


def _run(*command: str, environment: Mapping[str, str] | None = None, at: Path | None = None) -> bytes:
    """Return the output of a program.

    Raises:
        SystemExit: it failed; the message includes its stderr.
    """
    try:
        result = subprocess.run(command, env=environment, cwd=at, capture_output=True, check=False)
    except FileNotFoundError:
        raise SystemExit(f"{command[0]} is missing: the image is made of Debian packages, on Debian or Ubuntu") from None
    if result.returncode:
        raise SystemExit(f"{' '.join(command[:2])} failed: {result.stderr.decode(errors='replace').strip()}")
    return result.stdout
