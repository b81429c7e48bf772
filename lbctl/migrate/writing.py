"""Builds the converted resources, with valid unique names and without empty fields."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Any, Final

import yaml

from config.kinds import GROUP, KINDS
from lbctl.documents.trees import Object

INVALID_NAME_CHARACTERS: Final = re.compile(r"[^a-z0-9.-]+")
NAME_MAX: Final = 200
EMPTY: Final[tuple[Any, ...]] = ("", None, [], {})
"""The values that are left out. False and 0 count as set."""


@dataclass(slots=True)
class ResourceWriter:
    """Collects the converted resources for the daemons' `namespace`."""

    namespace: str
    documents: list[Object] = field(default_factory=list)
    _taken: set[tuple[str, str]] = field(default_factory=set)

    def add(self, kind: str, name: str, spec: Mapping[str, Any]) -> str:
        """Add an object; return its name, which differs from the wanted one if that is invalid or taken."""
        valid = INVALID_NAME_CHARACTERS.sub("-", name.lower()).strip("-.")
        wanted = valid[:NAME_MAX] or kind.lower()
        free = wanted
        number = 2
        while (kind, free) in self._taken:
            free = f"{wanted}-{number}"
            number += 1
        self._taken.add((kind, free))
        self.documents.append(
            {
                "apiVersion": f"{GROUP}/{KINDS[kind].storage.name}",
                "kind": kind,
                "metadata": {"name": free, "namespace": self.namespace},
                "spec": {name: value for name, value in spec.items() if value not in EMPTY},
            }
        )
        return free

    def pool(self, name: str, addresses: Iterable[str], **more: Any) -> str:
        """Add an IPAddressPool; `more` are further fields of its spec."""
        return self.add("IPAddressPool", name, {"addresses": [address_range(entry) for entry in addresses], **more})


def address_range(text: str) -> str:
    """Return a pool entry as a CIDR or range. Other products also accept single IPs and surrounding spaces."""
    plain = text.strip()
    if "-" in plain or "/" in plain or not plain:
        return plain
    return f"{plain}/{128 if ':' in plain else 32}"


def without_ends(cidr: str) -> str:
    """Return a network without its first and last address, if it has more than two."""
    try:
        network = ip_network(cidr.strip(), strict=False)
    except ValueError:
        return cidr  # Validation reports it later.
    return cidr if network.num_addresses <= 2 else f"{network[1]}-{network[-2]}"


def selectors(selector: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return a selector as the list that our CRDs expect; empty if it matches everything."""
    terms = {name: selector[name] for name in ("matchLabels", "matchExpressions") if selector.get(name)}
    return [terms] if terms else []


def seconds(number: int) -> str:
    """Return a duration; empty for 0, which means the default in other products."""
    return f"{number}s" if number else ""


class Dumper(yaml.SafeDumper):
    """Quotes y and n, which kubectl reads as booleans."""

    def increase_indent(self, flow: bool = False, indentless: bool = False) -> None:  # noqa: FBT001, FBT002
        """Indent lists under their key."""
        super().increase_indent(flow, False)


Dumper.add_implicit_resolver("tag:yaml.org,2002:bool", re.compile(r"^[yYnN]$"), list("yYnN"))


def as_yaml(documents: Sequence[Object]) -> str:
    """Return the objects as one YAML file."""
    return yaml.dump_all(documents, Dumper=Dumper, sort_keys=False)
