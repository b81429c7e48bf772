"""Parses YAML as kubectl does, so that `lbctl check`, the lab and a cluster agree on a file.

Go's library reads YAML 1.1 but keeps timestamps and base-60 numbers as strings: a Community's `value: 1234:1` would be 74041 in
PyYAML. Keys are strings, as in JSON: `on: x` has the key "true". Everything that PyYAML accepts is accepted, except excessive
aliasing and nesting.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from itertools import chain
from typing import Any

import yaml

_BASE: type[Any] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
ALIASED_MAX = 4_000_000
"""How many characters aliases may add to a document. The API server accepts 3 MiB in all."""
DEPTH_MAX = 200
"""How deep a document may be nested. The code that reads documents is recursive."""
_NODE_SIZE = 16
"""What a node counts for apart from its text, so that many tiny nodes reach the limit too."""


class AliasError(yaml.MarkedYAMLError):
    """The aliases of a document are recursive, or expand to more than ALIASED_MAX."""


class DepthError(yaml.MarkedYAMLError):
    """A document is nested deeper than DEPTH_MAX."""


def _limit_depth(text: str | bytes) -> None:
    """Raise DepthError before nodes are built: that recurses in C, and only newer versions of libyaml have a limit."""
    problem = f"is nested too deeply: more than {DEPTH_MAX} levels"
    depth = 0
    try:
        for event in yaml.parse(text, Loader=Loader):
            if isinstance(event, yaml.CollectionStartEvent):
                depth += 1
            elif isinstance(event, yaml.CollectionEndEvent):
                depth -= 1
            if depth > DEPTH_MAX:
                break
    except yaml.YAMLError as error:
        # libyaml reads ahead, and may reach its own limit first. Other errors come again when the nodes are built.
        if "maximum nesting depth" in str(error):
            raise DepthError(problem=problem) from None
    if depth > DEPTH_MAX:
        raise DepthError(problem=problem)


def _limit_aliases(document: yaml.Node) -> yaml.Node:
    """Return the document unless it would expand too much. It takes linear time, and expands nothing."""
    sizes: dict[yaml.Node, int] = {}
    aliased = 0

    def size(node: yaml.Node) -> int:
        nonlocal aliased
        if node in sizes:
            aliased += sizes[node]
            if aliased >= ALIASED_MAX:
                raise AliasError(
                    problem="aliases (*) are recursive or make the document too large", problem_mark=document.start_mark
                )
        elif isinstance(node, yaml.ScalarNode):
            sizes[node] = _NODE_SIZE + len(node.value)
        else:
            sizes[node] = ALIASED_MAX  # In case the node contains itself.
            children = chain.from_iterable(node.value) if isinstance(node, yaml.MappingNode) else node.value
            sizes[node] = _NODE_SIZE + sum(map(size, children))
        return sizes[node]

    size(document)
    return document


class Loader(_BASE):  # type: ignore[misc]  # The loader in C, if PyYAML has it.
    """A safe loader that resolves plain scalars as Go does."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:  # noqa: FBT001, FBT002 - PyYAML's own
        """Return the mapping, with its keys as JSON would have them."""
        node.value = [(self._text(key), value) for key, value in node.value]
        return dict(super().construct_mapping(node, deep=deep))

    def _text(self, key: yaml.Node) -> yaml.Node:
        """Return the key as a string; keys that Python considers equal, such as 1 and true, stay different."""
        if key.tag not in {f"{_TAG}{kind}" for kind in ("int", "float", "bool")}:
            return key
        text = json.dumps(self.construct_object(key))
        return yaml.ScalarNode(f"{_TAG}str", text, key.start_mark, key.end_mark)


_TAG = "tag:yaml.org,2002:"
_INTEGER = re.compile(r"^[-+]?(?:0b[01_]+|0x[0-9a-fA-F_]+|0[0-7_]*|[1-9][0-9_]*)$")
_FLOAT = re.compile(
    r"^(?:[-+]?(?:[0-9][0-9_]*\.[0-9_]*|\.[0-9][0-9_]*)(?:[eE][-+][0-9]+)?|[-+]?\.(?:inf|Inf|INF)|\.(?:nan|NaN|NAN))$"
)
# Replace PyYAML's patterns for plain scalars: no timestamps, and numbers without base 60.
_LEFT_OUT = {f"{_TAG}{kind}" for kind in ("timestamp", "int", "float")}
Loader.yaml_implicit_resolvers = {
    first: [(tag, pattern) for tag, pattern in known if tag not in _LEFT_OUT]
    for first, known in Loader.yaml_implicit_resolvers.items()
}
Loader.add_implicit_resolver(f"{_TAG}int", _INTEGER, list("-+0123456789"))
Loader.add_implicit_resolver(f"{_TAG}float", _FLOAT, list("-+0123456789."))
Loader.add_implicit_resolver(f"{_TAG}bool", re.compile(r"^[yYnN]$"), list("yYnN"))  # Single letters too, as YAML 1.1 says.
Loader.add_constructor(f"{_TAG}bool", lambda _, node: str(node.value).lower() in {"y", "yes", "true", "on"})


def load(text: str | bytes) -> Any:
    """Return the one document of a text.

    Raises:
        yaml.YAMLError: it is not YAML, or more than one document.
    """
    _limit_depth(text)
    node = yaml.compose(text, Loader=Loader)
    return None if node is None else construct(_limit_aliases(node))


def compose_all(text: str | bytes) -> Iterator[yaml.Node]:
    """Yield all documents of a text as nodes, which know their lines.

    Raises:
        yaml.YAMLError: it is not YAML.
    """
    _limit_depth(text)
    yield from map(_limit_aliases, yaml.compose_all(text, Loader=Loader))


def construct(node: yaml.Node) -> Any:
    """Return the value of a document that compose_all has read.

    Raises:
        yaml.YAMLError: an unknown tag, or a key that is not a string.
        ValueError: a scalar does not fit its tag.
    """
    return Loader("").construct_document(node)


def load_all(text: str | bytes) -> Iterator[Any]:
    """Yield all documents of a text.

    Raises:
        yaml.YAMLError: it is not YAML.
    """
    yield from map(construct, compose_all(text))
