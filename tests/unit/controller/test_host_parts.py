"""Services keep the host part of their IPv6 address when a pool's prefix changes, and may request one."""

from dataclasses import replace

import pytest

from controller.decide.pool_changes import NO_DOUBT, Doubt
from controller.decide.world import FamilyPolicy
from tests.support.builders import a_config, a_pool, a_service, addresses
from tests.support.controller.planners import Site, decided, ips

OLD, NEW = "10.0.0.0/29,fc01::/125", "10.0.0.0/29,fc02::/125"
IPV6 = {"cluster_ips": "fd00::1"}
PREFER = {"cluster_ips": "10.96.0.1 fd00::1", "policy": FamilyPolicy.PREFER_DUAL}
REQUIRE = PREFER | {"policy": FamilyPolicy.REQUIRE_DUAL}
PAIR = "10.0.0.3 fc01::5"
each_kind = pytest.mark.parametrize(
    "fields",
    [
        IPV6 | {"holds": "fc01::5"},
        IPV6 | {"holds": "fc01::5", "wants": "::5", "wants_pool": "lan"},
        PREFER | {"holds": PAIR},
        REQUIRE | {"holds": PAIR},
        REQUIRE | {"holds": PAIR, "wants": "10.0.0.3 ::5"},
    ],
)


def site_with(*services, lan=OLD, **pools):
    site = Site()
    site.pools(lan=lan, **pools)
    site.put(*services)
    return site


def renumbered(fields):
    return fields["holds"].replace("fc01", "fc02")


@each_kind
@pytest.mark.parametrize("between", [{"lan": OLD}, {}, {"lan": "10.0.0.0/29"}, {"lan": f"{OLD},fc02::/125"}])
def test_the_host_part_survives_a_change_in_two_steps(fields, between):
    site = site_with(a_service(**fields))
    site.pools(**between)
    site.restart()
    assert site.pools(lan=NEW) == {"web": renumbered(fields)}


@each_kind
@pytest.mark.parametrize("rival", [IPV6, PREFER, REQUIRE, IPV6 | {"wants": "::5", "wants_pool": "lan"}])
def test_an_older_waiting_service_does_not_take_the_host_part(fields, rival):
    site = site_with(a_service(created=1, **fields), a_service("rival", **rival), lan="10.0.0.0/29,fc01::5/128")
    before = site.ips()
    pool = a_pool("lan", "10.0.0.0/29,fc02::5/128")
    assert site.configure(pool, doubt=Doubt(unconfirmed=True)) == before
    assert site.configure(pool, doubt=NO_DOUBT) == before | {"web": renumbered(fields)}


@each_kind
def test_sharers_stay_together(fields):
    mail = a_service("mail", sharing_key="k", ports="TCP/25", **fields | {"wants": ""})
    site = site_with(a_service(sharing_key="k", **fields), mail)
    assert set(site.pools(lan=NEW).values()) == {renumbered(fields)}


@each_kind
def test_a_retained_host_part_waits_for_its_service(fields):
    site = site_with(a_service(keep_for_s=60, **fields))
    site.delete("web")
    site.pools(lan="10.0.0.0/29,fc02::5-fc02::7")
    assert site.put(a_service("new", **IPV6)) == {"new": "fc02::6"}
    assert site.put(a_service(uid="again", **fields | {"holds": ""}))["web"] == renumbered(fields)


def test_a_host_part_does_not_take_an_ip_that_is_retained_for_another_service():
    other = a_service("other", holds="fc02::5", keep_for_s=60, **IPV6)
    site = site_with(a_service(holds="fc01::5", **IPV6), other, lan=f"{OLD},fc02::/125")
    site.delete("other")
    assert site.pools(lan=NEW) == {"web": "fc02::"}


def test_services_stay_in_their_pools():
    site = site_with(a_service(holds="fc01::5", **IPV6), a_service("www", holds="fc0a::5", **IPV6), dmz="fc0a::/125")
    assert site.pools(lan=NEW, dmz="fc0b::/125") == {"web": "fc02::5", "www": "fc0b::5"}
    assert site.pools(dmz="fc0c::/125") == {"web": "fc0c::", "www": "fc0c::5"}


@pytest.mark.parametrize("policy", [PREFER, REQUIRE])
def test_explicit_ip_request_beats_a_kept_host_part(policy):
    site = site_with(a_service(holds=PAIR, **policy), a_service("static", wants="fc02::5", **IPV6))
    assert site.pools(lan=NEW) == {"web": "10.0.0.3 fc02::", "static": "fc02::5"}


@pytest.mark.parametrize(
    ("restriction", "expected"),
    [
        ({"auto_assign": False}, ""),
        ({"namespaces": ["shop"]}, ""),
        ({"reserved": "fc02::5"}, "fc02::"),
        ({"reserved_for": "fc02::5 shop/web"}, "fc02::"),
    ],
)
def test_a_host_part_obeys_the_pools_restrictions(restriction, expected):
    site = site_with(a_service(holds="fc01::5", **IPV6))
    assert site.configure(a_pool("lan", NEW, **restriction)) == {"web": expected}


def test_a_shared_host_part_counts_once_for_the_quota():
    fields = IPV6 | {"wants": "::5", "wants_pool": "lan", "sharing_key": "k"}
    site = site_with(a_service(**fields), a_service("mail", ports="TCP/25", **fields))
    assert site.configure(a_pool("lan", NEW), quotas={"default": 1}) == {"web": "fc02::5", "mail": "fc02::5"}


def test_editing_the_host_part_moves_the_service():
    site = site_with(a_service(wants="10.0.0.3 ::5", **REQUIRE))
    assert site.edit("web", wanted_addresses=addresses("10.0.0.3 ::6")) == {"web": "10.0.0.3 fc01::6"}


def test_a_requested_host_part_survives_an_invalid_pool():
    service = a_service(holds=PAIR, pool="lan", wants="10.0.0.3 ::5", **REQUIRE)
    assert ips(decided(service, a_config(broken=["lan"]))) == PAIR


@pytest.mark.parametrize(
    ("fields", "ranges", "message"),
    [
        (REQUIRE | {"wants": "10.0.0.3 ::5"}, f"{OLD},fc02::/125", '"lan" has several'),
        (REQUIRE | {"wants": "10.0.0.3 ::5"}, "10.0.0.0/29,fc01::/56", '"lan" has several'),
        (REQUIRE | {"wants": "10.0.0.3 ::9"}, OLD, "no IP with host part ::9"),
        (REQUIRE | {"wants": "10.9.9.9 ::5"}, OLD, "no pool contains 10.9.9.9"),
        (REQUIRE | {"wants": "10.0.0.3 ::5", "wants_pool": "dmz"}, OLD, 'not in requested pool "dmz"'),
        (IPV6 | {"wants": "::5", "wants_pool": "typo"}, OLD, 'unknown pool "typo"'),
    ],
)
def test_an_unusable_host_part_is_explained(fields, ranges, message):
    decision = decided(a_service(**fields), a_config(a_pool("lan", ranges)))
    assert not ips(decision)
    assert message in decision.detail


def test_a_gateway_cannot_request_a_host_part():
    service = replace(a_service(wants="::5", **IPV6), requested_by="default/web")
    assert "no pool contains ::5" in decided(service, a_config(a_pool("lan", OLD))).detail


def test_a_transfer_target_may_request_the_host_part():
    source = a_service(holds=PAIR, **REQUIRE)
    planner = site_with(source).planner
    assert not planner.transfer_blocker(source, a_service("next", wants="10.0.0.3 ::5", **REQUIRE))
    assert planner.transfer_blocker(source, a_service("next", wants="10.0.0.3 ::6", **REQUIRE))


def test_a_request_from_another_pool_does_not_displace_a_host_part():
    rival = a_service("rival", wants="::5", wants_pool="public", **IPV6)
    site = site_with(a_service(created=1, holds="fc01::5", **IPV6), rival, public="fc0a::/125")
    assert site.edit("rival", wanted_pool="lan") == {"web": "fc01::5", "rival": ""}
    assert site.pools(lan=NEW, public="fc0b::/125") == {"web": "fc02::5", "rival": ""}


def test_a_request_that_changes_with_the_prefix_does_not_displace_a_host_part():
    rival = a_service("rival", wants="::5", wants_pool="public", **IPV6)
    site = site_with(a_service(created=1, holds="fc01::5", **IPV6), rival, public="fc0a::/125")
    edited = replace(site.planner.services["default/rival"], wanted_pool="lan")
    pools = a_pool("lan", NEW), a_pool("public", "fc0b::/125", auto_assign=False)
    assert site.configure(*pools, services={edited.key: edited}) == {"web": "fc02::5", "rival": ""}


def test_a_previous_ipv4_address_is_no_claim_to_a_host_part():
    rival = a_service("rival", wants="10.0.0.4 ::6", **REQUIRE)
    site = site_with(a_service(created=1, holds="fc01::5", **IPV6), rival)
    site.edit("rival", wanted_addresses=addresses("10.0.0.4 ::5"))
    assert site.pools(lan=NEW) == {"web": "fc02::5", "rival": "10.0.0.4"}


def test_a_host_part_that_was_retained_in_another_pool_does_not_displace_a_user():
    rival = a_service("rival", wants="::5", wants_pool="public", keep_for_s=60, **IPV6)
    site = site_with(a_service(created=1, holds="fc01::5", **IPV6), rival, public="fc0a::/125")
    site.delete("rival")
    site.put(replace(rival, uid="again", wanted_pool="lan"))
    assert site.pools(lan=NEW, public="fc0b::/125") == {"web": "fc02::5", "rival": ""}


def kept_for_namespace(ranges, name="lan"):
    return a_pool(name, ranges)


@pytest.mark.parametrize("wants", ["::5", "fc02::5"])
@pytest.mark.parametrize(("namespace", "expected"), [("shop", ""), ("default", "fc02::5")])
def test_a_retained_host_part_stays_in_its_namespace_until_it_expires(wants, namespace, expected):
    site = site_with(a_service(holds="fc01::5", keep_for_s=60, **IPV6))
    site.delete("web")
    site.configure(kept_for_namespace(NEW))
    assert site.put(a_service("rival", namespace=namespace, wants=wants, wants_pool="lan", **IPV6)) == {"rival": expected}
    site.now = 61
    assert site.put() == {"rival": "fc02::5"}


def test_a_host_part_that_is_retained_in_one_pool_stays_with_its_user_in_another():
    user = a_service("www", namespace="shop", wants="::5", wants_pool="dmz", **IPV6)
    site = site_with(a_service(holds="fc01::5", keep_for_s=60, **IPV6), user, dmz="fc0a::/125")
    site.delete("web")
    assert site.configure(kept_for_namespace(NEW), kept_for_namespace("fc0b::/125", "dmz")) == {"www": "fc0b::5"}
