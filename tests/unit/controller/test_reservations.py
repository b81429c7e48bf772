"""Reservations: which Services may be assigned, or request, an IP."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support.builders import a_config, a_pool, a_service
from tests.support.controller.planners import decided, ips

CLAIMS = "10.0.0.0 default/a, 10.0.0.1 default/*, 10.0.0.2-10.0.0.3 tier=gold"
CONFIG = a_config(a_pool("default", "10.0.0.0/29", reserved_for=CLAIMS))


@pytest.mark.parametrize(
    ("name", "wants", "got"),
    [
        ("a", "10.0.0.0", "10.0.0.0"),
        ("b", "10.0.0.0", ""),
        ("b", "10.0.0.1", "10.0.0.1"),
        ("b", "10.0.0.2", ""),
        ("b", "10.0.0.4", "10.0.0.4"),
        ("a", "", "10.0.0.4"),
    ],
)
def test_reserved_ip_is_assigned_to_listed_services_on_request(name: str, wants: str, got: str) -> None:
    assert ips(decided(a_service(name, wants=wants), config=CONFIG)) == got


def test_ip_can_be_reserved_by_label() -> None:
    asking = a_service("b", wants="10.0.0.3")
    assert ips(decided(replace(asking, labels={"tier": "gold"}), config=CONFIG)) == "10.0.0.3"
    refused = decided(asking, config=CONFIG)
    assert refused.detail == '"10.0.0.3" is not allowed in config: 10.0.0.3 is reserved for other Services'


def test_user_keeps_an_ip_newly_reserved_for_others() -> None:
    assert ips(decided(a_service("b", holds="10.0.0.0", pool="default"), config=CONFIG)) == "10.0.0.0"
