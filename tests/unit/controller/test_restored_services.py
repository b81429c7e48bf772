"""A Service that is restored without its status gets the IPs that are noted on it, unless anything forbids that."""

from dataclasses import replace

import msgspec
import pytest

from config.rules import NOTED_IPS
from controller import observe
from controller.apply import status_patch
from controller.decide.pool_changes import NO_DOUBT, Doubt
from controller.decide.world import FamilyPolicy, Nodes, Recorded
from metallb_py.kube import objects
from tests.support.builders import a_pool, a_service, addresses
from tests.support.controller.planners import Site, planner

LAN = a_pool("lan", "10.0.0.0/29,fc00::/125")


def restored(name, ips, **fields):
    return replace(a_service(name, **fields), recorded=Recorded(pool="lan", noted_ips=addresses(ips)))


def empty_site(*pools, **change):
    site = Site()
    site.configure(*(pools or [LAN]), **change)
    return site


def test_single_shared_and_paired_ips_return_ahead_of_a_new_service():
    services = [
        a_service("new"),
        restored("pair", "10.0.0.2 fc00::3", created=1, cluster_ips="10.96.0.1 fd00::1", policy=FamilyPolicy.REQUIRE_DUAL),
        restored("tcp", "10.0.0.1", created=2, sharing_key="k"),
        restored("udp", "10.0.0.1", created=3, sharing_key="k", ports="UDP/80"),
        restored("web", "10.0.0.0", created=4),
    ]
    expected = {"new": "10.0.0.3", "pair": "10.0.0.2 fc00::3", "tcp": "10.0.0.1", "udp": "10.0.0.1", "web": "10.0.0.0"}
    assert empty_site().put(*services) == expected


def test_the_note_outlasts_a_wait_for_the_pools():
    site = Site()
    site.put(restored("web", "10.0.0.5"))
    site.restart()
    first = a_pool("first", "10.0.1.0/29", namespaces=["default"])
    assert site.configure(first, doubt=Doubt(changing=True)) == {"web": ""}
    site.configure(first, LAN)
    assert site.configure(first, LAN, doubt=NO_DOUBT) == {"web": "10.0.0.5"}


@pytest.mark.parametrize(
    ("settings", "change"),
    [
        ({"namespaces": ["shop"]}, {}),
        ({"auto_assign": False}, {}),
        ({"reserved": "10.0.0.5"}, {}),
        ({"reserved_for": "10.0.0.5 shop/*"}, {}),
        ({}, {"quotas": {"default": 0}}),
        ({}, {"nodes": Nodes(frozenset(addresses("10.0.0.5")))}),
        ({}, {"nodes": Nodes(gateways=frozenset(addresses("10.0.0.5")))}),
    ],
)
def test_every_restriction_outranks_the_note(settings, change):
    site = empty_site(a_pool("lan", "10.0.0.0/29", **settings), **change)
    assert site.put(restored("web", "10.0.0.5"))["web"] != "10.0.0.5"


def test_the_note_neither_overrides_a_request_nor_publishes_a_service():
    assert empty_site().put(restored("web", "10.0.0.5", wants="10.0.0.1")) == {"web": "10.0.0.1"}
    private = replace(a_service(), recorded=Recorded(restricted_pool="private", noted_ips=addresses("10.0.0.5")))
    assert empty_site().put(private) == {"web": ""}


@pytest.mark.parametrize("keep_for_s", [None, 60])
@pytest.mark.parametrize(
    "owner",
    [
        pytest.param(lambda _: None, id="has it"),
        pytest.param(lambda site: site.delete("owner"), id="deleted"),
        pytest.param(lambda site: site.edit("owner", wanted_pool="typo"), id="pending"),
        pytest.param(lambda site: site.edit("owner", load_balancer=False), id="ClusterIP"),
    ],
)
def test_a_forged_note_takes_nobodys_ip(owner, keep_for_s):
    site = empty_site()
    site.put(a_service("owner", holds="10.0.0.5", keep_for_s=keep_for_s))
    owner(site)
    site.put(restored("web", "10.0.0.5", namespace="x", load_balancer=False))
    assert site.put(restored("web", "10.0.0.5", namespace="x"))["web"] == "10.0.0.0"


@pytest.mark.parametrize("keep_for_s", [None, 60])
def test_a_note_that_was_forged_in_advance_takes_nobodys_ip(keep_for_s):
    site = empty_site()
    site.put(a_service("owner", holds="10.0.0.5", keep_for_s=keep_for_s))
    forged = restored("web", "10.0.0.5", namespace="x", load_balancer=False)
    site.put(forged)
    site.delete("owner")
    site.put(forged)
    site.wait(60)
    assert site.put(a_service(namespace="x"))["web"] == "10.0.0.0"


def test_an_outdated_note_does_not_outrank_the_latest_ip():
    site = empty_site()
    site.put(a_service(holds="10.0.0.5"))
    site.edit("web", wanted_addresses=addresses("10.0.0.7"))
    site.delete("web")
    assert site.put(restored("web", "10.0.0.5", uid="new")) == {"web": "10.0.0.7"}


def noted(text):
    document = {"metadata": {"namespace": "default", "name": "web", "annotations": {NOTED_IPS: text}}, "spec": {}}
    return observe.service(msgspec.convert(document, objects.Service)).recorded.noted_ips


def test_an_existing_service_gets_the_note_and_nothing_else():
    existing = replace(a_service(), recorded=Recorded(addresses("10.0.0.1"), "default"))
    patch = status_patch(planner(existing).pending(existing.key), "")
    assert patch == {"metadata": {"resourceVersion": "1", "annotations": {NOTED_IPS: "default/web 10.0.0.1"}}}
    assert noted("default/web 10.0.0.1,fc00::1") == addresses("10.0.0.1 fc00::1")


@pytest.mark.parametrize(
    "text", ["shop/web 10.0.0.1", "default/copy 10.0.0.1", "10.0.0.1", "default/web x", "default/web " + "10.0.0.1," * 99]
)
def test_a_copied_or_malformed_note_is_ignored(text):
    assert noted(text) == ()
