"""Converts MetalLB's configuration from before 0.13: the ConfigMap `config`, `configInline` in Helm values, and AddressPools.

A legacy pool contained its protocol and advertisements, which are now separate resources. Peers had no names, so every
advertisement went to all of them, as one without `peers` does now.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import yaml

from config import convert, yaml_text
from config.compile import STRUCTS
from config.kinds import GROUP, KINDS
from lbctl.documents.trees import Object, reference
from lbctl.migrate.reading import FieldReader, by_kind, reader_for
from lbctl.migrate.writing import ResourceWriter

SECTIONS: Final = ("address-pools", "peers", "bgp-communities", "bfd-profiles")
POOL: Final = {"auto-assign": "autoAssign", "avoid-buggy-ips": "avoidBuggyIPs"}
ADVERTISEMENT: Final = {
    "aggregation-length": "aggregationLength",
    "aggregation-length-v6": "aggregationLengthV6",
    "localpref": "localPref",
    "communities": "communities",
}
PEER: Final = {
    "my-asn": "myASN",
    "peer-asn": "peerASN",
    "peer-address": "peerAddress",
    "peer-port": "peerPort",
    "source-address": "sourceAddress",
    "hold-time": "holdTime",
    "keepalive-time": "keepaliveTime",
    "router-id": "routerID",
    "password": "password",
    "bfd-profile": "bfdProfile",
    "ebgp-multihop": "ebgpMultiHop",
}
PROFILE: Final = {
    "receive-interval": "receiveInterval",
    "transmit-interval": "transmitInterval",
    "detect-multiplier": "detectMultiplier",
    "echo-interval": "echoInterval",
    "echo-mode": "echoMode",
    "passive-mode": "passiveMode",
    "minimum-ttl": "minimumTtl",
}
PROTOCOLS: Final = ("layer2", "bgp")


def settings(document: Object) -> FieldReader | None:
    """Return the legacy configuration in a ConfigMap, in Helm values or on its own; None if there is none."""
    data = document.get("data")
    if document.get("kind") == "ConfigMap" and isinstance(data, Mapping):
        try:
            text = yaml_text.load(str(data.get("config", "")))
        except yaml.YAMLError, ValueError, RecursionError:
            return None
        return FieldReader(reference(document), text, "data.config") if _is_old(text) else None
    if _is_old(document):
        return FieldReader(reference(document), document)
    for path, values in (("", document), *document.items()):
        inline = values.get("configInline") if isinstance(values, Mapping) else None
        if isinstance(inline, Mapping) and _is_old(inline):
            return FieldReader(reference(document), inline, f"{path}.configInline".lstrip("."))
    return None


def _is_old(value: Any) -> bool:
    if not isinstance(value, Mapping):
        return False
    return any(name in value for name in SECTIONS)


def can_convert(document: Object) -> bool:
    """Return whether this module converts a document."""
    return _group(document) == GROUP or settings(document) is not None


def _group(document: Object) -> str:
    return str(document.get("apiVersion", "")).partition("/")[0]


def write(documents: Sequence[Object], writer: ResourceWriter) -> Iterable[FieldReader]:
    """Write the equivalent resources; yield the readers, whose notes the caller reports."""
    for document in documents:
        config = settings(document)
        if config is not None:
            _convert_config(config, writer)
            yield config
    for old in by_kind(documents, "AddressPool"):
        spec = old.inner("spec")
        pool_fields = spec.fields(_unchanged(POOL.values()))
        _pool(spec, old.ref.name, writer, pool_fields, "bgpAdvertisements", _unchanged(ADVERTISEMENT.values()))
        yield old
    for document in documents:
        kind = document.get("kind")
        if _group(document) == GROUP and kind in KINDS:
            if kind in STRUCTS:  # The other kinds are status objects.
                _copy(document, writer)
            kept = reader_for(document)
            kept.ignore("spec")
            yield kept


def _unchanged(names: Iterable[str]) -> dict[str, str]:
    """Return the renaming of fields that already have our names."""
    return {name: name for name in names}


def _copy(document: Object, writer: ResourceWriter) -> None:
    """Add a resource of a current kind without its server-set fields; a BGPPeer is converted to the current version."""
    is_old_peer = document.get("apiVersion") == convert.OLD and document.get("kind") == "BGPPeer"
    if is_old_peer and isinstance(document.get("spec"), Mapping):
        document = convert.convert(document, convert.NEW)
    ref = reference(document)
    old_metadata = document.get("metadata") or {}
    copied = {name: old_metadata[name] for name in ("labels", "annotations") if old_metadata.get(name)}
    resource = {name: value for name, value in document.items() if name != "status"}
    resource["metadata"] = {"name": ref.name, "namespace": ref.namespace or writer.namespace, **copied}
    writer.documents.append(resource)


def _convert_config(old: FieldReader, writer: ResourceWriter) -> None:
    for pool in old.each("address-pools"):
        _pool(pool, pool.get("name", ""), writer, pool.fields(POOL), "bgp-advertisements", ADVERTISEMENT)
    for number, peer in enumerate(old.each("peers"), start=1):
        nodes = [_selector(selector) for selector in peer.each("node-selectors")]
        writer.add("BGPPeer", f"peer-{number}", {**peer.fields(PEER), "nodeSelectors": nodes})
    for profile in old.each("bfd-profiles"):
        writer.add("BFDProfile", profile.get("name", ""), profile.fields(PROFILE))
    if names := old.get("bgp-communities", dict[str, Any]()):
        aliases = [{"name": str(name), "value": str(value)} for name, value in names.items()]
        writer.add("Community", "communities", {"communities": aliases})


def _pool(
    pool: FieldReader,
    name: str,
    writer: ResourceWriter,
    pool_fields: Mapping[str, Any],
    advertisements_key: str,
    renames: Mapping[str, str],
) -> None:
    protocol = pool.get("protocol", "")
    written = writer.pool(name, pool.strings("addresses"), **pool_fields)
    if written != name:
        pool.warn("name", f"the pool was renamed to {written}", f"update Services that request pool {name}", "renamed")
    copied = [advertisement.fields(renames) for advertisement in pool.each(advertisements_key)]
    if protocol == "bgp":
        for fields in copied or [{}]:
            writer.add("BGPAdvertisement", written, {"ipAddressPools": [written], **fields})
    elif protocol == "layer2":
        if copied:
            pool.skip(advertisements_key, "has no effect in a layer 2 pool")
        writer.add("L2Advertisement", written, {"ipAddressPools": [written]})
    else:
        remedy = f"use one of {', '.join(PROTOCOLS)}; the pool has no advertisement yet"
        pool.warn("protocol", f"unknown protocol {protocol!r}", remedy, "protocol")


def _selector(old: FieldReader) -> Mapping[str, Any]:
    names = _unchanged(("key", "operator", "values"))
    expressions = [expression.fields(names) for expression in old.each("match-expressions")]
    terms = {"matchLabels": old.get("match-labels", dict[str, Any]()), "matchExpressions": expressions}
    return {name: value for name, value in terms.items() if value}
