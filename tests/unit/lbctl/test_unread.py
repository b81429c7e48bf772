"""Missing permissions make results less detailed, never wrong."""

from __future__ import annotations

from itertools import combinations

import pytest

from lbctl.analysis.explain.explanation import explain
from lbctl.facts.model import Facts
from tests.support.lbctl.clusters import CLAIM, a_cluster, a_pool, a_service, an_advertisement, announced, endpoints
from tests.support.lbctl.statuses import DOWN, bgp, controller, speaker

KINDS = (
    "EndpointSlice",
    "Node",
    "Namespace",
    "Pod",
    "Event",
    "IPAddressPool",
    "L2Advertisement",
    "ServiceL2Status",
    "ServiceBGPStatus",
)
LOST = {"winner": "n2", "addresses": ["192.0.2.10"], "detail": "n2 is first of n2, n1, n3"}


def sentence(facts: Facts) -> str:
    found = explain("default/web", facts)
    assert found is not None
    return found.sentence


@pytest.mark.parametrize("number", range(4))
def test_announced_service_is_never_shown_as_unannounced(number: int) -> None:
    service = a_service()
    service["status"]["conditions"] = [CLAIM]
    documents = (a_pool(), an_advertisement(), endpoints(), service, announced("n2"))
    for unread in combinations(KINDS, number):
        for statuses in ((), (speaker("n1", **LOST),), (speaker("n3", **LOST), controller(addresses=["192.0.2.10"]))):
            said = sentence(a_cluster(*documents, unread=" ".join(unread), statuses=statuses))
            assert "not announced" not in said, (unread, statuses)
            assert "announced" in said
            if "ServiceL2Status" not in unread or statuses:
                assert "announced by n2" in said


def test_falls_back_to_service_condition() -> None:
    service, reason = a_service(), "nobody announces it: none of its endpoints is ready"
    service["status"]["conditions"] = [CLAIM | {"status": "False", "reason": "NoReadyEndpoint", "message": reason}]
    found = explain("default/web", a_cluster(service, unread=" ".join(KINDS)))
    assert found is not None
    assert found.sentence == f"default/web has 192.0.2.10: {reason}."
    assert [one.code for one in found.findings] == ["LB012"]


def test_unreadable_cluster_is_reported() -> None:
    found = explain("default/web", a_cluster(a_service(), unread=" ".join(KINDS)))
    assert found is not None
    assert (found.sentence, found.certain) == ("default/web has 192.0.2.10; its announcement status is unknown.", False)


def test_stale_status_of_dead_speaker_is_ignored() -> None:
    """Its objects stay until Kubernetes gives its Pod up, which takes minutes; the neighbours know at once."""
    members = [{"name": name, "state": "alive"} for name in ("n1", "n2")]
    neighbour = bgp("n1", DOWN) | {"plan": speaker("n1", addresses=["192.0.2.10"])["plan"], "gossip": {"members": members}}
    leftovers = (announced("n3", "web", "router"), announced("n3"))
    found = explain("default/web", a_cluster(a_service(), endpoints(), *leftovers, statuses=(neighbour,)))
    assert found is not None
    assert (found.announced, found.routers) == (False, {})
    assert (
        "but is not announced: the BGP session between n1 and router (192.0.2.1) is down: it refuses connections to port 179"
        in found.sentence
    )
    assert [one.code for one in found.findings] == ["LB042"]
