"""Generates the CustomResourceDefinitions from KINDS.

Fields, limits and descriptions are defined once, in the structs of config.kinds. This module converts msgspec's JSON schema to
the structural schema that Kubernetes requires. config.check validates against the same schema, so the API server and the
daemons agree. `lbctl generate` writes the files to manifests/crds.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, Final

import msgspec
import yaml

from config.kinds import GROUP, KINDS, Kind, PrinterColumn, Version

HEADER: Final = "# Written by `lbctl generate` from config/kinds. Change the structs there, then generate again.\n"

WEBHOOK_SERVICE: Final[Mapping[str, Any]] = {"namespace": "metallb-system", "name": "metallb-webhook-service"}
"""The conversion webhook: the controller, behind this Service. controller.webhooks.certificates adds the caBundle."""
CONVERSION_PATH: Final = "/convert"

NEVER_PRUNED: Final[Mapping[str, str]] = {
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
    "kustomize.toolkit.fluxcd.io/prune": "disabled",
}
"""The annotations that keep Argo CD and Flux from deleting a CRD, and with it all its objects."""

TYPE_META: Final[Mapping[str, dict[str, Any]]] = {
    "apiVersion": {"type": "string", "description": "API version of this object."},
    "kind": {"type": "string", "description": "Kind of this object."},
    "metadata": {"type": "object"},
}

ATOMIC_LISTS: Final = frozenset({"matchExpressions", "values"})
"""Fields of a label selector that server-side apply replaces completely, as in the built-in LabelSelector."""

ATOMIC_MAPS: Final = frozenset({"LabelSelector", "SecretReference"})
"""Structs that server-side apply replaces completely, as in the built-in types."""


@cache
def structural(struct: type[msgspec.Struct]) -> dict[str, Any]:
    """Return the OpenAPI v3 structural schema of one version of a kind. Callers must not change it."""
    schema = msgspec.json.schema(struct)
    definitions = schema.get("$defs", {})
    whole = _inline(schema, definitions)
    own_properties = {name: member for name, member in whole["properties"].items() if name not in TYPE_META}
    whole["properties"] = {**TYPE_META, **own_properties}
    return whole


def _inline(schema: Mapping[str, Any], definitions: Mapping[str, Any]) -> dict[str, Any]:
    """Return the schema without references, unions with null, titles and empty defaults."""
    if "$ref" in schema:
        _, _, name = schema["$ref"].rpartition("/")
        overrides = {key: value for key, value in schema.items() if key not in {"$ref", "$defs"}}
        target = {**definitions[name], **overrides}
        extra = {"x-kubernetes-map-type": "atomic"} if name in ATOMIC_MAPS else {}
        return {**_inline(target, definitions), **extra}
    if "anyOf" in schema:
        (only,) = (choice for choice in schema["anyOf"] if choice != {"type": "null"})
        rest = {key: value for key, value in schema.items() if key != "anyOf"}
        return _inline({**only, **rest}, definitions)
    result: dict[str, Any] = {"type": schema.get("type", "string")}
    for key, value in schema.items():
        match key:
            case "title" | "type" | "$defs":
                pass
            case "additionalProperties" if value is False:
                pass  # Omitted: a structural schema prunes unknown fields; config.check rejects them.
            case "required":
                if value:
                    result[key] = list(value)
            case "default":
                if value or value is False:
                    result[key] = value
            case "properties":
                # The API server drops an empty map, and Argo CD would report that difference for ever.
                if value:
                    result[key] = {name: _property(name, member, definitions) for name, member in value.items()}
            case "items" | "additionalProperties":
                result[key] = _inline(value, definitions)
            case _:
                result[key] = value
    return result


def _property(name: str, schema: Mapping[str, Any], definitions: Mapping[str, Any]) -> dict[str, Any]:
    if name in TYPE_META:
        return {}  # structural() fills these in.
    extra = {"x-kubernetes-list-type": "atomic"} if name in ATOMIC_LISTS else {}
    return {**_inline(schema, definitions), **extra}


def definition(kind: Kind) -> dict[str, Any]:
    """Return the CustomResourceDefinition object of a kind."""
    spec: dict[str, Any] = {
        "group": GROUP,
        "scope": "Namespaced",
        "names": {"kind": kind.name, "listKind": f"{kind.name}List", "plural": kind.plural, "singular": kind.singular},
        "versions": [_version(version) for version in kind.versions],
    }
    if len(kind.versions) > 1:
        spec["conversion"] = {
            "strategy": "Webhook",
            "webhook": {
                "conversionReviewVersions": ["v1", "v1beta1"],
                "clientConfig": {"service": {**WEBHOOK_SERVICE, "path": CONVERSION_PATH}},
            },
        }
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{kind.plural}.{GROUP}", "annotations": dict(NEVER_PRUNED)},
        "spec": spec,
    }


def _version(version: Version) -> dict[str, Any]:
    entry: dict[str, Any] = {"name": version.name, "served": True, "storage": version.storage}
    if version.deprecation:
        entry["deprecated"] = True
        entry["deprecationWarning"] = version.deprecation
    entry["schema"] = {"openAPIV3Schema": structural(version.struct)}
    entry["subresources"] = {"status": {}}
    if version.columns:
        entry["additionalPrinterColumns"] = [_column(column) for column in version.columns]
    return entry


def _column(column: PrinterColumn) -> dict[str, Any]:
    entry: dict[str, Any] = {"name": column.name, "type": column.type, "jsonPath": column.json_path}
    if column.priority:
        entry["priority"] = column.priority
    return entry


class _NoAliasDumper(yaml.SafeDumper):
    """Writes equal sub-objects out in full: anchors confuse readers and some tools."""

    def ignore_aliases(self, data: object) -> bool:
        return True


def files() -> dict[str, str]:
    """Return all CRD manifests by file name. The output is deterministic."""
    manifests = {}
    for kind in KINDS.values():
        text = yaml.dump(definition(kind), Dumper=_NoAliasDumper, sort_keys=False, width=120, allow_unicode=True)
        manifests[f"{kind.plural}.yaml"] = HEADER + text
    return manifests
