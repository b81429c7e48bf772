"""Validates a parsed JSON document against the structural schema of its kind, and collects all violations.

msgspec stops at the first bad field, so config.compile calls this before decoding. The schema is the CRD's, except that unknown
fields are reported rather than pruned. String formats such as addresses are left to config.values, which has better messages.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from config.problem import Finding
from config.suggestions import did_you_mean
from config.text import INT64_MAX, quoted, sanitize

JSON_NAMES: Final[Mapping[type, str]] = {
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
    type(None): "null",
}
SCALARS: Final = frozenset({"boolean", "integer", "number"})
SHOWN_MAX: Final = 80
INT64_MIN: Final = -(2**63)
"""An integer in the Kubernetes API lies between this and INT64_MAX, unless the schema sets a narrower range."""


def show(value: object) -> str:
    """Return the value as JSON text, shortened for messages."""
    try:
        text = json.dumps(value, ensure_ascii=False, default=str, sort_keys=True)
    except RecursionError, TypeError, ValueError:  # Nested too deep, keys that cannot be sorted, a number of 4,300 digits.
        return "(cannot be shown)"
    return sanitize(text, SHOWN_MAX)


def as_stored(value: Any, schema: Mapping[str, Any]) -> Any:
    """Return the value as the API server stores it: without null fields (a YAML list with only comments is null)."""
    if isinstance(value, dict) and "properties" in schema:
        fields = schema["properties"]
        stored = {}
        for name, member in value.items():
            is_null_field = member is None and name in fields  # An unknown one stays, so that it is reported.
            if not is_null_field:
                stored[name] = as_stored(member, fields.get(name, {}))
        return stored
    if isinstance(value, list):
        return [as_stored(item, schema.get("items", {})) for item in value]
    return value


def findings(value: object, schema: Mapping[str, Any], path: str) -> Iterator[Finding]:
    """Yield everything in `value` that the schema does not allow."""
    wanted = schema["type"]
    actual = JSON_NAMES.get(type(value), type(value).__name__)
    if actual != wanted:
        lacks_quotes = wanted == "string" and actual in SCALARS
        remedy = "quote the value" if lacks_quotes else f"use {_article(wanted)}"
        message = f"must be {_article(wanted)}, not {_article(actual)}"
        yield Finding(path, "type", message, remedy, _show_unless_secret(path, value))
        return
    match value:
        case dict():
            yield from _object(value, schema, path)
        case list():
            if len(value) < schema.get("minItems", 0):
                yield Finding(path, "too-few", f"needs at least {schema['minItems']} entry", "add one", show(value))
            for index, item in enumerate(value):
                yield from findings(item, schema["items"], f"{path}[{index}]")
        case _:
            yield from _scalar(value, schema, path)


def _object(value: Mapping[str, object], schema: Mapping[str, Any], path: str) -> Iterator[Finding]:
    if "additionalProperties" in schema:
        for key, member in value.items():
            yield from findings(member, schema["additionalProperties"], f"{path}[{key}]")
        return
    known = schema.get("properties", {})
    for name in schema.get("required", ()):
        if name not in value:
            yield Finding(f"{path}.{name}", "required", "is required", f"add {name}")
    for name, member in value.items():
        if name in known:
            yield from findings(member, known[name], f"{path}.{name}")
        else:
            yield unknown_field(f"{path}.{name}", name, known)


def _scalar(value: Any, schema: Mapping[str, Any], path: str) -> Iterator[Finding]:
    if "enum" in schema and value not in schema["enum"]:
        choices = ", ".join(map(str, schema["enum"]))
        yield Finding(path, "enum", f"unknown value {show(value)}", f"use one of {choices}", show(value))
    if schema["type"] != "integer":
        return
    low = schema.get("minimum", INT64_MIN)
    high = schema.get("maximum", INT64_MAX)
    if not low <= value <= high:
        yield Finding(path, "range", f"{value} is out of range", f"use a number from {low} to {high}", show(value))


def unknown_field(path: str, name: str, known: Iterable[str]) -> Finding:
    """Return the finding for an unknown field. The value is omitted, since a misspelt field may hold a password.

    The remedy is never "remove it", which could invert the user's intent.
    """
    remedy = did_you_mean(name, known)
    if not remedy:
        names = ", ".join(sorted(known))
        remedy = f"known fields: {names}" if known else "no fields are allowed here"
    return Finding(path, "unknown-field", f"unknown field {quoted(name)}", remedy)


def _show_unless_secret(path: str, value: object) -> str:
    """Return the value, unless it may contain a password: `password:x` without a space turns the whole spec into a string."""
    may_hold_password = path == "spec" or "password" in path.lower()
    return "" if may_hold_password else show(value)


def _article(name: str) -> str:
    if name == "null":
        return name
    return f"an {name}" if name[0] in "aio" else f"a {name}"
