"""Clones in which `make deploy NODES=…` reaches the lab: `ssh` enters its nodes, and `docker` hands over a prepared archive."""

from __future__ import annotations

import gzip
import io
import json
import shlex
import tarfile
from pathlib import Path

from lab.cluster import images
from lab.cluster.handle import SYSTEM, Cluster
from tests.support.installs.clone import Clone
from tools.deploy.image import BUILD_NAME, STAMP_SUFFIX
from tools.deploy.shell import WORK
from tools.release import oci
from tools.release.files import File, tar


def clone_for(cluster: Cluster, folder: Path) -> Clone:
    clone = Clone(folder, cluster.user.env)
    clone.add_program("docker", '[ "$1" != save ] || cp next-build.tar "$3"')
    add_ssh(clone, cluster)
    return clone


def add_ssh(clone: Clone, cluster: Cluster) -> None:
    """Call it again after a node has booted, because that has new namespaces."""
    logins = [f'{node}) exec {shlex.join(cluster.hosts[node].enter(["sh", "-c"]))} "$2" ;;' for node in cluster.nodes]
    clone.add_program("ssh", f'while [ "${{1#-}}" != "$1" ]; do shift; done; case $1 in {" ".join(logins)} esac')


def next_build(clone: Clone, archive: bytes, files: dict[str, File]) -> None:
    """Make the next build this image, with more files."""
    for stamp in (clone.folder / WORK).glob(f"*{STAMP_SUFFIX}"):  # As if the sources had changed.
        stamp.unlink()
    with tarfile.open(fileobj=io.BytesIO(archive)) as content:
        (manifest,) = json.load(content.extractfile("manifest.json"))
        layers = [content.extractfile(name).read() for name in manifest["Layers"]]
    layers = [gzip.decompress(layer) if layer.startswith(b"\x1f\x8b") else layer for layer in layers]
    (clone.folder / "next-build.tar").write_bytes(images.archive(BUILD_NAME, [*layers, tar(files, timestamp=0)], oci.RUN))


def release_values(cluster: Cluster) -> dict:
    return json.loads(cluster.helm("get", "values", "metallb", "-n", SYSTEM, "-o", "json"))


def external_ips(cluster: Cluster) -> dict[str, dict]:
    services = cluster.get("services", "-A")["items"]
    load_balancers = [service for service in services if service["spec"]["type"] == "LoadBalancer"]
    return {service["metadata"]["name"]: service["status"]["loadBalancer"] for service in load_balancers}
