"""A Service does not leave a restricted pool for an open one, unless the user says so."""

from dataclasses import replace

import pytest

from config.compile import compile_config
from config.model import Requirement, Selector
from controller.decide.plan import Change
from controller.decide.pool_changes import NO_DOUBT, Doubt
from controller.decide.world import NOTHING_RECORDED, Recorded
from tests.support.builders import a_config, a_pool, a_pool_document, a_service, addresses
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
    assert site.configure(PRIVATE, PUBLIC) == {"web": "10.0.0.5"}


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
        pytest.param(a_pool("private", "10.0.0.0/29", namespaces=["shop"]), "", id="meant for others"),
        pytest.param(a_pool("other", "10.0.1.0/29", pinned=True, priority=1), "", id="a bare priority"),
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


SLIPS = {
    "the pool is deleted": (PUBLIC,),
    "the namespace is dropped": (replace(PRIVATE, namespaces=frozenset()), PUBLIC),
    "a selector is added": (
        replace(PRIVATE, service_selectors=(Selector((Requirement("a", "Exists", frozenset()),)),)),
        PUBLIC,
    ),
}


@pytest.mark.parametrize("keep_for_s", [None, 60])
@pytest.mark.parametrize("order", ["slip delete", "delete slip", "slip type", "type slip", "slip replace", "slip offline"])
@pytest.mark.parametrize("slip", SLIPS)
def test_the_wait_outlasts_the_annotation(slip, order, keep_for_s):
    site = private_site()
    site.edit("web", keep_for_s=keep_for_s)

    def delete_without_a_controller():
        del site.planner.services["default/web"]

    steps = {
        "slip": lambda: site.configure(*SLIPS[slip]),
        "delete": lambda: site.delete("web"),
        "type": lambda: site.edit("web", load_balancer=False),
        "replace": lambda: site.edit("web", recorded=NOTHING_RECORDED),
        "offline": delete_without_a_controller,
    }
    for step in order.split():
        steps[step]()
        site.restart()
    site.wait(400 * 86400)
    site.restart()
    assert site.put(a_service(uid="new")) == {"web": ""}
    assert "metallb.io/address-pool" in site.planner.decisions["default/web"].problem_event.note
    assert site.configure(PRIVATE, PUBLIC) == {"web": "10.0.0.5"}


def test_a_recreated_service_waits_although_another_has_taken_its_ip():
    site = private_site()
    site.delete("web")
    site.configure(a_pool("private", "10.0.0.5/32", namespaces=["shop"]), PUBLIC)
    site.put(a_service("till", namespace="shop"))
    site.restart()
    assert site.put(a_service(uid="new")) == {"till": "10.0.0.5", "web": ""}


def test_a_service_that_was_published_on_request_may_be_recreated():
    site = private_site()
    site.edit("web", wanted_pool="public")
    site.configure(PUBLIC)
    site.delete("web")
    assert site.put(a_service(uid="new")) == {"web": "192.0.2.0"}


@pytest.mark.parametrize("step", ["delete", "type"])
def test_the_restricted_pool_of_another_class_holds_no_service_back(step):
    site = Site()
    site.configure(PUBLIC)
    theirs = Recorded(addresses("10.0.0.5"), "theirs", restricted_pool="theirs", noted_ips=addresses("10.0.0.5"))
    site.planner.handle(Change(services={"default/web": replace(a_service(lb_class="other"), recorded=theirs)}))
    if step == "delete":
        site.delete("web")
    else:
        site.edit("web", load_balancer=False, load_balancer_class="")
    assert site.put(a_service()) == {"web": "192.0.2.0"}


def test_the_event_does_not_call_a_pool_without_auto_assign_full():
    site = private_site()
    site.configure(replace(PRIVATE, auto_assign=False), PUBLIC)
    site.delete("web")
    assert site.put(a_service(uid="new")) == {"web": ""}
    assert "has autoAssign: false" in site.planner.decisions["default/web"].problem_event.note


def test_a_service_returns_to_its_pool_when_that_is_opened():
    site = private_site()
    site.configure(PUBLIC)
    assert site.configure(a_pool("private", "10.0.0.0/29"), PUBLIC) == {"web": "10.0.0.5"}


def test_a_bare_priority_is_no_restriction():
    site = Site()
    site.configure(a_pool("fast", "10.0.0.0/29", pinned=True, priority=1), PUBLIC)
    assert site.put(a_service()) == {"web": "10.0.0.0"}
    assert site.configure(PUBLIC) == {"web": "192.0.2.0"}


def test_while_the_pools_change_only_automatic_ips_of_open_pools_wait():
    site = Site()
    site.put(a_service(), a_service("shop", namespace="shop"), a_service("named", namespace="shop", wants_pool="public"))
    assert site.configure(PUBLIC, doubt=Doubt(changing=True)) == {"web": "", "shop": "", "named": "192.0.2.0"}
    assert site.planner.decisions["default/web"].problem_event is None
    assert site.configure(PUBLIC, PRIVATE) == {"web": "10.0.0.0", "shop": "", "named": "192.0.2.0"}
    assert site.configure(PUBLIC, PRIVATE, doubt=NO_DOUBT)["shop"] == "192.0.2.1"


FOR_DEFAULT = {"namespaces": ["default"]}
BAD_RANGE = ["10.0.0.9-10.0.0.1"]


@pytest.mark.parametrize("was_valid", [False, True])
@pytest.mark.parametrize(
    ("ranges", "spec", "waiting"),
    [
        (BAD_RANGE, {"serviceAllocation": FOR_DEFAULT}, {"web"}),
        (["192.0.2.0/30"], {"serviceAllocation": FOR_DEFAULT}, {"web"}),
        (["10.0.0.0/29"], {"serviceAllocation": {"namespaces": ["default", "default"]}}, {"web"}),
        (BAD_RANGE, {"serviceAllocation": {"namespaceSelectors": [{"matchLabels": {"zone": "a"}}]}}, {"till"}),
        (BAD_RANGE, {"serviceAllocation": {"serviceSelectors": [{"matchLabels": {"app": "web"}}]}}, {"web"}),
        (["10.0.0.0/29"], {"serviceAllocation": {"namespaceSelectors": [{"matchLabels": {"a b": "c"}}]}}, {"web", "till"}),
        (["10.0.0.0/29"], {"serviceAllocation": FOR_DEFAULT | {"serviceSelectors": [{"matchLabels": {"a b": ""}}]}}, {"web"}),
        (["10.0.0.0/29"], {"serviceAllocation": {"namespace": ["default"]}}, {"web", "till"}),
        (BAD_RANGE, {"serviceAllocation": FOR_DEFAULT, "autoAssign": False}, set()),
        (BAD_RANGE, {"serviceAllocation": {"priority": 1}}, set()),
        (BAD_RANGE, {}, set()),
    ],
)
def test_an_invalid_pool_holds_back_the_services_that_it_may_select(ranges, spec, waiting, was_valid):
    public = a_pool_document("public", ["192.0.2.0/29"])
    earlier = a_pool_document("private", ["10.0.0.0/29"], created=1, serviceAllocation={"namespaces": ["other"]})
    namespaces = {"default": {}, "shop": {"zone": "a"}}
    before = compile_config([public, earlier] if was_valid else [public], namespaces, {})
    after = compile_config([public, a_pool_document("private", ranges, created=1, **spec)], namespaces, before.valid)
    site = Site()
    site.restart(config=after.config)
    ips = site.put(a_service(labels={"app": "web"}), a_service("till", namespace="shop"))
    assert {name for name, ip in ips.items() if not ip} == waiting
    for key in site.planner.waiting:
        assert 'pool "private" may be meant for this Service' in site.planner.decisions[key].problem_event.note
    site.planner.handle(Change(config=before.config))
    assert all(site.ips().values())
