from __future__ import annotations

from typing import Any

import pytest
import yaml

from config import yaml_text
from config.yaml_text import load, load_all


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("1234:1", "1234:1"),
        ("65535:65281", "65535:65281"),
        ("1:30.5", "1:30.5"),
        ("2026-01-01", "2026-01-01"),
        ("2026-01-01T00:00:00Z", "2026-01-01T00:00:00Z"),
        ("180", 180),
        ("-1", -1),
        ("0", 0),
        ("010", 8),
        ("0x1F", 31),
        ("0b11", 3),
        ("1_000", 1000),
        ("1.5", 1.5),
        (".5", 0.5),
        ("1.5e+3", 1500.0),
        (".inf", float("inf")),
        ("1.2.3.4", "1.2.3.4"),
        ("10s", "10s"),
        ("yes", True),
        ("off", False),
        ("y", True),
        ("n", False),
        ("~", None),
        ("'1'", "1"),
    ],
)
def test_plain_scalars_parse_as_in_kubectl(text: str, value: Any) -> None:
    found = load(f"a: {text}")["a"]
    assert (found, type(found)) == (value, type(value))


def test_multiple_documents_load_and_invalid_yaml_raises() -> None:
    assert list(load_all("a: 1\n---\nb: 1:2\n")) == [{"a": 1}, {"b": "1:2"}]
    with pytest.raises(yaml.YAMLError):
        load("a: [")


def nested_aliases(depth: int, leaf: str) -> str:
    return "".join(f"l{n}: &l{n} [{', '.join([f'*l{n - 1}' if n else leaf] * 8)}]\n" for n in range(depth))


@pytest.mark.parametrize(
    "text",
    [
        nested_aliases(12, "1") + "? *l11\n: as a key",
        f"long: &long {'x' * 50_000}\n" + nested_aliases(3, "*long"),
        "m0: &m0 {a: 1}\n" + "".join(f"m{n + 1}: &m{n + 1} {{<<: [*m{n}, *m{n}]}}\n" for n in range(40)),
        "&self [*self]",
    ],
    ids=["key", "long string", "merge keys", "recursive"],
)
def test_every_entry_point_limits_alias_expansion(text: str) -> None:
    for reader in (yaml_text.load, yaml_text.load_all, yaml_text.compose_all):
        with pytest.raises(yaml_text.AliasError):
            list(reader(text))


def test_a_large_document_with_ordinary_aliases_loads() -> None:
    assert yaml_text.load(f"large: {'x' * yaml_text.ALIASED_MAX}\n{nested_aliases(3, '1')}")["l2"][7][7] == [1] * 8
