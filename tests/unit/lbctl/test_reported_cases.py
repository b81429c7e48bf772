"""Thirty reports from MetalLB's issue tracker, rebuilt: what `kubectl describe service` and `lbctl explain` say of each here.

Credit for each case belongs to whoever reported it: https://github.com/metallb/metallb/issues/NUMBER. A report is rebuilt by
its cause, as it was found in the discussion; its texts are not copied.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import pytest

from config.model import EXCLUDE_LABEL, ServiceKey
from controller import observe
from controller.decide import announced, warning_events
from controller.decide.decision import Outcome
from lbctl.analysis.explain.explanation import explain
from lbctl.analysis.planners.prediction import compiled, predict
from lbctl.facts.model import Facts
from tests.support.lbctl.clusters import a_cluster, a_node, a_pod, a_pool, a_service, an_advertisement, endpoints

WEB = ServiceKey("default/web")
WANTS, POOL, SHARED = "metallb.io/loadBalancerIPs", "metallb.io/address-pool", "metallb.io/allow-shared-ip"
EXCLUDED = {EXCLUDE_LABEL.replace("/", "__"): ""}
READY = (a_pool(), an_advertisement(), endpoints())
DUAL: dict[str, Any] = {
    "clusterIPs": ["10.96.0.1", "fd00::1"],
    "ipFamilies": ["IPv4", "IPv6"],
    "ipFamilyPolicy": "RequireDualStack",
}


class Case(NamedTuple):
    """The words of an Event of the Service, the code that explain finds, and the cluster of the report."""

    describe: str
    explain: str
    documents: tuple[dict[str, Any], ...]


def local(name: str, app: str, *, address: str = "", key: str = "k") -> dict[str, Any]:
    spec = {"externalTrafficPolicy": "Local", "selector": {"app": app}, "ports": [{"port": 80 if name == "web" else 81}]}
    return a_service(name, address, annotations={SHARED: key, WANTS: "192.0.2.10"}, **spec)


CASES: dict[int, Case] = {
    1561: Case("no L2Advertisement or BGPAdvertisement selects pool", "LB030", (a_pool(), endpoints(), a_service())),
    2231: Case(
        "no L2Advertisement or BGPAdvertisement selects pool",
        "LB030",
        (a_pool(avoidBuggyIPs=True), endpoints(), a_service(annotations={WANTS: "192.0.2.10"})),
    ),
    1526: Case(
        "no IPAddressPool is configured (Create an IPAddressPool",
        "LB001",
        (an_advertisement(), endpoints(), a_service(address="")),
    ),
    1154: Case("no IPAddressPool is configured (Create an IPAddressPool", "LB001", (endpoints(), a_service(address=""))),
    2274: Case(
        "every node is excluded from load balancing by a label. Remove the exclusion label",
        "LB065",
        (*READY, a_node("n1", **EXCLUDED), a_pod("controller", "n1"), a_pod("speaker", "n1"), a_service()),
    ),
    2329: Case(
        "every node is excluded from load balancing by a label. Remove the exclusion label",
        "LB065",
        (
            *READY,
            *(one for node in ("n1", "n2") for one in (a_node(node, **EXCLUDED), a_pod("speaker", node))),
            a_pod("controller", "n1"),
            a_service(),
        ),
    ),
    801: Case(
        "with Local the same selector", "LB006", (*READY, local("other", "one", address="192.0.2.10"), local("web", "two"))
    ),
    1499: Case(
        "with Local the same selector", "LB006", (*READY, local("other", "mail", address="192.0.2.10"), local("web", "web"))
    ),
    1696: Case(
        "unknown annotation metallb.universe.tf/allow-shared: did you mean metallb.io/allow-shared-ip?",
        "LB002",
        (
            a_pool("public", "192.0.2.10/32"),
            a_service("other", annotations={"metallb.universe.tf/allow-shared": "a"}),
            a_service(address="", annotations={"metallb.universe.tf/allow-shared": "a"}),
        ),
    ),
    788: Case(
        "the sharing keys differ",
        "LB006",
        (
            *READY,
            a_service("other", annotations={SHARED: "pihole", WANTS: "192.0.2.10"}),
            a_service(address="", annotations={SHARED: "pi-hole", WANTS: "192.0.2.10"}),
        ),
    ),
    245: Case(
        "the Service has no sharing key",
        "LB006",
        (*READY, a_service("other", loadBalancerIP="192.0.2.10"), a_service(address="", loadBalancerIP="192.0.2.10")),
    ),
    2079: Case(
        "has no free IPv4 address", "LB002", (a_pool("public", "192.0.2.10/32"), a_service("other"), a_service(address=""))
    ),
    2553: Case(
        "none can be shared with sharing key",
        "LB002",
        (
            a_pool("public", "192.0.2.10/32"),
            local("other", "dns", address="192.0.2.10", key="global"),
            a_service(address="", annotations={SHARED: "global"}, externalTrafficPolicy="Local", selector={"app": "pihole"}),
        ),
    ),
    703: Case(
        "has autoAssign disabled",
        "LB014",
        (a_pool("build", autoAssign=False), a_pool("qa", "198.51.100.0/28", autoAssign=False), a_service(address="")),
    ),
    1916: Case(
        "not in requested pool",
        "LB005",
        (*READY, a_pool("other", "198.51.100.0/28"), a_service(address="", annotations={WANTS: "192.0.2.12", POOL: "other"})),
    ),
    669: Case(
        "is invalid; it assigns no new IPs",
        "LB011",
        (a_pool("core"), a_pool("public", "198.51.100.254"), a_service(address="", annotations={POOL: "public"})),
    ),
    487: Case(
        "is invalid; it assigns no new IPs",
        "LB011",
        (a_pool("default", "198.51.100.128/29`"), a_service(address="", annotations={POOL: "default"})),
    ),
    364: Case(
        "it is the address of a Node (Remove node IPs",
        "LB008",
        (a_pool("public", "192.0.2.0/24"), an_advertisement(), a_service(address="", annotations={WANTS: "192.0.2.101"})),
    ),
    1586: Case(
        "has no free IPv4 address (all 11 in use)",
        "LB002",
        (*READY, *(a_service(f"svc{last}", f"192.0.2.{last}") for last in range(10, 21)), a_service(address="")),
    ),
    1557: Case(
        "the addresses are in different pools",
        "LB005",
        (
            a_pool(),
            a_pool("six", "2001:db8::/112"),
            a_service(address="", annotations={WANTS: "192.0.2.11,2001:db8::1"}, **DUAL),
        ),
    ),
    1156: Case(
        "has no IPv4 addresses", "LB014", (a_pool("four"), a_pool("six", "2001:db8::/112"), a_service(address="", **DUAL))
    ),
    1776: Case("has no IPv6 addresses", "LB014", (a_pool(), a_service(address="", **DUAL))),
    799: Case(
        "needs exactly one IPv4 address",
        "LB010",
        (a_pool(), a_pool("six", "2001:db8::/112"), a_service(address="", loadBalancerIP="2001:db8::1")),
    ),
    933: Case(
        "lbctl explain svc/web",
        "LB032",
        (
            *READY[:2],
            endpoints("web", "n2"),
            a_node("n1"),
            a_node("n2"),
            a_pod("speaker", "n1"),
            a_pod("controller", "n1"),
            a_service(externalTrafficPolicy="Local"),
        ),
    ),
    1663: Case(
        "lbctl explain svc/web",
        "LB030",
        (a_pool(), an_advertisement(nodeSelectors=[{"matchLabels": {"advertiser": "true"}}]), endpoints(), a_service()),
    ),
    1762: Case(
        "lbctl explain svc/web",
        "LB032",
        (
            a_pool(),
            an_advertisement(nodeSelectors=[{"matchLabels": {"edge": ""}}]),
            a_node("n1", edge=""),
            a_node("n2"),
            endpoints("web", "n2"),
            a_service(externalTrafficPolicy="Local"),
        ),
    ),
    1457: Case("no speaker is running", "LB033", (*READY, a_pod("controller", "n1"), a_service())),
    2971: Case(
        "has autoAssign disabled",
        "LB014",
        (
            a_pool(autoAssign=False, serviceAllocation={"serviceSelectors": [{"matchLabels": {"metallb": "true"}}]}),
            a_service(address=""),
        ),
    ),
    1422: Case(
        "does not allow namespace",
        "LB004",
        (a_pool("group1", serviceAllocation={"namespaces": ["group1"]}), a_service(address="", annotations={POOL: "group1"})),
    ),
    1513: Case(
        "no L2Advertisement or BGPAdvertisement selects pool",
        "LB030",
        (a_pool(), an_advertisement("bgp", "BGPAdvertisement", aggregationLength=22), endpoints(), a_service()),
    ),
}


def described(facts: Facts) -> str:
    """The Events of the Service that say what is wrong: those of the address, and that nobody announces it."""
    decision = predict(facts).allocated[WEB]
    service = next(observe.service(one) for one in facts.services or () if one.key == WEB)
    if decision.outcome is Outcome.REFUSED:
        return warning_events.allocation_failed(service, decision.reason, decision.detail).note
    known = announced.Facts(
        config=compiled(facts).config,
        any_speaker_running=any(one.ready for one in facts.daemons_of("speaker")),
        any_node_eligible=any(EXCLUDE_LABEL not in (one.metadata.labels or {}) for one in facts.nodes or ()),
        ready=any(one.is_ready for slice_ in facts.slices or () for one in slice_.endpoints or ()),
    )
    return announced.note(service, announced.condition_for(service, known))


@pytest.mark.parametrize("number", CASES)
def test_describe_and_explain_name_cause_and_remedy(number: int) -> None:
    case, facts = CASES[number], a_cluster(*CASES[number].documents)
    found = explain(WEB, facts)
    assert found is not None
    codes = {one.code: one.remedy for one in found.findings}
    assert case.explain in codes
    assert case.describe in described(facts)
