"""Builds BGP resources, and lists the errors of a compiled configuration."""

from __future__ import annotations

from typing import Any

from config.compile import Compiled
from config.problem import Severity
from tests.support.builders import NAMESPACE

PEER = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}


def a_document(kind: str, name: str, *, created: int = 0, version: str = "v1beta1", **spec: Any) -> dict[str, Any]:
    metadata = {"name": name, "namespace": NAMESPACE, "creationTimestamp": f"2026-01-01T00:00:{created:02}Z"}
    return {"apiVersion": f"metallb.io/{version}", "kind": kind, "metadata": metadata, "spec": spec}


def a_peer(name: str = "peer", **spec: Any) -> dict[str, Any]:
    return a_document("BGPPeer", name, version="v1beta2", **{**PEER, **spec})


def an_ad(name: str = "ad", **spec: Any) -> dict[str, Any]:
    return a_document("BGPAdvertisement", name, **spec)


def a_community(name: str, *, created: int = 0, **aliases: str) -> dict[str, Any]:
    pairs = [{"name": key, "value": value} for key, value in aliases.items()]
    return a_document("Community", name, created=created, communities=pairs)


def errors(result: Compiled) -> list[tuple[str, str, str]]:
    return [(one.object.name, one.path, one.message) for one in result.problems if one.severity is Severity.ERROR]
