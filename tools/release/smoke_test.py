"""Starts the programs of a freshly built image in a chroot, so that a broken image fails the build and not a rollout."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from tools.release.files import Tree, write
from tools.release.wheels import host_architecture

COMMANDS: Final = (
    *(("/usr/bin/metallb-py", program, "--help") for program in ("controller", "speaker", "lbctl")),
    ("/usr/bin/python3", "-c", "import cryptography.x509, exabgp.version, pyroute2, speaker.spawner, ssl"),
    ("/usr/bin/python3", "-c", "import bz2, ctypes, _decimal, lzma, _uuid, zlib"),
    *((program, "--version") for program in ("/usr/bin/setpriv", "/usr/sbin/nft", "/usr/sbin/conntrack")),
)


def smoke_test(layers: Iterable[Tree], architecture: str, commands: Iterable[Sequence[str]] = COMMANDS) -> str:
    """Run the commands in the image; return what was done, for the build's output.

    Raises:
        SystemExit: a command failed.
    """
    if architecture != host_architecture():
        return f"not started: this machine is not {architecture}"
    chroot = [shutil.which("chroot") or "/usr/sbin/chroot"]
    if os.geteuid():
        chroot = ["unshare", "--map-root-user", *chroot]
    if subprocess.run([*chroot, "/", "true"], capture_output=True, check=False).returncode:
        return "not started: chroot is not permitted here"
    with tempfile.TemporaryDirectory() as root:
        for layer in layers:
            write(layer, Path(root))
        for command in commands:
            result = subprocess.run(
                [*chroot, root, *command], env={"PATH": "/usr/bin"}, capture_output=True, text=True, check=False
            )
            if result.returncode:
                raise SystemExit(f"the image is broken: `{' '.join(command)}` failed in it:\n{result.stderr}")
    return "its programs start"
