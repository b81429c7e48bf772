"""Every check of requested IPs applies to both IPs of a dual-stack pair, and a Service keeps the one that passes."""

from dataclasses import replace
from ipaddress import ip_address

import pytest

from controller.decide.plan import Change, Planner
from controller.decide.pool_changes import Doubt
from controller.decide.reason import Reason
from controller.decide.world import FamilyPolicy, Nodes
from tests.support.builders import a_config, a_pool, a_service, addresses
from tests.support.controller.planners import Site

PAIR = "10.0.0.1 fd00::1"
CLUSTER_IPS = {4: "10.96.0.1", 6: "fd96::1"}
either_ip = pytest.mark.parametrize("ip", PAIR.split())


def a_planner(**pool_settings):
    planner = Planner()
    planner.handle(Change(config=a_config(a_pool("default", "10.0.0.0/30, fd00::/126", **pool_settings))))
    return planner


def request_pair(planner, namespace="default"):
    cluster_ips = " ".join(CLUSTER_IPS.values())
    service = a_service("pair", namespace=namespace, wants=PAIR, cluster_ips=cluster_ips, policy=FamilyPolicy.REQUIRE_DUAL)
    planner.handle(Change(services={service.key: service}))
    return planner.decisions[service.key].reason


def add_user(planner, ip):
    version = ip_address(ip).version
    user = a_service("holder", wants=ip, cluster_ips=CLUSTER_IPS[version], primary=version, keep_for_s=60.0)
    planner.handle(Change(services={user.key: user}))
    return user.key


@either_ip
def test_pair_with_a_retained_ip_is_only_for_its_namespace(ip):
    planner = a_planner()
    user = add_user(planner, ip)
    planner.handle(Change(services={user: None}))
    assert request_pair(planner, namespace="other") is Reason.ADDRESS_KEPT
    assert request_pair(planner) is Reason.ASSIGNED


@either_ip
def test_pair_with_an_ip_in_use_is_refused(ip):
    planner = a_planner()
    add_user(planner, ip)
    assert request_pair(planner) is Reason.ADDRESS_IN_USE


@either_ip
def test_pair_with_an_ip_reserved_for_others_is_refused(ip):
    assert request_pair(a_planner(reserved_for=f"{ip} default/other")) is Reason.POOL_NOT_FOR_SERVICE


@either_ip
def test_pair_with_a_node_ip_is_refused(ip):
    planner = a_planner()
    planner.handle(Change(nodes=Nodes(frozenset(addresses(ip)))))
    assert request_pair(planner) is Reason.ADDRESS_OF_NODE


BOTH = "10.0.0.0/30, fd00::/126"
STALE = a_pool("default", "10.0.0.0/30, fd01::/126")
either_policy = pytest.mark.parametrize("policy", [FamilyPolicy.PREFER_DUAL, FamilyPolicy.REQUIRE_DUAL])


def a_pair(policy, wants=PAIR, **fields):
    return a_service(wants=wants, cluster_ips=" ".join(CLUSTER_IPS.values()), policy=policy, **fields)


def site_with_pair(policy, wants=PAIR):
    site = Site()
    site.pools(default=BOTH)
    assert site.put(a_pair(policy, wants)) == {"web": PAIR}
    return site


def request(ips):
    return lambda site: site.edit("web", wanted_addresses=addresses(ips))


def request_a_used_ip(site):
    site.put(a_service("holder", wants="fd00::2", cluster_ips=CLUSTER_IPS[6]))
    request("10.0.0.1 fd00::2")(site)


OBSTACLES = {
    "a new prefix": (lambda site: site.configure(STALE), "10.0.0.1"),
    "a new IPv4 range": (lambda site: site.pools(default="10.0.1.0/30, fd00::/126"), "fd00::1"),
    "two pools": (lambda site: site.pools(default="10.0.0.0/30", other="fd00::/126"), "10.0.0.1"),
    "a conflict": (
        lambda site: site.configure(a_pool("default", BOTH), nodes=Nodes(conflicts=frozenset(addresses("fd00::1")))),
        "10.0.0.1",
    ),
    "a typo": (request("10.0.0.1 fd09::1"), "10.0.0.1"),
    "a host part outside the pool": (request("10.0.0.1 ::99"), "10.0.0.1"),
    "an IP in use": (request_a_used_ip, "10.0.0.1"),
    "a request for one family": (request("10.0.0.1"), "10.0.0.1"),
    "single-stack": (
        lambda site: site.edit("web", cluster_ips=addresses(CLUSTER_IPS[4]), policy=FamilyPolicy.SINGLE),
        "10.0.0.1",
    ),
}


@either_policy
@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_the_half_that_can_be_met_stays_until_the_rest_can(obstacle, policy):
    site = site_with_pair(policy)
    obstruct, half = OBSTACLES[obstacle]
    obstruct(site)
    assert site.ips()["web"] == half
    rival = a_service("rival", created=0, wants=half, cluster_ips=CLUSTER_IPS[ip_address(half).version])
    site.edit("web", created="9999")
    assert site.restart(rival)["web"] == half
    site.configure(a_pool("default", BOTH), nodes=Nodes())
    assert site.put(replace(a_pair(policy), recorded=site.planner.services["default/web"].recorded))["web"] == PAIR


@either_policy
def test_the_half_stays_with_a_warning_through_further_trouble(policy):
    site = site_with_pair(policy)
    site.configure(STALE)
    decision = site.planner.decisions["default/web"]
    assert (decision.condition.assigned, decision.condition.reason) == (True, "NotInAPool")
    assert "no pool contains fd00::1" in decision.problem_event.note
    assert site.restart(config=a_config(broken=["default"])) == {"web": "10.0.0.1"}
    assert site.configure(a_pool("other", "10.0.9.0/30"), doubt=Doubt(unconfirmed=True)) == {"web": "10.0.0.1"}
    assert site.configure(STALE, doubt=Doubt(), quotas={"default": 0}) == {"web": "10.0.0.1"}
    assert site.edit("web", wanted_addresses=(), request_problem="unreadable") == {"web": "10.0.0.1"}


@either_policy
def test_a_recreated_service_gets_its_half_back_and_a_new_one_stays_pending(policy):
    site = site_with_pair(policy)
    site.configure(STALE)
    site.delete("web")
    assert site.put(a_pair(policy, name="new", wants="10.0.0.2 fd00::2"), a_pair(policy)) == {"new": "", "web": "10.0.0.1"}


def test_a_host_part_stays_without_its_ipv4_address():
    site = site_with_pair(FamilyPolicy.REQUIRE_DUAL, "10.0.0.1 ::1")
    assert site.pools(default="10.0.1.0/30, fd00::/126") == {"web": "fd00::1"}
    assert site.restart() == {"web": "fd00::1"}


def test_no_half_stays_in_a_pool_that_excludes_the_service():
    site = site_with_pair(FamilyPolicy.REQUIRE_DUAL)
    assert site.configure(replace(STALE, namespaces=frozenset())) == {"web": ""}
