"""A Service does not leave a pool with serviceAllocation for one without, unless the user says so."""

import pytest

from tests.support.builders import a_config, a_pool, a_service, addresses
from tests.support.controller.planners import Site

PRIVATE = a_pool("private", "10.0.0.0/29", namespaces=["default"])
PUBLIC = a_pool("public", "192.0.2.0/29")


def private_site():
    """Return a site whose Service has its IP from an earlier controller, such as MetalLB's."""
    site = Site()
    site.configure(PRIVATE, PUBLIC)
    assert site.put(a_service(holds="10.0.0.5", pool="private")) == {"web": "10.0.0.5"}
    return site


@pytest.mark.parametrize("controller_runs", [True, False])
def test_the_service_waits_for_its_pool_and_gets_its_ip_back(controller_runs):
    site = private_site()
    if controller_runs:
        assert site.configure(PUBLIC) == {"web": ""}
    assert site.restart(config=a_config(PUBLIC)) == {"web": ""}
    note = site.planner.decisions["default/web"].problem_event.note
    assert 'pool "private" is missing' in note
    assert "metallb.io/address-pool" in note
    assert site.configure(PRIVATE, PUBLIC) == {"web": "10.0.0.5"}


def test_the_wait_outlasts_all_pools_a_typo_and_the_previous_ip():
    site = private_site()
    site.configure()
    site.edit("web", wanted_pool="typo")
    site.edit("web", wanted_pool=None)
    site.now += 400 * 86400
    assert site.restart(config=a_config(PUBLIC)) == {"web": ""}
    assert site.configure(PRIVATE, PUBLIC) == {"web": "10.0.0.0"}


@pytest.mark.parametrize("request_", [{"wanted_pool": "public"}, {"wanted_addresses": addresses("192.0.2.0")}])
def test_a_request_moves_the_service_and_ends_the_restriction(request_):
    site = private_site()
    site.configure(PUBLIC)
    assert site.edit("web", **request_) == {"web": "192.0.2.0"}
    site.edit("web", wanted_pool=None, wanted_addresses=())
    assert site.configure(a_pool("next", "198.51.100.0/29")) == {"web": "198.51.100.0"}


@pytest.mark.parametrize(
    ("successor", "expected"),
    [
        pytest.param(a_pool("other", "10.0.1.0/29", namespaces=["default"]), "10.0.1.0", id="another restricted pool"),
        pytest.param(a_pool("renamed", "10.0.0.0/29"), "10.0.0.5", id="the same range"),
        pytest.param(a_pool("private", "fc00::/126", namespaces=["default"]), "", id="no IP left"),
        pytest.param(a_pool("private", "10.0.0.0/29", namespaces=["shop"]), "192.0.2.0", id="meant for others"),
    ],
)
def test_changes_of_the_pool(successor, expected):
    assert private_site().configure(successor, PUBLIC) == {"web": expected}


def test_an_earlier_public_ip_does_not_return():
    site = Site()
    site.configure(PUBLIC)
    site.put(a_service())
    assert site.configure(PRIVATE) == {"web": "10.0.0.0"}
    assert site.configure(PUBLIC) == {"web": ""}


def test_a_service_that_is_no_load_balancer_loses_the_mark():
    site = private_site()
    site.edit("web", load_balancer=False)
    assert site.planner.services["default/web"].recorded.restricted_pool is None
