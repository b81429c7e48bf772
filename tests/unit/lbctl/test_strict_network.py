"""What `lbctl doctor` and `what-if` say about the setting for a strict network."""

import pytest

from lbctl.analysis.doctor.checks import run_checks
from lbctl.analysis.nodes import node_health
from lbctl.analysis.outages.availability import Feature, availability
from speaker.rule_loading.proxy_support import UNSEEN
from tests.support.lbctl.sites import RECOMMENDED, SiteBuilder

FLAG = "--strict-network"
CLAIM = "all speakers are set up for a strict network"
CLOSED_PORTS = "strict nodes drop packets to closed ports"


def result_of(claim, site):
    return next(result for result in run_checks(site.facts()) if result.claim == claim)


@pytest.mark.parametrize(("flags", "status"), [(RECOMMENDED, "SKIP"), ((*RECOMMENDED, FLAG), "OK"), ((FLAG,), "OK")])
def test_doctor_says_whether_it_is_on(flags, status):
    assert result_of(CLAIM, SiteBuilder(flags=flags)).status == status


def test_doctor_names_the_speakers_that_lack_it():
    site = SiteBuilder()
    site.statuses["n2"]["strict_network"] = True
    (warning,) = result_of(CLAIM, site).warnings
    assert warning.code == "LB095"
    assert "n1, n3" in warning.text


def test_doctor_does_not_miss_the_forwarding_checks():
    usual = SiteBuilder(flags=("--fast-failover",))
    strict = SiteBuilder(flags=("--fast-failover", FLAG))
    assert node_health.unverified(usual.facts())
    assert not node_health.unverified(strict.facts())
    assert not node_health.forwarding(strict.facts())


def test_doctor_says_that_it_cannot_see_an_ebpf_proxy_and_does_not_warn():
    site = SiteBuilder(flags=(*RECOMMENDED, FLAG))
    for status in site.statuses.values():
        status["strict_network"] = True
        status["steering"]["presumed"] = UNSEEN
    result = result_of("traffic steering works on every node", site)
    assert result.status == "OK"
    assert "no traces" in result.not_checked[0]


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


def test_only_forwarding_is_off():
    answer = availability(SiteBuilder(flags=(*RECOMMENDED, FLAG)).facts())
    assert answer.turned_on == ~Feature.FORWARDING
    assert not answer.obstacles


@pytest.mark.parametrize(
    ("install", "policy", "outage"),
    [(RECOMMENDED, "Local", "up to 4 s"), (RECOMMENDED, "Cluster", "up to 4 s"), ((), "Cluster", "up to 56 s")],
)
def test_what_if_counts_on_slow_detection_and_on_endpoint_avoidance(install, policy, outage):
    site = SiteBuilder(flags=(*install, FLAG))
    site.load_balancer("web", policy=policy)
    (row,) = [row for row in site.forecast().rows if str(row.subject) == "svc/web"]
    assert str(row.loss.outage) == outage
    if install:
        assert "strict network" in row.loss.weakest_link.because
        assert not row.loss.weakest_link.remedy
