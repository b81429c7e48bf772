"""Each difference is reported for the MetalLB that has it, and disappears with its remedy."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from typing import Any, NamedTuple

import pytest

from config.model import EXCLUDE_LABEL
from lbctl.documents import Document
from lbctl.migrate.differences import DIFFERENCES
from lbctl.migrate.installed import parse_version
from lbctl.migrate.plan import Stated, plan
from lbctl.migrate.steps import Section
from tests.support.lbctl.gitops import flux, resource

Object = dict[str, Any]


def release(version: str, **values: Any) -> Object:
    chart = {"spec": {"chart": "metallb", "version": version}}
    return flux(chart=chart, values=values, upgrade={"chartNameChangeStrategy": "InPlaceUpdate"})


def custom(kind: str, **spec: Any) -> Object:
    return resource("metallb.io/v1beta1", kind, "main", spec=spec)


def peer(name: str = "tor", **spec: Any) -> Object:
    usual = {"myASN": 64512, "peerASN": 64513, "peerAddress": "198.51.100.1"}
    return resource("metallb.io/v1beta2", "BGPPeer", name, spec=usual | spec)


def secret(password: bytes, namespace: str = "metallb-system") -> Object:
    data = {"password": base64.b64encode(password).decode()}
    return resource("v1", "Secret", "tor", namespace, type="kubernetes.io/basic-auth", data=data)


def service(annotations: Object, ip: str = "203.0.113.1", zone: str = "lan", **spec: str) -> Object:
    metadata = {"name": "dns", "labels": {"zone": zone}, "annotations": annotations}
    status = {"loadBalancer": {"ingress": [{"ip": ip}]}}
    return resource("v1", "Service", "dns", metadata=metadata, spec={"type": "LoadBalancer", **spec}, status=status)


def sections(*objects: Object, **stated: Any) -> dict[str, Section]:
    found = plan([Document("", value) for value in (POOL, *objects)], everything=False, stated=Stated(**stated))
    return {step.name: step.section for step in found.steps}


POOL = custom("IPAddressPool", addresses=["203.0.113.0/28", "2001:db8:113::/124"])
L2 = custom("L2Advertisement")
BGP = custom("BGPAdvertisement")
LAN = {"matchLabels": {"zone": "lan"}}
SELECTING = custom("L2Advertisement", serviceSelectors=[LAN])
PREFERRING = custom("L2Advertisement", preferredNodeSelectors=[{"weight": 1, "preference": LAN}])
SHARED = {"metallb.universe.tf/allow-shared-ip": "dns"}
IPS = "metallb.io/loadBalancerIPs"
NODE = resource("v1", "Node", "n1", "")
EXCLUDED = NODE | {"metadata": {"name": "n1", "labels": {EXCLUDE_LABEL: ""}}}
UNAVAILABLE = NODE | {"status": {"conditions": [{"type": "NetworkUnavailable", "status": "True"}]}}
IPV6_PEER = peer("six", peerAddress="2001:db8::1")
WITH_SECRET = peer(passwordSecret={"name": "tor"})
NATIVE = release("0.14.9", speaker={"frr": {"enabled": False}})
FRR = release("0.14.9")
NEWEST = release("0.16.2")
PASSTHROUGH = release("0.16.2", frrk8s={"external": True, "secretPassthrough": True})
LISTENING = release("0.16.2", **{"frr-k8s": {"frrk8s": {"frr": {"acceptIncomingBGPConnections": True}}}})


class Case(NamedTuple):
    name: str
    concerned: Object
    unconcerned: Object
    objects: Sequence[Object] = ()
    remedied: Sequence[Object] | None = None


CASES = [
    Case("virtual-interfaces", release("0.13.9"), release("0.13.10"), [L2], [BGP]),
    Case("network-unavailable", release("0.13.9"), release("0.13.10"), [UNAVAILABLE], [NODE]),
    Case("exclude-label", release("0.13.12"), release("0.14.3"), [EXCLUDED], [NODE]),
    Case("exclude-label", release("0.13.x"), release("0.13.12", speaker={"ignoreExcludeLB": True}), [EXCLUDED]),
    Case("memberlist-key", release("0.13.12"), release("0.14.3"), [L2], [L2, NODE]),
    Case("annotation-prefix", release("0.14.8"), FRR, [service({IPS: "203.0.113.2"})], [service({IPS: "203.0.113.1"})]),
    Case("annotation-prefix", release("0.14.8"), FRR, [service({"metallb.io/address-pool": "other"})], [service({})]),
    Case("annotation-prefix", release("0.14.8"), FRR, [service({IPS: "203.0.113.1"}, loadBalancerIP="203.0.113.1")]),
    Case("cordon", FRR, release("0.14.8")),
    Case("address-family", FRR, release("0.15.0"), [BGP, peer()], [BGP, peer(), IPV6_PEER]),
    Case("address-family", FRR, NATIVE, [BGP, IPV6_PEER], [BGP, peer(dualStackAddressFamily=True)]),
    Case("address-family", FRR, NEWEST, [BGP, peer(peerASN=64514), IPV6_PEER], [BGP, peer(disableMP=True)]),
    Case("address-family", FRR, NEWEST, [custom("BGPAdvertisement", peers=["tor"]), peer(), IPV6_PEER], [L2, peer()]),
    Case("service-selectors", release("0.15.3"), release("0.16.0"), [SELECTING], [L2]),
    Case("metrics", release("0.16.2", speaker={"image": {"tag": "v0.15.3"}}), NEWEST),
    Case("preferred-nodes", release("0.16.1"), NEWEST, [PREFERRING], [L2]),
    Case("shared-ip-selector", release("0.16.1"), NEWEST, [SELECTING, service(SHARED)], [SELECTING, service({})]),
    Case(
        "shared-ip-selector",
        release("0.16.1"),
        NEWEST,
        [SELECTING, service(SHARED, ip="")],
        [SELECTING, service(SHARED, zone="dmz")],
    ),
    Case(
        "local-pref", NATIVE, FRR, [BGP, peer(peerASN=64512)], [custom("BGPAdvertisement", localPref=100), peer(peerASN=64512)]
    ),
    Case("default-hold-time", FRR, release("0.14.8"), [peer()], [peer(holdTime="180s")]),
    Case("default-hold-time", NEWEST, NATIVE, [peer()], [peer(keepaliveTime="3s")]),
    Case("router-id", NEWEST, NATIVE, [peer()], [peer(routerID="192.0.2.1")]),
    Case("med", FRR, NATIVE, [peer()], [L2]),
    Case("secret-passthrough", PASSTHROUGH, NEWEST, [WITH_SECRET, secret(b"word", "frr")], [WITH_SECRET, secret(b"word")]),
    Case("incoming-connections", LISTENING, NEWEST, [peer()], [L2]),
]
SECTIONS = {difference.name: difference.section for difference in DIFFERENCES}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_difference(case: Case) -> None:
    assert sections(case.concerned, *case.objects)[case.name] is SECTIONS[case.name]
    assert case.name not in sections(case.unconcerned, *case.objects)
    if case.remedied is not None:
        assert case.name not in sections(case.concerned, *case.remedied)


def test_every_difference_has_a_case() -> None:
    assert {case.name for case in CASES} == SECTIONS.keys()


def test_unknown_version_is_not_ready() -> None:
    assert sections(BGP, peer()) == {"address-family": Section.UNKNOWN}
    assert sections(BGP, peer(), version=(0, 14, 9), bgp_mode="frr")["address-family"] is Section.PREREQUISITE
    assert sections(BGP, peer(), version=(0, 16, 2)) == {}
    assert sections(L2) == {}


def test_every_release_of_a_repository_is_compared() -> None:
    assert "address-family" in sections(NEWEST, FRR, BGP, peer())


def test_upgrade_keeps_labelled_nodes_announcing() -> None:
    found = plan([Document("", release("0.13.12")), Document("", EXCLUDED)], everything=True)
    assert found.switches == ["speaker.ignoreExcludeLB"]


def test_interfaces_are_only_a_reminder() -> None:
    assert sections(custom("L2Advertisement", interfaces=["eth0"])) == {"": Section.DURING}


def test_confirm_value_accepts_the_outage() -> None:
    assert sections(NEWEST, peer())["bgp-outage"] is Section.PREREQUISITE
    assert sections(release("0.16.2", migration={"confirm": True}), peer())["bgp-outage"] is Section.ACCEPTED


@pytest.mark.parametrize(
    ("text", "version"),
    [("v0.14.8-rc1", (0, 14, 8)), ("~0.14.3", (0, 14, 9)), ("0.13.*", (0, 13, 12)), (">=0.13.0", None), ("6.4.2", None)],
)
def test_parse_version(text: str, version: object) -> None:
    assert parse_version(text) == version
