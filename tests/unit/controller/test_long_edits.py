"""An edit that takes several writes costs no IP."""

from dataclasses import replace
from itertools import permutations

import pytest

from controller.decide.plan import EDIT_S
from controller.decide.world import FamilyPolicy, Nodes
from tests.support.builders import a_pool, a_service, a_use, addresses
from tests.support.controller.planners import Site

LAN = a_pool("lan", "10.0.0.0/29,fc00::/125")
PORTS = {"a": "TCP/1", "b": "TCP/2", "c": "TCP/3"}
EDITS = {
    "policy": lambda name: a_use("k", "app=x", PORTS[name]),
    "sharing key": lambda name: a_use("new", ports=PORTS[name]),
    "ports": lambda name: a_use("k", ports=PORTS[{"a": "b", "b": "c", "c": "a"}[name]]),
}


def sharers(**fields):
    site = Site(edit_s=EDIT_S)
    site.configure(LAN)
    site.put(*(a_service(name, sharing_key="k", ports=port, **fields) for name, port in PORTS.items()))
    assert len(set(site.ips().values())) == 1
    return site


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("order", list(permutations(PORTS)))
@pytest.mark.parametrize("edit", EDITS)
def test_services_that_are_changed_one_by_one_keep_their_shared_ip(edit, order, restart):
    site = sharers()
    before = site.ips()
    assert site.edit(order[0], sharing=EDITS[edit](order[0])) == before | {order[0]: ""}, "it must not get the others' traffic"
    for name in order[1:]:
        site.wait(EDIT_S / 3)
        if restart:
            site.restart()
        site.edit(name, sharing=EDITS[edit](name))
    assert site.wait(EDIT_S) == before


@pytest.mark.parametrize("policy", [FamilyPolicy.PREFER_DUAL, FamilyPolicy.REQUIRE_DUAL])
def test_a_pair_that_shares_only_one_ip_keeps_both(policy):
    site = sharers()
    dual = a_service("d", holds="10.0.0.0 fc00::5", sharing_key="k", cluster_ips="10.96.0.1 fd00::1", policy=policy)
    site.put(dual)
    site.edit("d", sharing=a_use("k", "app=x"))
    for name in PORTS:
        site.edit(name, sharing=EDITS["policy"](name))
    assert set(site.ips()["d"].split()) == {"10.0.0.0", "fc00::5"}


@pytest.mark.parametrize("pool", [replace(LAN, auto_assign=False), replace(LAN, reserved=LAN.ranges)])
def test_the_ip_returns_although_no_new_service_could_get_it(pool):
    site = sharers()
    before = site.configure(pool)
    for name in PORTS:
        site.edit(name, sharing=EDITS["policy"](name))
    assert site.ips() == before


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("sharing", [a_use(""), a_use("k", "app=x")])
def test_a_service_that_leaves_for_good_gets_another_ip_after_the_wait(sharing, restart):
    site = sharers()
    site.edit("a", sharing=sharing)
    assert site.planner.decisions["default/a"].problem_event is None
    assert site.put(a_service("new"))["new"] == "10.0.0.1"
    site.wait(EDIT_S - 1)
    if restart:
        site.restart()
    assert site.ips()["a"] == ""
    assert site.wait(1)["a"] == "10.0.0.2"


def test_a_restriction_that_arrives_before_the_labels_moves_no_service():
    site = Site(edit_s=EDIT_S)
    other = a_pool("other", "10.0.1.0/29")
    site.configure(LAN, other)
    before = site.put(a_service())
    assert site.configure(replace(LAN, namespaces=frozenset()), other) == {"web": ""}
    assert site.configure(replace(LAN, namespaces=frozenset({"default"})), other) == before


def test_a_new_request_a_removed_pool_and_a_conflict_move_a_service_at_once():
    site = Site(edit_s=EDIT_S)
    other = a_pool("other", "10.0.1.0/29")
    site.configure(LAN, other)
    site.put(a_service())
    assert site.edit("web", wanted_pool="other") == {"web": "10.0.1.0"}
    site.edit("web", wanted_pool=None)
    assert site.configure(other, nodes=Nodes(conflicts=frozenset(addresses("10.0.1.0")))) == {"web": "10.0.1.1"}
    assert site.configure(LAN) == {"web": "10.0.0.0"}


@pytest.mark.parametrize("first", [a_pool("first", "192.0.2.0/29"), a_pool("first", "192.0.2.0/29", auto_assign=False)])
@pytest.mark.parametrize("namespaces", [None, frozenset({"default"})])
def test_an_ip_from_long_ago_does_not_end_the_wait(first, namespaces):
    site = Site(edit_s=EDIT_S)
    lan = replace(LAN, namespaces=namespaces)
    site.configure(first)
    site.put(a_service(holds="192.0.2.5"))
    before = site.configure(lan)
    site.wait(60)
    assert site.configure(first, replace(lan, namespaces=frozenset())) == {"web": ""}
    assert site.configure(first, lan) == before
