"""Writes and reads the lab's kubeconfigs: one cluster, one user with a token."""

from __future__ import annotations

import base64
from pathlib import Path

import yaml

from metallb_py.kube.auth import Access, Credentials


def write_kubeconfig(directory: Path, url: str, ca: bytes, token: str) -> Path:
    """Write the file `kubeconfig`, which only its owner may read."""
    path = directory / "kubeconfig"
    path.touch(mode=0o600)
    cluster = {"server": url, "certificate-authority-data": base64.b64encode(ca).decode()}
    document = {
        "apiVersion": "v1", "kind": "Config", "current-context": "lab", "preferences": {},
        "clusters": [{"name": "lab", "cluster": cluster}], "users": [{"name": "lab", "user": {"token": token}}],
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab", "namespace": "default"}}],
    }  # fmt: skip
    path.write_text(yaml.safe_dump(document, sort_keys=False), encoding="utf-8")
    return path


def admin_access(kubeconfig: str | Path) -> Access:
    """Read a kubeconfig that the lab wrote. Its form is known, so this needs no official client."""
    document = yaml.safe_load(Path(kubeconfig).read_text(encoding="utf-8"))
    cluster, user = document["clusters"][0]["cluster"], document["users"][0]["user"]
    return Access(cluster["server"], f"Bearer {user['token']}", ca=base64.b64decode(cluster["certificate-authority-data"]))


def admin_credentials(kubeconfig: str | Path) -> Credentials:
    """Return credentials for a KubeClient from a kubeconfig that the lab wrote."""
    return Credentials(lambda: admin_access(kubeconfig))
