"""Provides etcd, Kubernetes, Helm, Traefik and CoreDNS: from the directory in KUBEBUILDER_ASSETS, or else from conda-forge.

Downloads are cached outside the checkout. `python -m lab.cluster.binaries` makes all of them in advance, or with `--lab`
only the lab's. After changing a version here, run `python -m lab.cluster.update_pins`, which writes the checksums to pins.txt.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from lab.cluster.conda import Channel, DownloadError, made_once, read_pins
from lab.paths import PrerequisiteError

KUBERNETES: Final = "1.34.3"
OLDEST_KUBERNETES: Final = "1.29.4"
OLDEST_HELM: Final = "3.14.4"
OTHER_VERSIONS: Final = {"etcd": "3.4.16", "kubernetes-helm": "4.2.0", "traefik": "3.7.1", "coredns": "1.8.4"}
PACKAGES: Final = {
    "etcd": ("etcd",),
    "kubernetes-server": ("kube-apiserver", "kube-controller-manager", "kube-scheduler"),
    "kubernetes-node": ("kube-proxy", "kubelet"),
    "kubernetes-client": ("kubectl",),
    "kubernetes-helm": ("helm",),
    "traefik": ("traefik",),
    "coredns": ("coredns",),
}

API_SERVER: Final = ("etcd", "kube-apiserver")
LAB: Final = (*API_SERVER, "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubectl")
CLUSTER: Final = (*LAB, "kubelet", "helm")

ASSETS_ENV: Final = "KUBEBUILDER_ASSETS"
CACHE: Final = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / "metallb-py"
PINS: Final = Path(__file__).with_name("pins.txt")
CONDA_FORGE: Final = Channel("https://conda.anaconda.org/conda-forge", CACHE / "programs", read_pins(PINS))


def install(
    version: str = KUBERNETES, programs: Collection[str] = CLUSTER, *, channel: Channel = CONDA_FORGE, exact: bool = False
) -> Path:
    """Return one directory with these programs, and download those that are neither named by the user nor cached.

    The user's directory is KUBEBUILDER_ASSETS. It must match `version`, unless that is the default and `exact` is false.

    Raises:
        PrerequisiteError: a download failed, or KUBEBUILDER_ASSETS names a directory without kube-apiserver.
    """
    if not re.fullmatch(r"\d+\.\d+(\.\d+)?", version):
        raise PrerequisiteError(f"{version!r} is not a version of Kubernetes, such as {KUBERNETES}")
    named, version = _named(version, exact=exact or version != KUBERNETES)
    located = {name: named / name for name in programs if named and os.access(named / name, os.X_OK)}
    if named and len(located) == len(programs):
        return named
    # Prefer an etcd on the PATH for a cluster with kubelets, beside a user's directory, or if this platform has no pin.
    pinned_etcd = channel.pinned("etcd", OTHER_VERSIONS["etcd"])
    if "etcd" in programs and ("kubelet" in programs or named or not pinned_etcd) and (etcd := shutil.which("etcd")):
        located.setdefault("etcd", Path(etcd).absolute())
    try:
        for package, names in PACKAGES.items():
            if missing := [name for name in names if name in programs and name not in located]:
                folder = channel.programs(package, OTHER_VERSIONS.get(package, version), names)
                located |= {name: folder / name for name in missing}
        return _linked(located, channel.cache)
    except DownloadError as error:
        lacking = ", ".join(name for name in programs if name not in located)
        raise PrerequisiteError(
            f"the download failed: {error}. Try again, or set {ASSETS_ENV} to a directory that has {lacking}"
        ) from error
    except OSError as error:
        raise PrerequisiteError(f"cannot fill the cache: {error}. XDG_CACHE_HOME names another place for it") from error


def traefik() -> Path:
    """Return the program of the ingress controller; raises like install()."""
    return install(programs=("traefik",)) / "traefik"


def coredns() -> Path:
    """Return the program of the cluster DNS; raises like install()."""
    return install(programs=("coredns",)) / "coredns"


def oldest_helm() -> Path:
    """Return the oldest Helm that the manual allows; raises like install()."""
    try:
        return CONDA_FORGE.programs("kubernetes-helm", OLDEST_HELM, ["helm"]) / "helm"
    except (DownloadError, OSError) as error:
        raise PrerequisiteError(f"cannot download Helm {OLDEST_HELM}: {error}") from error


def kubeadm() -> Path:
    """Return kubeadm; raises like install(). It has its own cache: the usual one keeps only other programs of its package."""
    try:
        return replace(CONDA_FORGE, cache=CACHE / "kubeadm").programs("kubernetes-node", KUBERNETES, ["kubeadm"]) / "kubeadm"
    except (DownloadError, OSError) as error:
        raise PrerequisiteError(f"cannot download kubeadm: {error}") from error


def link(program: Path, name: Path) -> None:
    """Give a program a second name on a host's disk, from where a symbolic link would not reach it."""
    name.unlink(missing_ok=True)
    try:
        name.hardlink_to(program.resolve())
    except OSError:  # The cache is on another file system.
        shutil.copy(program, name)


def minor_version(program: Path) -> int:
    """Return 34 for a program of Kubernetes 1.34. One that was built without a version counts as the default."""
    printed = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
    return int(match[1] if (match := re.search(r"v1\.(\d+)", printed)) else KUBERNETES.split(".")[1])


def _named(version: str, *, exact: bool) -> tuple[Path | None, str]:
    """Return the user's directory, and the version in which to download what it lacks.

    That is the minor version of its API server, because a newer scheduler waits forever for resources that the server does not
    have.
    """
    if not (named := os.environ.get(ASSETS_ENV)):
        return None, version
    folder = Path(named).absolute()
    try:
        printed = subprocess.run([folder / "kube-apiserver", "--version"], capture_output=True, text=True, check=False).stdout
    except OSError as error:
        raise PrerequisiteError(
            f"{ASSETS_ENV}={named} has no program kube-apiserver ({error.strerror}); correct the variable, or unset it"
        ) from None
    match = re.search(r"v(1\.(\d+))\.\d+", printed)
    if exact:
        return (folder if match and f"{match[0]}.".startswith(f"v{version}.") else None), version
    return folder, match[1] if match and int(match[2]) < int(KUBERNETES.split(".")[1]) else version


def _linked(programs: Mapping[str, Path], cache: Path) -> Path:
    """Return a directory with links to the programs. Downloads get hard links, because a host's mounts may hide the cache."""

    def fill(folder: Path) -> None:
        for name, program in programs.items():
            (os.link if program.parent.parent == cache else os.symlink)(program, folder / name)

    key = hashlib.sha256(" ".join(sorted(map(str, programs.values()))).encode()).hexdigest()
    return made_once(cache / f"bin-{key[:12]}", fill)


def _download(arguments: list[str]) -> None:
    """Download what the tests need; with `--lab`, what the lab needs; or the named programs, and print their directory."""
    if arguments and "--lab" not in arguments:
        print(install(programs=arguments))
        return
    install(programs=LAB)
    if "--lab" not in arguments:
        install()
        with contextlib.suppress(PrerequisiteError):  # Few tests need these, and they report the failure.
            traefik()
            kubeadm()


if __name__ == "__main__":
    try:
        _download(sys.argv[1:])
    except PrerequisiteError as problem:
        print(f"set-up: {problem}", file=sys.stderr)
        sys.exit(2)
