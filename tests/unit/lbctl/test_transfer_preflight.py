"""The preflight checks of `lbctl handover`."""

from __future__ import annotations

from typing import Any

import pytest

from lbctl.analysis.planners.transfer_preflight import NO_COMMON_NODE, Backend, Preflight, check
from tests.support.lbctl.clusters import ADDRESS, a_cluster, a_pool, a_service, an_advertisement, an_object, endpoints

ONLY_OLD = [{"matchLabels": {"app": "old"}}]
PEER = {"apiVersion": "metallb.io/v1beta2"} | an_object(
    "BGPPeer", "tor", spec={"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}
)
L2 = [an_advertisement()]
LOCAL = {"externalTrafficPolicy": "Local"}
HTTPS = {"ports": [{"port": 80}, {"port": 443}]}
DUAL = {"clusterIPs": ["10.96.0.2", "fd00::2"], "ipFamilyPolicy": "PreferDualStack"}


def checked(old: dict[str, Any], new: dict[str, Any], config: list[dict[str, Any]], unread: str = "") -> Preflight:
    """Check a handover from a Service with a Pod on n1 to one with a Pod on n2; both Pods have only the unnamed port."""
    services = [a_service("old", **old), a_service("new", "192.0.2.11", **new)]
    services[0]["metadata"]["labels"] = {"app": "old"}
    slices = (endpoints(*one) | {"addressType": "IPv4", "ports": [{"port": 80}]} for one in (("old", "n1"), ("new", "n2")))
    facts = a_cluster(a_pool("public", "192.0.2.10-192.0.2.20", "2001:db8::/120"), *services, *slices, *config, unread=unread)
    source, target = (
        Backend(one, None if facts.slices is None else facts.about(one.key).slices) for one in facts.services or ()
    )
    return check(source, target, facts)


def ranges(*networks: str) -> dict[str, Any]:
    return {"loadBalancerSourceRanges": networks}


@pytest.mark.parametrize(
    ("old", "new", "config", "error"),
    [
        (HTTPS, {}, L2, "TCP/443"),
        ({}, {"ports": [{"port": 80, "protocol": "UDP"}]}, L2, "TCP/80"),
        ({}, {"ports": [{"port": 80, "name": "no-such-target"}]}, L2, "TCP/80"),
        ({}, ranges("198.51.100.0/24"), L2, "loadBalancerSourceRanges"),
        ({}, DUAL, L2, "rollback"),
        ({}, {"loadBalancerIP": "192.0.2.11"}, L2, "spec.loadBalancerIP"),
        ({"externalIPs": [ADDRESS]}, {}, L2, "spec.externalIPs"),
        ({}, {}, [an_advertisement(serviceSelectors=ONLY_OLD)], "layer 2"),
        ({}, {}, [an_advertisement(serviceSelectors=ONLY_OLD), an_advertisement("vlan", interfaces=["eth1"])], "only on eth1"),
        ({}, {}, [*L2, PEER, an_advertisement("bgp", "BGPAdvertisement", serviceSelectors=ONLY_OLD)], "BGPPeer tor"),
    ],
)
def test_lost_reachability_is_an_error(old: Any, new: Any, config: Any, error: str) -> None:
    (found,) = checked(old, new, config).errors
    assert error in found


def test_equivalent_services_pass() -> None:
    old = ranges("198.51.100.0/24") | {"loadBalancerIP": ADDRESS}
    new = ranges("198.51.100.128/25", " 198.51.100.0/25")
    assert checked(old, new, [*L2, PEER, an_advertisement("bgp", "BGPAdvertisement")]) == Preflight()


@pytest.mark.parametrize(("old", "new", "warning"), [(LOCAL, LOCAL, NO_COMMON_NODE), ({}, HTTPS, "--force")])
def test_a_brief_disruption_or_a_gain_is_only_a_warning(old: Any, new: Any, warning: str) -> None:
    result = checked(old, new, L2)
    assert (result.errors, [warning in one for one in result.warnings]) == ([], [True])


@pytest.mark.parametrize("kind", ["IPAddressPool", "Namespace", "Node", "EndpointSlice", "BGPPeer"])
def test_unreadable_data_still_compares_ports(kind: str) -> None:
    result = checked(HTTPS, {}, L2, unread=kind)
    assert ["TCP/443" in one for one in result.errors] == [True]
    assert f"not checked: {kind}" in result.warnings[0]


HOSTNAME = "external-dns.alpha.kubernetes.io/hostname"


@pytest.mark.parametrize(
    ("old", "new", "left"),
    [
        ({HOSTNAME: "a.example.com"}, {}, ["a.example.com"]),
        ({HOSTNAME: "a.example.com, b.example.com."}, {HOSTNAME: "b.example.com"}, ["a.example.com"]),
        ({HOSTNAME: "a.example.com"}, {HOSTNAME: "a.example.com"}, []),
        ({HOSTNAME: "a.example.com", "external-dns.alpha.kubernetes.io/target": ADDRESS}, {}, []),
        ({}, {HOSTNAME: "a.example.com"}, []),
    ],
)
def test_a_dns_name_that_stays_with_the_old_service_is_a_warning(old: Any, new: Any, left: list[str]) -> None:
    result = checked({"annotations": old}, {"annotations": new}, L2)
    assert result.errors == []
    assert [warning.partition(" at ")[0].removeprefix("external-dns will point ") for warning in result.warnings] == left
