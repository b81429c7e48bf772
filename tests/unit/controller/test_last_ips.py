"""An IP that a Service gives up goes back to its name, and to others only on request or when the pool has no other."""

from dataclasses import replace

import pytest
from msgspec import structs

from controller.decide.last_ips import MAX_ADDRESSES, MAX_SERVICES
from controller.decide.world import FamilyPolicy
from tests.support.builders import a_pool, a_service, addresses
from tests.support.controller.planners import Site


def site_without(*deleted, ranges="10.0.0.0/30", **fields):
    """Return a site that has had the Services a and b, with the first two IPs."""
    site = Site()
    site.pools(lan=ranges)
    site.put(a_service("a", **fields), a_service("b", **fields))
    for name in deleted:
        site.now += 1
        site.delete(name)
    return site


@pytest.mark.parametrize("restart", [False, True])
def test_the_ip_goes_back_to_its_name_and_not_to_another_namespace(restart):
    site = site_without("a", "b")
    site.now += 30 * 86400
    if restart:
        site.restart()
    site.put(a_service("other", namespace="x"))
    assert site.put(a_service("b", uid="new")) == {"other": "10.0.0.2", "b": "10.0.0.1"}
    assert site.planner.retention.last.entries.keys() == {"default/a"}


@pytest.mark.parametrize("restart", [False, True])
def test_a_pool_without_other_ips_hands_out_the_one_that_has_been_free_longest(restart):
    site = site_without("b", "a", ranges="10.0.0.0/31")
    if restart:
        site.restart()
    assert site.put(a_service("c")) == {"c": "10.0.0.1"}
    assert site.planner.retention.last.entries.keys() == {"default/a"}
    assert site.put(a_service("b", uid="new")) == {"c": "10.0.0.1", "b": "10.0.0.0"}


def test_another_namespace_gets_the_ip_on_request():
    site = site_without("a")
    assert site.put(a_service("c", namespace="x", wants="10.0.0.0"))["c"] == "10.0.0.0"


def test_a_recreated_service_is_served_before_an_older_one():
    site = site_without("a", ranges="10.0.0.0/31")
    assert site.put(a_service("c"), a_service("a", uid="new", created=9)) == {"a": "10.0.0.0", "b": "10.0.0.1", "c": ""}


def test_a_pair_goes_back_when_deletion_and_recreation_are_seen_at_once():
    dual = {"cluster_ips": "10.96.0.1 fd00::1", "policy": FamilyPolicy.REQUIRE_DUAL}
    site = site_without("a", ranges="10.0.0.0/30,fc00::/126", **dual)
    assert site.put(a_service("b", uid="new", **dual)) == {"b": "10.0.0.1 fc00::1"}


def test_services_that_shared_an_ip_both_get_it_back():
    site = site_without("a")
    sharers = [a_service(name, sharing_key="k", ports=port) for name, port in (("tcp", "TCP/53"), ("udp", "UDP/53"))]
    assert site.put(*sharers) == {"b": "10.0.0.1", "tcp": "10.0.0.2", "udp": "10.0.0.2"}
    site.delete("tcp")
    site.delete("udp")
    site.put(sharers[0])
    assert site.planner.retention.last.of("default/udp").addresses
    assert site.put(sharers[1]) == {"b": "10.0.0.1", "tcp": "10.0.0.2", "udp": "10.0.0.2"}


def test_services_that_are_recreated_with_a_sharing_key_share_an_ip():
    site = site_without("a", "b")
    site.put(a_service("b", uid="new", sharing_key="k", ports="TCP/53"))
    assert site.put(a_service("a", uid="new", sharing_key="k", ports="UDP/53")) == {"a": "10.0.0.1", "b": "10.0.0.1"}


def test_a_recreated_service_rejoins_the_ip_that_it_shared():
    site = Site()
    site.pools(lan="10.0.0.0/30")
    site.put(a_service("a", sharing_key="k"), a_service("b", sharing_key="k"))
    site.put(a_service("dns", sharing_key="k", ports="UDP/53", wants="10.0.0.1"))
    site.delete("dns")
    assert site.put(a_service("dns", uid="new", sharing_key="k", ports="UDP/53"))["dns"] == "10.0.0.1"


def test_sharing_comes_before_the_ip_of_a_deleted_service():
    site = site_without("a", ranges="10.0.0.0-10.0.0.2")
    site.put(a_service("tcp", sharing_key="k"))
    assert site.put(a_service("udp", sharing_key="k", ports="UDP/80"))["udp"] == "10.0.0.2"


@pytest.mark.parametrize(
    ("other", "lan", "expected"),
    [
        ({}, {}, "10.0.0.0"),
        ({"pinned": True, "priority": 1}, {}, "10.0.0.0"),
        ({"namespaces": ["default"]}, {}, "192.0.2.0"),
        ({"namespaces": ["default"], "priority": 1}, {"namespaces": ["default"]}, "10.0.0.0"),
        ({}, {"auto_assign": False}, "192.0.2.0"),
        ({"auto_assign": False}, {"reserved": "10.0.0.0"}, "10.0.0.2"),
    ],
)
def test_the_ip_goes_back_only_if_a_new_service_could_get_it(other, lan, expected):
    site = site_without("a")
    site.configure(a_pool("first", "192.0.2.0/30", **other), a_pool("lan", "10.0.0.0/30", **lan))
    assert site.put(a_service("a", uid="new"))["a"] == expected


def test_the_ips_are_forgotten_with_their_pool():
    site = site_without("a", "b")
    site.pools()
    site.pools(lan="10.0.0.0/30")
    assert site.put(a_service("b", uid="new")) == {"b": "10.0.0.0"}


@pytest.mark.parametrize(("ranges", "remembered"), [("10.0.0.0/29", 8), ("10.0.0.0/16", MAX_SERVICES)])
def test_short_lived_services_leave_a_bounded_number_of_entries(ranges, remembered):
    site = Site()
    site.pools(lan=ranges)
    for number in range(MAX_SERVICES + 10):
        site.put(a_service(f"job-{number}"))
        site.delete(f"job-{number}")
    assert len(site.planner.retention.last.entries) == remembered
    assert site.planner.retention.last.of(f"default/job-{MAX_SERVICES + 9}").addresses


def become_cluster_ip_without_a_controller(site):
    service = site.planner.services["default/a"]
    site.restart(replace(service, load_balancer=False, recorded=structs.replace(service.recorded, addresses=())))


def lose_the_pool_for_long(site):
    site.configure(a_pool("lan", "10.0.0.1-10.0.0.7"), a_pool("other", "10.0.1.0/30"))
    site.wait(30 * 86400)
    site.pools(lan="10.0.0.0/29")


GIVING_UP = {
    "type": lambda site: site.edit("a", load_balancer=False),
    "type, without a controller": become_cluster_ip_without_a_controller,
    "class": lambda site: (site.edit("a", load_balancer=False), site.edit("a", load_balancer=True, load_balancer_class="x")),
    "request": lambda site: site.edit("a", wanted_addresses=addresses("10.0.0.7")),
    "two requests": lambda site: [site.edit("a", wanted_addresses=addresses(ip)) for ip in ("10.0.0.6", "10.0.0.7")],
    "failed request": lambda site: (site.edit("a", wanted_pool="typo"), site.wait(30 * 86400)),
    "failed request, deletion": lambda site: (site.edit("a", wanted_pool="typo"), site.delete("a")),
    "family": lambda site: site.edit("a", cluster_ips=addresses("fd00::1")),
    "pool": lose_the_pool_for_long,
}


@pytest.mark.parametrize("keep_for_s", [None, 60])
@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("way", GIVING_UP)
def test_every_ip_that_is_given_up_goes_to_others_last(way, restart, keep_for_s):
    site = site_without(ranges="10.0.0.0/29", keep_for_s=keep_for_s)
    GIVING_UP[way](site)
    if restart:
        site.restart()
    assert site.put(a_service("other", namespace="x"))["other"] not in {"10.0.0.0", ""}


@pytest.mark.parametrize("way", ["type", "type, without a controller", "failed request", "failed request, deletion", "family"])
def test_every_ip_that_is_given_up_goes_back_first(way):
    site = site_without(ranges="10.0.0.0/29")
    GIVING_UP[way](site)
    site.restart()
    assert site.put(a_service("a"))["a"] == "10.0.0.0"


def test_an_ip_is_spared_in_the_pass_that_releases_it():
    site = site_without(ranges="10.0.0.0/29")
    moved = replace(site.planner.services["default/a"], wanted_addresses=addresses("10.0.0.7"))
    assert site.put(moved, a_service("other", namespace="x"))["other"] == "10.0.0.2"


def test_the_second_family_goes_to_others_last_and_comes_back():
    dual = {"cluster_ips": "10.96.0.1 fd00::1", "policy": FamilyPolicy.PREFER_DUAL}
    site = site_without(ranges="10.0.0.0/29,fc00::/125", **dual)
    site.edit("a", cluster_ips=addresses("10.96.0.1"))
    site.wait(30 * 86400)
    site.restart()
    assert site.put(a_service("other", **dual))["other"] == "10.0.0.2 fc00::2"
    assert site.edit("a", cluster_ips=addresses(dual["cluster_ips"]))["a"] == "10.0.0.0 fc00::"


def test_a_service_that_keeps_moving_leaves_a_bounded_number_of_ips():
    site = site_without(ranges="10.0.0.0/24")
    for number in range(10, 30):
        site.edit("a", wanted_addresses=addresses(f"10.0.0.{number}"))
    assert len(site.planner.retention.last.of("default/a").addresses) == MAX_ADDRESSES
