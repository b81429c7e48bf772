"""What `lbctl doctor` and `what-if` say about the setting for a strict network."""

import pytest

from lbctl.analysis.doctor.checks import run_checks
from tests.support.lbctl.sites import SiteBuilder

FLAG = "--strict-network"
CLOSED_PORTS = "strict nodes drop packets to closed ports"


def result_of(claim, site):
    return next(result for result in run_checks(site.facts()) if result.claim == claim)


def site_in_subnet_of_pool_near(**routing):
    """The pool `routed` is 10.2.0.0/16."""
    site = SiteBuilder(flags=(FLAG,))
    interface = {"mac": "", "carrier": True, "rp_filter": 0, "subnets": ["10.1.0.0/16"], "routed_elsewhere": []}
    for status in site.statuses.values():
        status["interfaces"] = {"eth0": interface}
        status["routing"] = {"routes": {"0.0.0.0/0": "eth0", "10.1.0.0/16": "eth0"}, "links": {}, "blackholes": []} | routing
    return site


def test_doctor_names_the_pool_and_the_nodes_that_pass_on_packets_to_closed_ports():
    site = site_in_subnet_of_pool_near()
    site.statuses["n2"]["routing"]["blackholes"] = ["10.2.0.0/16"]
    (warning,) = result_of(CLOSED_PORTS, site).warnings
    assert warning.code == "LB250"
    assert "pool routed are routed on by n1, n3" in warning.text
    assert "`ip -4 rule add iif eth0 to 10.2.0.0/16 blackhole`" in warning.remedy


@pytest.mark.parametrize(
    ("routing", "status"),
    [
        pytest.param({"blackholes": ["10.0.0.0/8"]}, "OK", id="a wider rule"),
        pytest.param({"blackholes": ["10.2.0.0/17", "::/0"]}, "WARN", id="rules for other IPs"),
        pytest.param({"routes": {"10.1.0.0/16": "eth0"}}, "OK", id="no gateway"),
        pytest.param({"links": {"kube-ipvs0": {}}}, "OK", id="IPVS"),
        pytest.param({"blackholes": None}, "UNKNOWN", id="an unreadable survey"),
    ],
)
def test_closed_ports_are_judged_by_each_nodes_routing(routing, status):
    assert result_of(CLOSED_PORTS, site_in_subnet_of_pool_near(**routing)).status == status


def test_closed_ports_matter_only_in_a_strict_network():
    assert result_of(CLOSED_PORTS, SiteBuilder()).status == "SKIP"
