"""The reserved-for annotation."""

from __future__ import annotations

import pytest

from config.reservations import RESERVED_FOR, findings


@pytest.mark.parametrize(
    "text", ["", "192.0.2.1 shop/web", "192.0.2.1 - 192.0.2.9 shop/*, 2001:db8::/120 example.org/tier=gold", "192.0.2.1 tier="]
)
def test_reservation_by_service_namespace_or_label_is_valid(text: str) -> None:
    assert list(findings({RESERVED_FOR: text})) == []


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("192.0.2.1", "has no owner"),
        ("192.0.2.1 shop", "is neither a Service nor a label"),
        ("192.0.2.1 a/b/c", "is neither a Service nor a label"),
        ("192.0.2.256 shop/web", "192.0.2.256"),
        ("192.0.2.1 ti er=gold", "192.0.2.1ti"),
        ("192.0.2.1 -tier=gold", "-tier"),
        (",".join(["192.0.2.1 shop/web"] * 2000), "entries"),
    ],
)
def test_invalid_reservation_is_reported(text: str, said: str) -> None:
    ((path, message),) = [(one.path, one.message) for one in findings({RESERVED_FOR: text})]
    assert path == f'metadata.annotations["{RESERVED_FOR}"]'
    assert said in message
