"""`lbctl check`, `doctor` and `explain` warn about a Local Service that a router reaches only by an aggregate."""

from __future__ import annotations

from typing import Any

import pytest
import yaml

from config.problem import Severity
from lbctl.analysis.doctor.checks import run_checks
from lbctl.analysis.explain.explanation import explain
from tests.support.lbctl.clusters import (
    ADDRESS,
    a_cluster,
    a_node,
    a_pod,
    a_pool,
    a_service,
    an_advertisement,
    an_object,
    announced,
)
from tests.unit.lbctl.check.problems import found

WIDE = {"aggregationLength": 24}
CASES: dict[str, tuple[str, list[dict[str, Any]], bool]] = {
    "only an aggregate": ("Local", [WIDE], True),
    "policy Cluster": ("Cluster", [WIDE], False),
    "host routes": ("Local", [{}], False),
    "both": ("Local", [WIDE, {}], False),
    "host routes for one of two peers": ("Local", [WIDE, {"peers": ["r1"]}], True),
    "both for one peer": ("Local", [{**WIDE, "peers": ["r1"]}, {"peers": ["r1"]}], False),
    "host routes for other Services": ("Local", [WIDE, {"serviceSelectors": [{"matchLabels": {"app": "other"}}]}], True),
    "an aggregate of the other family": ("Local", [{"aggregationLengthV6": 120}], False),
}


@pytest.mark.parametrize(("policy", "advertisements", "warned"), CASES.values(), ids=CASES)
@pytest.mark.parametrize("request_", [{}, {"metallb.io/loadBalancerIPs": ADDRESS}, {"metallb.io/address-pool": "public"}])
def test_aggregation_with_external_traffic_policy_local_is_a_warning(
    policy: str, advertisements: list[dict[str, Any]], request_: dict[str, str], *, warned: bool
) -> None:
    peer = {"myASN": 1, "peerASN": 2}
    documents = [
        a_pool("public", "192.0.2.0/24"),
        a_service(annotations=request_, externalTrafficPolicy=policy) | {"apiVersion": "v1"},
        *(an_advertisement(f"ad{number}", "BGPAdvertisement", **spec) for number, spec in enumerate(advertisements)),
        *(
            an_object("BGPPeer", f"r{n}", apiVersion="metallb.io/v1beta2", spec={**peer, "peerAddress": f"198.51.100.{n}"})
            for n in (1, 2)
        ),
    ]
    problems = [one.problem for one in found(yaml.safe_dump_all(documents))]
    assert [(one.code, one.severity) for one in problems] == [("aggregated", Severity.WARNING)] * warned
    facts = a_cluster(*documents, a_node("n1"), a_pod("speaker", "n1"), announced("n1", "web", "r1"))
    (result,) = (one for one in run_checks(facts) if one.claim == "Local Services have host routes")
    assert result.status == ("WARN" if warned else "OK")
    explanation = explain("default/web", facts)
    assert explanation is not None
    assert [one.code for one in explanation.warnings if one.code == "LB088"] == ["LB088"] * warned
