"""Loads the API server's address and credentials, from a service account or a kubeconfig, and keeps them fresh.

A token, CA bundle or client certificate rotated on disk is used within 10 s; a token at once after a 401. No secret is logged.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import tempfile
import time
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Final

from metallb_py.kube import kubeconfig
from metallb_py.kube.access import NO_OVERRIDES, Access, CredentialsError, Overrides

__all__ = ["Access", "Credentials", "CredentialsError"]

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
CHECK_INTERVAL_S: Final = 10.0  # A service account token is renewed at 80 % of its life, which is at least 10 minutes.
EXPIRY_MARGIN_S: Final = 10.0


class Credentials:
    """An Access that is reloaded when its files change.

    `read` loads it. If loading can block for long, `read_async` is used instead after the first time.

    Raises:
        CredentialsError: at construction, when the first read fails. After a later failure the last good Access stays.
    """

    def __init__(
        self,
        read: Callable[[], Access],
        read_async: Callable[[], Awaitable[Access]] | None = None,
        *,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._read = read
        self._read_async = read_async
        self._clock = clock
        self._lock = asyncio.Lock()
        self.access = read()
        self._stamps = _stamps(self.access.files)
        self._check_at = clock() + CHECK_INTERVAL_S
        self.problem = ""
        """The error of the last reload; empty if it succeeded."""

    @classmethod
    def from_environment(
        cls,
        given: str | None = None,
        *,
        environment: Mapping[str, str] = os.environ,
        service_account: Path = SERVICE_ACCOUNT,
        overrides: Overrides = NO_OVERRIDES,
        like_kubectl: bool = False,
        clock: Callable[[], float] = time.monotonic,
    ) -> Credentials:
        """Use the first of: the given kubeconfig, $KUBECONFIG, the Pod's service account and ~/.kube/config.

        That is the order of Kubernetes controllers. With `like_kubectl`, the service account comes last, and is also used if
        the kubeconfig selects no cluster. `overrides` apply only to a kubeconfig, so they rule out the service account.
        """
        path = given or environment.get("KUBECONFIG", "")
        home = environment.get("HOME") or environment.get("USERPROFILE", "/root")
        default_file = Path(home) / ".kube" / "config"
        in_pod = bool(environment.get("KUBERNETES_SERVICE_HOST"))
        if in_pod and not given and not overrides:
            has_kubeconfig = bool(path)
            if like_kubectl:
                has_kubeconfig = kubeconfig.selects_cluster(path or str(default_file))
            if not has_kubeconfig:
                return cls(lambda: read_service_account(service_account, environment), clock=clock)
        if not path and kubeconfig.may_exist(default_file):
            path = str(default_file)
        if path or overrides.cluster.get("server"):
            return cls.from_kubeconfig(path, environment, overrides=overrides, clock=clock)
        if overrides:
            raise CredentialsError(
                f"these flags override a kubeconfig, but {default_file} does not exist; specify a kubeconfig or a server"
            )
        raise CredentialsError(
            f"no API server configured: KUBECONFIG and KUBERNETES_SERVICE_HOST are not set, and {default_file} is missing"
        )

    @classmethod
    def from_kubeconfig(
        cls,
        path: str,
        environment: Mapping[str, str] = os.environ,
        *,
        overrides: Overrides = NO_OVERRIDES,
        clock: Callable[[], float] = time.monotonic,
    ) -> Credentials:
        """Return the credentials in a kubeconfig, or in several, separated as in $PATH."""
        return cls(
            lambda: kubeconfig.read(path, environment, overrides),
            lambda: kubeconfig.read_async(path, environment, overrides),
            clock=clock,
        )

    def namespace(self) -> str | None:
        """Return the namespace of the service account, or of the kubeconfig's context; None if neither has one."""
        return self.access.namespace

    async def reload_if_changed(self) -> bool:
        """When a check is due, reload after a changed file, a failed reload or an expiry; return whether the access changed."""
        now = self._clock()
        if now < self._check_at:
            return False
        self._check_at = now + CHECK_INTERVAL_S
        expires_at = self.access.expires_at
        expiring = expires_at is not None and expires_at - EXPIRY_MARGIN_S <= time.time()
        if expiring or self.problem or _stamps(self.access.files) != self._stamps:
            return await self.reload(self.access)
        return False

    async def reload(self, old: Access) -> bool:
        """Reload after a 401; return whether the access now differs from `old`.

        If several requests fail with the same token, one reloads and the others wait for it.
        """
        async with self._lock:
            if self.access == old:
                await self._replace()
            return self.access != old

    async def _replace(self) -> None:
        stamps = _stamps(self.access.files)  # Before the read, so that a change during it causes another reload.
        try:
            access = await self._read_async() if self._read_async is not None else self._read()
        except CredentialsError as error:
            self.problem = str(error)  # A file may be mid-replacement; the next check retries.
            return
        self.problem = ""
        self._stamps = stamps if access.files == self.access.files else _stamps(access.files)
        if access != self.access:
            self.access = access


def load_client_certificate(context: ssl.SSLContext, certificate: bytes, key: bytes | None) -> None:
    """Load a certificate into a context. `ssl` accepts only paths, so it passes through a private temporary folder."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "client.pem")
        file.write_bytes(certificate + b"\n" + (key or b""))
        try:
            context.load_cert_chain(file)
        except ssl.SSLError as error:
            raise CredentialsError(f"the client certificate cannot be used: {error}") from error


def read_service_account(folder: Path, environment: Mapping[str, str]) -> Access:
    """Return the access of a pod: the kubelet puts token, ca.crt and namespace into a folder, the address into variables."""
    host = environment.get("KUBERNETES_SERVICE_HOST", "")
    port = environment.get("KUBERNETES_SERVICE_PORT", "443") or "443"
    if ":" in host:
        host = f"[{host}]"
    token = folder / "token"
    ca = folder / "ca.crt"
    namespace = folder / "namespace"
    return Access(
        server=f"https://{host}:{port}",
        authorization=f"Bearer {_read_text(token)}",
        ca=_read_text(ca).encode(),
        namespace=_read_text(namespace) if namespace.exists() else None,
        files=(token, ca),
    )


def _read_text(path: Path) -> str:
    """Return the content of a file without the newline that editors add."""
    try:
        text = path.read_text(encoding="utf-8").strip()
    except (OSError, UnicodeDecodeError) as error:
        raise CredentialsError(f"cannot read {path}: {error}") from error
    if not text:
        raise CredentialsError(f"{path} is empty")
    return text


def _stamps(files: tuple[Path, ...]) -> tuple[tuple[int, int, int] | None, ...]:
    """Return values that change when a file is written or replaced (the kubelet swaps a symbolic link)."""
    stamps: list[tuple[int, int, int] | None] = []
    for path in files:
        try:
            state = path.stat()
        except OSError:
            stamps.append(None)
        else:
            stamps.append((state.st_mtime_ns, state.st_size, state.st_ino))
    return tuple(stamps)
