"""Operations on parsed YAML of any shape: reading fields, walking, merging and building nested mappings. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from config.model import ObjectRef

Object = Mapping[str, Any]
"""A Kubernetes object, or a mapping in one."""


def reference(document: Any) -> ObjectRef:
    """Return kind, namespace and name of any document; those that it lacks are empty."""
    return ObjectRef(at(document, "kind", ""), at(document, "metadata.namespace", ""), at(document, "metadata.name", ""))


def at[T](document: Any, path: str, default: T) -> T:
    """Return the value at a path such as `spec.template`; `default` if it is absent or has another type."""
    for name in path.split("."):
        document = document.get(name) if isinstance(document, Mapping) else None
    return document if isinstance(document, type(default)) else default


def objects_at(document: Any, path: str) -> list[Mapping[str, Any]]:
    """Return the mappings in the list at a path."""
    return [element for element in at(document, path, list[Any]()) if isinstance(element, Mapping)]


def metadata_map(document: Mapping[str, Any], name: str) -> dict[str, str]:
    """Return the `labels` or `annotations` of an object."""
    return {str(key): str(value) for key, value in at(document, f"metadata.{name}", dict[str, Any]()).items()}


def is_well_formed(document: Any) -> bool:
    """Return whether kind and metadata have the types that the API server guarantees."""
    if not isinstance(document, Mapping) or not isinstance(document.get("kind", ""), str):
        return False
    metadata = document.get("metadata") or {}
    if not isinstance(metadata, Mapping):
        return False
    for name in ("name", "namespace"):
        if not isinstance(metadata.get(name) or "", str):
            return False
    for name in ("labels", "annotations"):
        table = metadata.get(name) or {}
        if not isinstance(table, Mapping):
            return False
    return True


def walk(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield a value and everything in it, each with a path such as `spec.addresses[0]`."""
    yield path, value
    if isinstance(value, Mapping):
        for key, inner in value.items():
            inner_path = f'{path}["{key}"]' if "." in str(key) else f"{path}.{key}".removeprefix(".")
            yield from walk(inner, inner_path)
    elif isinstance(value, list):
        for index, inner in enumerate(value):
            yield from walk(inner, f"{path}[{index}]")


def merge(base: Any, patch: Any) -> Any:
    """Apply a JSON merge patch (RFC 7386), as Helm does for values and Kustomize for custom resources."""
    if not isinstance(patch, Mapping):
        return patch
    merged = dict(base) if isinstance(base, Mapping) else {}
    for key, value in patch.items():
        merged[key] = merge(merged.get(key), value)
    return without_nulls(merged)


def without_nulls(mapping: Mapping[Any, Any]) -> dict[Any, Any]:
    """Return a copy without the keys whose value is null."""
    return {key: value for key, value in mapping.items() if value is not None}


def assign(tree: Any, keys: Sequence[str | int], value: Any) -> Any:
    """Return a copy with a value set under these keys and list indexes, as `helm --set` does; None deletes a key."""
    if not keys:
        return value
    key, *rest = keys
    if isinstance(key, int):
        items = list(tree) if isinstance(tree, list) else []
        items += [None] * (key + 1 - len(items))
        items[key] = assign(items[key], rest, value)
        return items
    mapping = dict(tree) if isinstance(tree, Mapping) else {}
    mapping[key] = assign(mapping.get(key), rest, value)
    return without_nulls(mapping)


def nest(keys: Sequence[str], value: Any) -> Any:
    """Return the nested mapping that has only this value, under these keys."""
    for key in reversed(keys):
        value = {key: value}
    return value
