"""A Service that a finalizer keeps after its deletion counts as deleted."""

from dataclasses import replace

import pytest

from controller.decide.plan import Change
from controller.decide.reason import Reason
from controller.decide.world import NOTHING_RECORDED
from tests.support.builders import a_config, a_pool, a_service
from tests.support.controller.planners import Site, planner

ONLY_IP = "10.0.0.1"


def a_site(*services):
    site = Site()
    site.pools(default=f"{ONLY_IP}/32")
    site.put(*services)
    return site


def delete_while_running(site):
    return site.edit("web", deleted=True)


def delete_while_stopped(site):
    return site.restart(replace(site.planner.services["default/web"], deleted=True))


def test_its_status_is_cleared_before_another_service_gets_its_ip():
    web = a_service("web", holds=ONLY_IP, pool="default")
    other = a_service("other", created=1)
    made = planner(web, other, config=a_config(a_pool("default", f"{ONLY_IP}/32")))
    made.handle(Change(services={web.key: replace(web, deleted=True, version="2")}))
    assert made.decisions[web.key].reason is Reason.DELETED
    assert made.is_blocked(other.key)
    write = made.pending(web.key)
    assert write.after == NOTHING_RECORDED
    made.sent(write)
    made.written(write, "3")
    assert made.pending(other.key).after.addresses == web.recorded.addresses
    assert made.count_without_ip() == 0


@pytest.mark.parametrize("delete", [delete_while_running, delete_while_stopped])
def test_its_ip_is_retained_from_the_deletion_on(delete):
    site = a_site(a_service("web", keep_for_s=100), a_service("other", created=1))
    assert delete(site) == {"web": "", "other": ""}
    site.wait(60)
    site.restart()
    site.delete("web")
    assert site.wait(39) == {"other": ""}
    assert site.wait(1) == {"other": ONLY_IP}


@pytest.mark.parametrize("delete", [delete_while_running, delete_while_stopped])
def test_a_recreated_service_gets_the_retained_ip(delete):
    site = a_site(a_service("web", keep_for_s=100), a_service("other", created=1))
    delete(site)
    assert site.put(a_service("web", uid="new", created=2)) == {"web": ONLY_IP, "other": ""}


def test_a_shared_ip_stays_with_the_other_service():
    site = a_site(a_service("web", sharing_key="k"), a_service("dns", sharing_key="k", ports="UDP/53"))
    assert site.ips() == {"web": ONLY_IP, "dns": ONLY_IP}
    assert delete_while_running(site) == {"web": "", "dns": ONLY_IP}


def test_only_the_writes_against_another_controller_are_spaced_out():
    """MetalLB's controller gives a deleted Service an IP again."""
    made = a_site(a_service("web")).planner
    served = made.services["default/web"]
    made.handle(Change(services={served.key: replace(served, deleted=True, version="2")}))
    first = made.pending(served.key)
    assert not first.reverts
    made.sent(first)
    made.written(first, "3")
    made.handle(Change(services={served.key: replace(a_service("web", holds=ONLY_IP, version="4"), deleted=True)}))
    assert made.pending(served.key).reverts


def test_a_service_of_another_class_is_left_alone():
    web = replace(a_service(holds=ONLY_IP, pool="default", lb_class="example.org/other"), deleted=True)
    assert planner(web).pending(web.key) is None
