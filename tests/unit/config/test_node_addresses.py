from __future__ import annotations

from ipaddress import ip_address

from config.model import NodeName
from config.node_addresses import owners, read

A, B = NodeName("a"), NodeName("b")
ONE, TWO, THREE = (ip_address(f"192.0.2.{last}") for last in (1, 2, 3))


def test_internal_and_external_addresses_are_read_and_names_are_not() -> None:
    entries = [("InternalIP", "192.0.2.1"), ("ExternalIP", "192.0.2.2"), ("Hostname", "192.0.2.3"), ("ExternalIP", "a.example")]
    assert read([*entries, ("ExternalIP", "192.0.2.1")]) == (ONE, TWO)


def test_ip_on_several_nodes_has_no_owner() -> None:
    assert owners([(A, [ONE, TWO]), (B, [TWO, THREE])]) == {ONE: A, THREE: B}
    assert owners([(A, [ONE]), (B, [TWO])]) == {ONE: A, TWO: B}
