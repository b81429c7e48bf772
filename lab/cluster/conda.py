"""Downloads programs from a conda channel into a cache, without conda.

Go programs need nothing but the C library, so dependencies are not resolved. A package is checked against its pinned SHA-256,
or without a pin against the one in the channel's index.
"""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import os
import platform
import shutil
import ssl
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from http.client import HTTPException
from pathlib import Path
from typing import Final

PLATFORMS: Final = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
MACOS_PLATFORMS: Final = {"x86_64": "osx-64", "arm64": "osx-arm64"}
STALLED_S: Final = 60.0


class DownloadError(Exception):
    """A package is not on offer, did not arrive, or is not what it should be."""


@dataclass(frozen=True, slots=True)
class Archive:
    """A package's file. Its path in the channel is PLATFORM/NAME-VERSION-BUILD.conda, or .tar.bz2."""

    sha256: str
    path: str

    def holds(self, package: str, version: str, subdir: str) -> bool:
        """Return whether this is that version of the package. Version 1.30 stands for every 1.30.x."""
        name, own, _build = self.path.rsplit("-", 2)
        return name == f"{subdir}/{package}" and f"{own}.".startswith(f"{version}.")


def host_platform() -> str:
    """Return conda's name for this machine's platform. On macOS, `make deploy` downloads kubectl and Helm."""
    machine = platform.machine()
    if platform.system() == "Darwin":
        return MACOS_PLATFORMS[machine]
    return PLATFORMS.get(machine, f"linux-{machine}")


def read_pins(file: Path) -> list[Archive]:
    """Read a file in the format of sha256sum, with comments."""
    return [Archive(*line.split()) for line in file.read_text(encoding="utf-8").splitlines() if not line.startswith("#")]


@dataclass(frozen=True, slots=True)
class Channel:
    """The packages that a channel has for one platform."""

    url: str
    cache: Path
    pins: Sequence[Archive]
    subdir: str = field(default_factory=host_platform)

    def pinned(self, package: str, version: str) -> Archive | None:
        """Return the pin of that version, if there is one."""
        return next((pin for pin in self.pins if pin.holds(package, version, self.subdir)), None)

    def newest(self, package: str, version: str) -> Archive:
        """Return the last build of that version in the channel's index; raise DownloadError if there is none."""
        import rattler  # noqa: PLC0415 - A warm cache does not need it.

        gateway = rattler.Gateway(cache_dir=self.cache / "index")

        async def query() -> list[list[rattler.RepoDataRecord]]:
            return await gateway.query([self.url], [self.subdir], [package], recursive=False)  # type: ignore[list-item]

        try:
            records = [record for found in asyncio.run(query()) for record in found if record.sha256]
        except Exception as error:  # rattler's exceptions have no common base class.
            raise DownloadError(f"cannot read the index of {self.url}: {error}") from error
        records.sort(key=lambda record: (record.version, record.build_number), reverse=True)
        for record in records:
            archive = Archive((record.sha256 or b"").hex(), f"{self.subdir}/{record.file_name}")
            if archive.holds(package, version, self.subdir):
                return archive
        offered = ", ".join(dict.fromkeys(str(record.version) for record in records)) or "none"
        raise DownloadError(f"{self.url} has no {package} {version} for {self.subdir}; its versions are: {offered}")

    def programs(self, package: str, version: str, names: Collection[str]) -> Path:
        """Return a directory with these programs of the package. Only the first call uses the network.

        Raises:
            DownloadError: the package could not be had.
            OSError: the cache cannot be written.
        """

        def fill(folder: Path) -> None:
            scratch = folder / "scratch"
            scratch.mkdir()
            self._fetch(package, version, scratch)
            _move_programs(names, scratch / "bin", folder)
            shutil.rmtree(scratch)

        return made_once(self._folder(package, version), fill)

    def _folder(self, package: str, version: str) -> Path:
        pin = self.pinned(package, version)
        return self.cache / f"{package}-{version}-{pin.sha256[:12] if pin else self.subdir}"

    def _fetch(self, package: str, version: str, folder: Path) -> None:
        """Download the package, and unpack it into the folder."""
        archive = self.pinned(package, version)
        if archive is None:
            say(f"download: {package} {version} has no pin for {self.subdir}; its checksum comes from the channel's index")
            archive = self.newest(package, version)
        file = folder / Path(archive.path).name
        _download(f"{self.url}/{archive.path}", archive.sha256, file, f"{package} {version}")
        _unpack(file)
        file.unlink()


def made_once(folder: Path, fill: Callable[[Path], None]) -> Path:
    """Return the directory.

    If it is missing, one process fills it while the others wait, and it appears whole or not at all.
    """
    if folder.is_dir():
        return folder
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_name(f".{folder.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.is_dir():
            unfinished = folder.with_name(f".{folder.name}.unfinished")
            shutil.rmtree(unfinished, ignore_errors=True)  # Left by a process that was killed.
            unfinished.mkdir()
            try:
                fill(unfinished)
                unfinished.rename(folder)
            finally:
                shutil.rmtree(unfinished, ignore_errors=True)
    return folder


def _download(url: str, sha256: str, file: Path, what: str) -> None:
    digest = hashlib.sha256()
    tls = ssl.create_default_context()
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # It rejects the CAs of many proxies, which apt and pip accept.
    request = urllib.request.Request(url, headers={"User-Agent": "metallb-py"})  # noqa: S310 - The URL is the channel's.
    try:
        with urllib.request.urlopen(request, timeout=STALLED_S, context=tls) as response, file.open("wb") as output:  # noqa: S310
            total = response.length or 0
            title = f"download: {what}, {total / 1e6:.0f} MB" if total else f"download: {what}"
            say(title, end="" if sys.stderr.isatty() else "\n")
            try:
                while chunk := response.read1(1 << 18):
                    digest.update(chunk)
                    output.write(chunk)
                    if total and sys.stderr.isatty():
                        say(f"\r{title}, {output.tell() / total:.0%}", end="")
            finally:
                if sys.stderr.isatty():
                    say("")
            if output.tell() < total:
                raise DownloadError(f"{url}: the connection ended after {output.tell()} of {total} bytes")
    except (OSError, HTTPException) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()  # It holds the response.
        raise DownloadError(f"{url}: {error}") from error
    if digest.hexdigest() != sha256:
        raise DownloadError(f"{url} has the wrong checksum: SHA-256 {digest.hexdigest()} instead of {sha256}")


def _unpack(archive: Path) -> None:
    from rattler.package_streaming import extract  # noqa: PLC0415 - A warm cache does not need it.

    try:
        extract(str(archive), str(archive.parent))  # type: ignore[arg-type] # It rejects the Path that it declares.
    except Exception as error:  # rattler's exceptions have no common base class.
        raise DownloadError(f"cannot unpack {archive.name}: {error}") from error


def _move_programs(names: Collection[str], source: Path, folder: Path) -> None:
    for name in names:
        program = (source / name).rename(folder / name)
        with program.open("rb") as file:
            os.fsync(file.fileno())  # After a power cut, the cache must not hold an empty program.


def say(text: str, end: str = "\n") -> None:
    """Print a line of progress."""
    print(text, end=end, file=sys.stderr, flush=True)
