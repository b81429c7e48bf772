"""The data needed to reach an API server: its address, how to verify it, and our credentials."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any


class CredentialsError(Exception):
    """The API server's address or credentials are unusable. The message names the file or variable, and the remedy."""


@dataclass(frozen=True, slots=True)
class Access:
    """Everything that a request needs. Certificates are PEM bytes; `authorization` is the value of that header."""

    server: str
    authorization: str | None = field(default=None, repr=False)
    ca: bytes | None = None
    client_certificate: bytes | None = None
    client_key: bytes | None = field(default=None, repr=False)
    verify: bool = True
    tls_server_name: str | None = None
    proxy: str | None = field(default=None, repr=False)
    namespace: str | None = None
    context: str = ""
    """The name of the kubeconfig context; empty without one."""
    expires_at: float | None = None
    """When the token expires, in seconds since the epoch; None when unknown."""
    files: tuple[Path, ...] = ()
    """The source files; a change to any of them triggers a reload."""
    headers: tuple[tuple[str, str], ...] = ()
    """Impersonation headers for every request."""


@dataclass(frozen=True, slots=True)
class Overrides:
    """Command-line values that replace those of a kubeconfig, like kubectl's flags.

    The names choose entries of the kubeconfig. `cluster` and `user` replace fields of these entries, by their names in the
    file.
    """

    context: str = ""
    cluster_name: str = ""
    user_name: str = ""
    cluster: Mapping[str, Any] = field(default_factory=dict)
    user: Mapping[str, Any] = field(default_factory=dict, repr=False)

    def __bool__(self) -> bool:
        return bool(self.context or self.cluster_name or self.user_name or self.cluster or self.user)


NO_OVERRIDES = Overrides()
