"""Which packages the real apt chooses for the image, among local repositories."""

import hashlib

import pytest

from tools.release import debian
from tools.release.distribution import Distribution

pytestmark = pytest.mark.needs("apt-get")
BOOKWORM = Distribution.of({"VERSION_CODENAME": "bookworm"})
MINT = Distribution.of({"VERSION_CODENAME": "wilma", "UBUNTU_CODENAME": "noble"})


def add_source(folder, origin, suite, version=None):
    """Add a source that has all wanted packages in one version. Without a version, it is dead."""
    (folder / "sources").mkdir(exist_ok=True)
    (folder / f"sources/{origin}-{suite}.list").write_text(f"deb [trusted=yes] file:{folder}/{origin} {suite} main\n")
    if version is None:
        return
    release = folder / origin / "dists" / suite
    (release / "main/binary-arm64").mkdir(parents=True)
    index = "".join(
        f"Package: {name}\nVersion: {version}\nArchitecture: arm64\nFilename: x\nSize: 1\n\n" for name in debian.WANTED
    )
    (release / "main/binary-arm64/Packages").write_text(index)
    names = f"Suite: stable\nCodename: {suite}" if origin == "Debian" else f"Suite: {suite}\nCodename: {suite.split('-')[0]}"
    checksum = f"{hashlib.sha256(index.encode()).hexdigest()} {len(index)} main/binary-arm64/Packages"
    (release / "Release").write_text(f"Origin: {origin}\n{names}\nDate: Mon, 01 Jan 2024 00:00:00 UTC\nSHA256:\n {checksum}\n")


def plan(distribution, folder):
    return debian.resolve(distribution, "arm64", folder / "cache", folder / "sources")[1]


@pytest.mark.parametrize("distribution", [BOOKWORM, MINT], ids=["Debian", "Ubuntu"])
def test_third_parties_neither_fail_the_build_nor_replace_a_package(distribution, tmp_path):
    add_source(tmp_path, distribution.origin, distribution.codename, 1)
    add_source(tmp_path, distribution.origin, distribution.security_suite, 2)
    add_source(tmp_path, distribution.origin, f"{distribution.codename}-backports", 3)
    add_source(tmp_path, "PPA", distribution.codename, 4)
    add_source(tmp_path, "gone", distribution.codename)
    assert "Inst nftables (2 " in plan(distribution, tmp_path)


def test_missing_security_updates_fail_until_they_are_back(tmp_path):
    add_source(tmp_path, "Debian", "bookworm", 1)
    add_source(tmp_path, "Debian", "bookworm-security")
    with pytest.raises(SystemExit, match="bookworm-security"):
        plan(BOOKWORM, tmp_path)
    add_source(tmp_path, "Debian", "bookworm-security", 2)
    assert "Inst nftables (2 " in plan(BOOKWORM, tmp_path)


def test_ubuntu_has_arm64_on_another_server():
    assert "ports.ubuntu.com/ubuntu-ports noble-security " in MINT.official_sources("arm64")
    assert "ports" not in MINT.official_sources("amd64")
