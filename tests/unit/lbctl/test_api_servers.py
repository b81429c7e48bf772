"""`lbctl doctor` warns of a pool with an API server's IP before any Service has it."""

import pytest

from config.rules import RESERVED
from lbctl.analysis.doctor.checks import run_checks
from tests.support.lbctl.clusters import a_pool, endpoints
from tests.unit.lbctl.faults import cluster_with

POOL = a_pool("more", "203.0.113.0/28", "2001:db8::/64")


def warnings(ip, pool=POOL, service="kubernetes"):
    facts = cluster_with(pool, endpoints(service) | {"endpoints": [{"addresses": [ip]}]})
    return [warning.text for result in run_checks(facts, before=True) for warning in result.warnings]


@pytest.mark.parametrize("ip", ["203.0.113.2", "2001:db8::2"])
def test_an_api_server_in_a_pool_is_named(ip):
    assert warnings(ip) == [f"pool more contains {ip}, the IP of an API server"]


def test_other_ips_are_no_problem():
    assert warnings("203.0.113.200") == []
    assert warnings("203.0.113.2", service="database") == []


def test_a_reserved_ip_is_no_problem():
    pool = a_pool("more", "203.0.113.0/28")
    pool["metadata"]["annotations"] = {RESERVED: "203.0.113.2/32"}
    assert warnings("203.0.113.2", pool) == []


def test_an_api_server_on_a_node_is_named_once():
    named = [text for text in warnings("192.0.2.101", a_pool("more", "192.0.2.100/30")) if "192.0.2.101" in text]
    assert named == ["pool more contains 192.0.2.101, an IP of node n1"]
