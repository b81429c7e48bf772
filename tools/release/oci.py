"""Packs layers into an image archive: an OCI layout, plus the older index that `docker load` reads. Pure.

https://github.com/opencontainers/image-spec
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from tools.release.files import File, Tree, compressed, tar
from tools.release.product import Product

TYPES: Final = "application/vnd.oci.image"
RUN: Final[Mapping[str, Any]] = {
    "Entrypoint": ["metallb-py"],
    "Env": [
        "PATH=/usr/bin",
        "PYTHONUNBUFFERED=1",
        "PYTHONDONTWRITEBYTECODE=1",
        "TMPDIR=/dev/shm",
        "SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt",  # Python's OpenSSL would look below the path of its build.
    ],
    "User": "65534:65534",
    "WorkingDir": "/",
}
"""The container configuration; the same as in the Containerfile."""


def labels(product: Product) -> dict[str, str]:
    """Return the labels of the image."""
    values = {
        "title": "metallb-py",
        "description": product.description,
        "version": product.version,
        "revision": product.revision,
        "licenses": "Apache-2.0",
    }
    return {f"org.opencontainers.image.{key}": value for key, value in values.items() if value}


def archive(product: Product, architecture: str, layers: Sequence[Tree]) -> tuple[bytes, str]:
    """The archive, and the digest of the image in it."""
    blobs: Tree = {}

    def blob(content: bytes, kind: str) -> dict[str, Any]:
        digest = hashlib.sha256(content).hexdigest()
        blobs[f"blobs/sha256/{digest}"] = File(content)
        return {"mediaType": f"{TYPES}.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    # With the commit's time, a layer would get a new digest although its files are the same.
    plain = [tar(layer, timestamp=0) for layer in layers]
    packed = [blob(compressed(layer), "layer.v1.tar+gzip") for layer in plain]
    created = datetime.fromtimestamp(product.timestamp, UTC).isoformat().replace("+00:00", "Z")
    container: dict[str, Any] = {**RUN, "Labels": labels(product)}
    diff_ids = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in plain]
    config_document = {
        "created": created,
        "architecture": architecture,
        "os": "linux",
        "config": container,
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
        "history": [{"created": created, "created_by": "release"} for _ in layers],
    }
    config = blob(_json(config_document), "config.v1+json")
    manifest_document = {"schemaVersion": 2, "mediaType": f"{TYPES}.manifest.v1+json", "config": config, "layers": packed}
    manifest = blob(_json(manifest_document), "manifest.v1+json")
    names = {"io.containerd.image.name": product.image, "org.opencontainers.image.ref.name": product.image}
    index = {**manifest, "annotations": names, "platform": {"architecture": architecture, "os": "linux"}}
    for_docker = {"Config": _path(config), "RepoTags": [product.image], "Layers": [_path(layer) for layer in packed]}
    layout = blobs | {
        "oci-layout": File(_json({"imageLayoutVersion": "1.0.0"})),
        "index.json": File(_json({"schemaVersion": 2, "mediaType": f"{TYPES}.index.v1+json", "manifests": [index]})),
        "manifest.json": File(_json([for_docker])),
    }
    return tar(layout, timestamp=product.timestamp), manifest["digest"]


def _path(blob: Mapping[str, Any]) -> str:
    return f"blobs/{blob['digest'].replace(':', '/')}"


def _json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()
