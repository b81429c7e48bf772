"""Every check of requested IPs applies to both IPs of a dual-stack pair."""

from ipaddress import ip_address

import pytest

from controller.decide.plan import Change, Planner
from controller.decide.reason import Reason
from controller.decide.world import FamilyPolicy, Nodes
from tests.support.builders import a_config, a_pool, a_service, addresses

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
