"""Converts BGPPeers between v1beta1 and v1beta2; no other kind has two versions. Pure.

Used by the conversion webhook and by config.compile, which handles only the storage version. It works on parsed JSON, because
the documents have passed only schema validation. Fields missing from the target version are dropped: a round trip through
v1beta1 loses nine.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from config.kinds import GROUP

OLD: Final = f"{GROUP}/v1beta1"
NEW: Final = f"{GROUP}/v1beta2"
NO_TIMER: Final = "0s"
"""An absent timer converts to this in both directions, as with MetalLB. to_model.py reads it as absent."""

SHARED: Final = (
    "myASN",
    "peerASN",
    "peerAddress",
    "sourceAddress",
    "peerPort",
    "routerID",
    "password",
    "bfdProfile",
    "ebgpMultiHop",
)


class ConversionError(ValueError):
    """A document cannot be converted; the message says why."""


def convert(document: Mapping[str, Any], wanted: str) -> dict[str, Any]:
    """Return the document as an object of apiVersion `wanted`. Its metadata stays; its status is dropped.

    Raises:
        ConversionError: not a BGPPeer, an unknown version, or not an object at all.
    """
    kind = document.get("kind")
    version = document.get("apiVersion")
    if kind != "BGPPeer":
        raise ConversionError(f"{kind!r} has only one version; only BGPPeer can be converted")
    if version == wanted:
        return dict(document)
    spec = document.get("spec")
    if not isinstance(spec, Mapping):
        raise ConversionError("the BGPPeer has no spec")
    if version == OLD and wanted == NEW:
        converted = _to_v1beta2(spec)
    elif version == NEW and wanted == OLD:
        converted = _to_v1beta1(spec)
    else:
        raise ConversionError(
            f"cannot convert a BGPPeer from {version!r} to {wanted!r}; supported versions are {OLD} and {NEW}"
        )
    return {"apiVersion": wanted, "kind": kind, "metadata": document.get("metadata", {}), "spec": converted}


def _to_v1beta2(spec: Mapping[str, Any]) -> dict[str, Any]:
    converted = _shared(spec)
    if not converted.get("peerPort"):
        converted.pop("peerPort", None)  # The storage version has a default for it.
    return converted


def _to_v1beta1(spec: Mapping[str, Any]) -> dict[str, Any]:
    return {"peerASN": 0, "peerAddress": "", **_shared(spec)}  # v1beta1 requires these two.


def _shared(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that both versions have, in the order of the struct."""
    converted: dict[str, Any] = {name: spec[name] for name in SHARED if name in spec}
    converted["holdTime"] = spec.get("holdTime") or NO_TIMER
    converted["keepaliveTime"] = spec.get("keepaliveTime") or NO_TIMER
    if spec.get("nodeSelectors"):
        converted["nodeSelectors"] = [_selector(selector) for selector in spec["nodeSelectors"]]
    return converted


def _selector(selector: object) -> dict[str, Any]:
    """Return the selector without empty fields. Apart from those, both versions write selectors alike."""
    if not isinstance(selector, Mapping):
        raise ConversionError("spec.nodeSelectors has an entry that is not an object")
    return {name: value for name, value in selector.items() if value}
