"""A user's Podman and registry. Only `podman build` reaches the host's network, for Debian's packages and PyPI's wheels."""

from __future__ import annotations

import contextlib
import json
import os
import platform
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import trustme

from lab.cluster.binaries import CACHE
from lab.cluster.handle import Cluster
from lab.network import netns
from lab.waiting import wait_for
from tests.support.isolation import host_network
from tools.release.files import cached_dir
from tools.release.product import ROOT

REGISTRY = "localhost:5000"
BASE_IMAGE = "docker.io/library/debian:12-slim"


def own_sources(folder: Path, suite: str) -> list[Path]:
    """Return the distribution's files of apt sources. The image would lack the keys of third parties."""
    sources = [path for pattern in ("*.list", "*.sources") for path in folder.rglob(pattern)]
    with_updates = [path for path in sources if re.search(rf"(?m)^[^#\n]*{suite}-(updates|security)", path.read_text())]
    return with_updates or sources


def mirror_lists(sources: Sequence[Path]) -> set[Path]:
    """Return the local lists of mirrors that these apt sources name, as those of GitHub's runners do."""
    text = "\n".join(source.read_text() for source in sources)
    return set(map(Path, re.findall(r"(?m)^[^#\n]*mirror\+file:(\S+)", text)))


def base_image() -> Path:
    """Return a stand-in for BASE_IMAGE: the essential packages and apt, with the host's package sources and local CAs."""

    def bootstrap(folder: Path) -> None:
        sources = own_sources(Path("/etc/apt"), suite)
        options = ["--quiet", "--variant=apt", "--customize-hook=copy-in /usr/local/share/ca-certificates /usr/local/share"]
        for mirror_list in mirror_lists(sources):
            options += [
                f'--customize-hook=mkdir -p "$1"{mirror_list.parent}',
                f"--customize-hook=upload {mirror_list} {mirror_list}",
            ]
        with host_network():
            subprocess.run(["unshare", "--mount", "mmdebstrap", *options, suite, folder / "base.tar", *sources], check=True)

    suite = platform.freedesktop_os_release()["VERSION_CODENAME"]
    return cached_dir(CACHE, "base-image", suite.encode(), bootstrap) / "base.tar"


@contextlib.contextmanager
def podman(folder: Path) -> Iterator[None]:
    """Put a `podman` into the folder. It has a store of its own with the base image, and never asks Docker Hub."""
    with host_network():
        host_namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    (folder / "registries.conf").write_text('[[registry]]\nlocation = "docker.io"\nblocked = true\n')
    program = folder / "podman"
    program.write_text(f"""#!/bin/sh
        export BUILDAH_ISOLATION=chroot CONTAINERS_REGISTRIES_CONF={folder}/registries.conf
        [ "$1" != build ] || network="nsenter --net=/proc/{os.getpid()}/fd/{host_namespace}"
        exec $network unshare --mount {shutil.which("podman")} --events-backend=none --storage-driver=overlay \\
            --root={folder}/store --runroot={folder}/run --tmpdir={folder}/libpod "$@"
    """)
    program.chmod(0o755)
    try:
        subprocess.run([program, "import", "--quiet", base_image(), BASE_IMAGE], check=True)
        yield
    finally:
        os.close(host_namespace)


class Workstation:
    """Runs a user's commands in the clone."""

    def __init__(self, environment: dict[str, str]) -> None:
        # The tests may run under make. A user's make is no sub-make, and prints no directories.
        self._environment = {name: value for name, value in environment.items() if name not in {"MAKELEVEL", "MAKEFLAGS"}}

    def shell(self, script: str) -> str:
        done = subprocess.run(
            ["sh", "-ec", script], env=self._environment, cwd=ROOT, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout


@contextlib.contextmanager
def workstation(cluster: Cluster, podman_folder: Path, folder: Path) -> Iterator[Workstation]:
    """Run an empty REGISTRY. The workstation and each node have a server on their own loopback, and all share one storage."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    certificate = str(folder / "server.pem")
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(certificate)
    with contextlib.ExitStack() as servers:
        servers.enter_context(_server(folder, [], tls={"certificate": certificate, "key": certificate}))
        for node in cluster.nodes:  # containerd speaks plain HTTP to localhost.
            servers.enter_context(_server(folder, netns.enter(cluster.topology.netns(node), []), tls={}))
        path = f"{podman_folder}:{cluster.user.env['PATH']}"
        yield Workstation(cluster.user.env | {"PATH": path, "SSL_CERT_FILE": str(folder / "ca.pem")})


@contextlib.contextmanager
def _server(folder: Path, enter: Sequence[str], tls: dict[str, str]) -> Iterator[None]:
    settings = {
        "version": "0.1",
        "log": {"level": "error", "accesslog": {"disabled": True}},
        "storage": {"filesystem": {"rootdirectory": str(folder / "storage")}},
        "http": {"addr": REGISTRY, "tls": tls},
    }
    (folder / "registry.json").write_text(json.dumps(settings))
    probe = [*enter, "curl", "--silent", "--noproxy", "*", "--output", os.devnull, REGISTRY]
    with subprocess.Popen([*enter, "docker-registry", "serve", folder / "registry.json"]) as server:
        try:
            wait_for(lambda: server.poll() is not None or subprocess.call(probe) == 0, "the registry")
            assert server.returncode is None, "the registry has exited"
            yield
        finally:
            server.kill()
