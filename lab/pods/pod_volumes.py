"""Writes a Pod's volumes: Secrets, ConfigMaps, emptyDirs and the service account token.

The kubelet calls it before it starts a Pod, and periodically to pick up changes.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from lab.pods import podspec
from lab.pods.kinds import Pod
from lab.pods.podspec import MissingReferenceError
from metallb_py.kube import resources
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import NotFound

TOKEN_VALID_S: Final = 86400 * 30


class Volumes:
    """Writes the files of Pods; `ca` is the certificate of the API server."""

    def __init__(self, client: KubeClient, ca: bytes) -> None:
        self._client = client
        self._ca = ca

    async def write(self, pod: Pod, directory: Path) -> tuple[dict[str, Path], Mapping[tuple[str, str], podspec.CONTENTS]]:
        """Write the files of a Pod's volumes; return where each is, and the Secrets and ConfigMaps that were read.

        Raises:
            MissingReferenceError: one of them does not exist and is not optional.
        """
        contents = await self._read_sources(pod)
        where: dict[str, Path] = {}
        for volume in pod.spec.volumes or ():
            if volume.is_service_account:
                where[volume.name] = await self._write_service_account(pod, directory / "serviceaccount")
                continue
            path = where[volume.name] = directory / "volumes" / volume.name
            path.mkdir(parents=True, exist_ok=True)
            for kind, source in (("secret", volume.secret), ("configmap", volume.config_map)):
                if source is None:
                    continue
                name = getattr(source, "secret_name", "") or getattr(source, "name", "")
                data = contents.get((kind, name), {})
                chosen = podspec.files(data, source.items, of=f"{kind} {name!r}", optional=source.optional)
                _write_files(path, chosen, mode=source.default_mode, group=pod.spec.security_context.fs_group)
            if volume.empty_dir is not None:
                _make_writable(path, pod.spec.security_context.fs_group)
        return where, contents

    async def _read_sources(self, pod: Pod) -> dict[tuple[str, str], podspec.CONTENTS]:
        contents: dict[tuple[str, str], podspec.CONTENTS] = {}
        for source in podspec.sources(pod):
            try:
                if source.kind == "secret":
                    secret = await self._client.get(resources.SECRETS, source.name, pod.metadata.namespace)
                    contents["secret", source.name] = podspec.contents_of(secret.data, encoded=True)
                else:
                    config_map = await self._client.get(resources.CONFIG_MAPS, source.name, pod.metadata.namespace)
                    contents["configmap", source.name] = podspec.contents_of(config_map.data, encoded=False)
            except NotFound:
                if not source.optional:
                    raise MissingReferenceError(f"{source.kind} {pod.metadata.namespace}/{source.name} not found") from None
        return contents

    async def _write_service_account(self, pod: Pod, directory: Path) -> Path:
        """Write the service account's token, CA certificate and namespace, once."""
        if (directory / "namespace").exists():
            return directory
        namespace, account = pod.metadata.namespace, pod.spec.service_account_name or "default"
        token = await self._client.token(namespace, account, valid_s=TOKEN_VALID_S)
        files = {"token": token.encode(), "ca.crt": self._ca, "namespace": namespace.encode()}
        _write_files(directory, files, mode=0o644)  # As in a cluster: only the Pod's containers see the directory.
        return directory


def _make_writable(directory: Path, group: int | None) -> None:
    """Let every container of the Pod write to a directory; new files there belong to the Pod's group, if it has one."""
    if group is not None:
        os.chown(directory, -1, group)
    directory.chmod(0o777 if group is None else 0o2777)


def _write_files(directory: Path, files: podspec.CONTENTS, *, mode: int, group: int | None = None) -> None:
    """Make a directory contain exactly these files; each is replaced atomically. Their group may read them."""
    directory.mkdir(exist_ok=True)
    for name, content in files.items():
        path = directory / name
        if path.exists() and path.read_bytes() == content:
            continue
        temporary = directory / f".{Path(name).name}.new"
        temporary.write_bytes(content)
        temporary.chmod(mode)
        if group is not None:
            os.chown(temporary, -1, group)
            temporary.chmod(mode | 0o040)
        path.parent.mkdir(parents=True, exist_ok=True)
        temporary.rename(path)
    for path in directory.iterdir():
        if path.is_file() and path.name not in files:
            path.unlink()
