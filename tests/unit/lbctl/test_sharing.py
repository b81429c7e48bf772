"""What lbctl says about Services that share an IP."""

import pytest

from config.codes import CODES
from config.rules import DIFFERENT_PODS
from lbctl.analysis.explain.explanation import explain
from lbctl.analysis.planners.prediction import predict
from lbctl.migrate import services
from tests.support.lbctl.clusters import (
    ADDRESS,
    a_cluster,
    a_pool,
    a_service,
    an_advertisement,
    an_object,
    announced,
    endpoints,
)

KEY = {"metallb.io/allow-shared-ip": "k"}


def codes_of(key, *documents):
    facts = a_cluster(*documents)
    return {finding.code for finding in explain(key, facts).findings}


def local(name, port, *, app=None, opt_in="true"):
    annotations = KEY | {DIFFERENT_PODS: opt_in}
    return a_service(
        name, annotations=annotations, externalTrafficPolicy="Local", selector={"app": app or name}, ports=[{"port": port}]
    )


@pytest.mark.parametrize(("node", "split"), [("n1", False), ("n2", True)])
def test_two_owners_of_a_shared_second_ip_are_named(node, split):
    both = a_service(annotations=KEY)
    both["status"]["loadBalancer"]["ingress"].append({"ip": "2001:db8::1"})
    six = a_service("six", "2001:db8::1", annotations=KEY)
    pool = a_pool("public", "192.0.2.0/28", "2001:db8::/120")
    documents = (pool, an_advertisement(), both, six, endpoints(), endpoints("six"), announced("n1"), announced(node, "six"))
    assert ["LB150" in codes_of(key, *documents) for key in ("default/web", "default/six")] == [split, split]


@pytest.mark.parametrize("kind", ["L2Advertisement", "BGPAdvertisement"])
def test_an_unserved_sharer_is_advised_to_use_pod_affinity(kind):
    peer = an_object("BGPPeer", "tor", spec={"peerAddress": "192.0.2.1", "peerASN": 65001, "myASN": 65000})
    configuration = (a_pool(), an_advertisement(kind=kind), peer | {"apiVersion": "metallb.io/v1beta2"})
    documents = (*configuration, local("mail", 25), local("web", 80), endpoints("mail", "n1"), endpoints("web", "n2"))
    assert "LB039" in codes_of("default/web", *documents)
    assert "LB039" not in codes_of("default/mail", *documents)
    assert "preferred podAffinity" in CODES["LB039"].remedy


@pytest.mark.parametrize(("app", "opt_in", "shared"), [("web", "true", True), ("web", "false", False), ("mail", "false", True)])
@pytest.mark.parametrize("status", [{}, {"status": {}}], ids=["assigned", "new"])
def test_different_pods_share_an_ip_only_if_both_services_opt_in(app, opt_in, shared, status):
    facts = a_cluster(a_pool("one", f"{ADDRESS}/32"), local("mail", 25), local("web", 80, app=app, opt_in=opt_in) | status)
    assert bool(predict(facts).allocated["default/web"].recorded.addresses) is shared


@pytest.mark.parametrize(("theirs", "ours"), [("true", "true"), ("1", "true"), ("false", "false")])
def test_ciliums_annotation_for_different_pods_is_converted(theirs, ours):
    document = a_service(annotations={"lbipam.cilium.io/sharing-permit-different-pods": theirs}) | {"apiVersion": "v1"}
    (service,) = services.read([document])
    assert [note.remedy for note in service.notes] == [f"kubectl annotate service -n default web {DIFFERENT_PODS}={ours}"]
