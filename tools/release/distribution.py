"""The Debian or Ubuntu release that this machine runs or derives from, and apt's settings to get its packages."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

DEBIAN: Final = "Debian"
UBUNTU: Final = "Ubuntu"


@dataclass(frozen=True, slots=True)
class Distribution:
    """A release. `origin` is as in its archive's Release file."""

    origin: str
    codename: str

    @classmethod
    def of(cls, os_release: Mapping[str, str]) -> Distribution:
        """Return the release for the fields of /etc/os-release. Derivatives such as Linux Mint name their base there."""
        if "UBUNTU_CODENAME" in os_release:
            return cls(UBUNTU, os_release["UBUNTU_CODENAME"])
        return cls(DEBIAN, os_release.get("DEBIAN_CODENAME") or os_release.get("VERSION_CODENAME", "sid"))

    @property
    def security_suite(self) -> str:
        """The suite with the security updates."""
        return f"{self.codename}-security"

    @property
    def suites(self) -> tuple[str, ...]:
        """The release and its updates, without backports."""
        return self.codename, f"{self.codename}-updates", self.security_suite

    def preferences(self) -> str:
        """Return apt preferences with which its packages win over those of any other source, even newer ones."""
        suite_field = "a" if self.origin == UBUNTU else "n"
        pins = [f"release o={self.origin},{suite_field}={suite}" for suite in self.suites]
        return "\n".join(f"Package: *\nPin: {pin}\nPin-Priority: 990\n" for pin in pins)

    def official_sources(self, architecture: str) -> str:
        """Return a sources.list with its own servers."""
        keyring = f"/usr/share/keyrings/{self.origin.lower()}-archive-keyring.gpg"
        components = "main universe" if self.origin == UBUNTU else "main"
        lines = [
            f"deb [signed-by={keyring}] {self._server(suite, architecture)} {suite} {components}\n" for suite in self.suites
        ]
        return "".join(lines)

    def _server(self, suite: str, architecture: str) -> str:
        if self.origin == UBUNTU:
            return "http://archive.ubuntu.com/ubuntu" if architecture == "amd64" else "http://ports.ubuntu.com/ubuntu-ports"
        return "http://deb.debian.org/debian-security" if suite == self.security_suite else "http://deb.debian.org/debian"
