"""A previous IP restores what a pool's absence took away, and never undoes what the user did."""

from dataclasses import replace

import pytest

from tests.support.builders import a_pool, a_service, a_use, addresses
from tests.support.controller.planners import Site

PUBLIC, PRIVATE, RENUMBERED = "192.0.2.0/29", "10.0.0.0/29", "10.0.1.0/29"
PUBLIC_IP = "192.0.2.5"


def public_site(**fields):
    site = Site()
    site.pools(public=PUBLIC, private=PRIVATE)
    assert site.put(a_service(holds=PUBLIC_IP, **fields)) == {"web": PUBLIC_IP}
    return site


@pytest.mark.parametrize(
    "request_",
    [{"wanted_pool": "private"}, {"wanted_pool": "typo"}, {"wanted_pool": None, "wanted_addresses": addresses("10.0.0.3")}],
)
@pytest.mark.parametrize("pool_is_gone", [False, True])
def test_a_service_that_was_moved_off_a_manual_pool_does_not_return(request_, pool_is_gone):
    site = public_site(wants_pool="public")
    if pool_is_gone:
        site.pools(private=PRIVATE)
    site.edit("web", **request_)
    site.edit("web", wanted_pool=None, wanted_addresses=())
    assert not site.planner.retention.entries
    assert site.pools(public=PUBLIC, private=RENUMBERED) == {"web": "10.0.1.0"}


@pytest.mark.parametrize("typo", [{"wanted_pool": "typo"}, {"wanted_addresses": addresses("10.9.9.9")}])
@pytest.mark.parametrize(("pool", "ip"), [(None, "10.0.0.5"), ("private", "10.0.0.5"), ("public", PUBLIC_IP)])
def test_an_undone_typo_keeps_the_ip(typo, pool, ip):
    site = Site()
    site.pools(public=PUBLIC, private=PRIVATE)
    site.put(a_service(holds=ip, wants_pool=pool))
    assert site.edit("web", **typo) == {"web": ""}
    site.restart()
    site.edit("web", wanted_pool="another-typo")
    assert site.edit("web", wanted_pool=pool, wanted_addresses=()) == {"web": ip}


def test_a_new_service_spares_the_ip_of_a_mistyped_one():
    site = Site()
    site.pools(private=PRIVATE)
    site.put(a_service())
    site.edit("web", wanted_pool="typo")
    assert site.put(a_service("new")) == {"web": "", "new": "10.0.0.1"}


@pytest.mark.parametrize("restriction", [{"auto_assign": False}, {"reserved": PUBLIC}])
@pytest.mark.parametrize("pool_is_gone", [False, True])
def test_an_undone_typo_returns_no_restricted_ip(restriction, pool_is_gone):
    site = public_site()
    if pool_is_gone:
        site.pools()
    site.edit("web", wanted_pool="typo")
    site.configure(a_pool("public", PUBLIC, **restriction))
    assert site.edit("web", wanted_pool=None) == {"web": ""}


def test_new_ip_after_a_typo_clears_the_previous_ip():
    site = public_site()
    site.edit("web", wanted_pool="typo")
    site.edit("web", wanted_pool="private")
    assert not site.planner.retention.entries


def test_request_removed_during_downtime_clears_the_previous_ip():
    site = public_site(wants_pool="public")
    site.pools()
    site.restart(replace(site.planner.services["default/web"], wanted_pool=None))
    assert site.pools(public=PUBLIC, private=PRIVATE) == {"web": "10.0.0.0"}


def test_type_change_clears_the_previous_ip():
    site = public_site()
    site.pools()
    site.edit("web", load_balancer=False)
    site.pools(public=PUBLIC, private=PRIVATE)
    assert site.edit("web", load_balancer=True) == {"web": "10.0.0.0"}


@pytest.mark.parametrize("restriction", [{"auto_assign": False}, {"reserved": PUBLIC_IP}])
def test_a_restricted_ip_returns_with_its_pool_after_a_restart(restriction):
    site = public_site()
    site.pools()
    site.restart()
    assert site.configure(a_pool("public", PUBLIC, **restriction), a_pool("private", PRIVATE)) == {"web": PUBLIC_IP}


@pytest.mark.parametrize("restriction", [{"auto_assign": False}, {"reserved": PUBLIC}])
def test_a_restricted_ip_does_not_return_once_another_has_replaced_it(restriction):
    site = public_site()
    assert site.pools(private=PRIVATE) == {"web": "10.0.0.0"}
    assert site.configure(a_pool("public", PUBLIC, **restriction), a_pool("private", RENUMBERED)) == {"web": "10.0.1.0"}


@pytest.mark.parametrize(
    ("restriction", "quotas"),
    [({"namespaces": ["shop"]}, {}), ({"reserved_for": f"{PUBLIC_IP} shop/web"}, {}), ({}, {"default": 0})],
)
def test_a_previous_ip_obeys_service_allocation_reservations_and_quotas(restriction, quotas):
    site = public_site()
    site.pools()
    assert site.configure(a_pool("public", PUBLIC, auto_assign=False, **restriction), quotas=quotas) == {"web": ""}


def test_an_ip_of_a_manual_pool_that_service_allocation_took_does_not_return():
    site = public_site()
    site.configure(a_pool("public", PUBLIC, auto_assign=False, namespaces=["shop"]))
    assert site.pools(public=PUBLIC) == {"web": ""}


def test_an_ip_of_a_manual_pool_that_a_service_stopped_sharing_does_not_return():
    site = public_site(sharing_key="k")
    site.put(a_service("mail", holds=PUBLIC_IP, sharing_key="k", ports="TCP/25"))
    site.edit("web", sharing=a_use(""))
    site.delete("mail")
    assert site.pools(public=PUBLIC, private=RENUMBERED) == {"web": "10.0.1.0"}


def test_an_ip_that_was_given_up_is_not_retained_when_the_service_is_deleted():
    site = public_site(keep_for_s=60)
    site.edit("web", wanted_pool="typo")
    site.pools(private=PRIVATE)
    site.delete("web")
    site.pools(public=PUBLIC, private=PRIVATE)
    assert site.put(a_service(uid="new")) == {"web": "10.0.0.0"}
