"""lbctl names a deleted Service that waits for a finalizer."""

import pytest

from lbctl.analysis import overview
from lbctl.analysis.doctor.checks import run_checks
from lbctl.analysis.explain.explanation import explain
from lbctl.analysis.explain.hops import follow
from tests.support.lbctl.clusters import a_cluster, a_pool, a_service, an_advertisement, announced, endpoints


def a_site(address="192.0.2.10", unread="", **metadata):
    service = a_service("web", address)
    service["metadata"] |= {"finalizers": ["example.org/hold"]} | metadata
    return a_cluster(service, a_pool(), an_advertisement(), endpoints(), announced("n1"), unread=unread)


def doctors_check(facts):
    (result,) = (result for result in run_checks(facts) if "finalizer" in result.claim)
    return result


@pytest.mark.parametrize("address", ["", "192.0.2.10"])
def test_explain_fails_and_doctor_warns_with_the_same_remedy(address):
    facts = a_site(address, deletionTimestamp="2026-01-01T00:00:00Z")
    explanation = explain("default/web", facts)
    (finding,) = explanation.findings
    assert finding.code == "LB025"
    assert "example.org/hold" in finding.remedy
    assert follow(explanation, facts).status == "FAIL"
    (warning,) = doctors_check(facts).warnings
    assert (warning.service, warning.remedy) == ("default/web", finding.remedy)
    assert not overview.explanations(facts), "it is no outage"


@pytest.mark.parametrize(("unread", "status"), [("", "OK"), ("Service", "UNKNOWN")])
def test_a_finalizer_alone_is_no_finding(unread, status):
    assert doctors_check(a_site(unread=unread)).status == status
