"""Fills the cache in advance, for tests and benchmarks, which run without a network. Each function raises PrerequisiteError."""

from __future__ import annotations

from lab.cluster import binaries, cilium, cni_build, images
from lab.network.topology import Cni


def for_api_server() -> None:
    """Download etcd and kube-apiserver."""
    binaries.install(programs=binaries.API_SERVER)


def for_lab() -> None:
    """Download the programs of the lab whose Pods are plain processes."""
    binaries.install(programs=binaries.LAB)


def for_cluster(version: str = binaries.KUBERNETES) -> None:
    """Download the programs of the cluster with containers, and the packages of our image."""
    binaries.install(version)
    images.base_layers()
    binaries.traefik()
    binaries.coredns()


def for_cni(cni: Cni) -> None:
    """Download and build what a cluster with this Pod network needs besides."""
    if cni is not Cni.BRIDGE:
        binaries.coredns()
    if cni.is_cilium:
        cilium.programs()
    elif cni is not Cni.BRIDGE:
        cni_build.programs()
