"""The judgement of a platform from its Nodes and Pods."""

import json
from dataclasses import replace

import pytest

from lbctl.analysis.doctor.checks import run_checks
from lbctl.facts.environment import parse_pod
from lbctl.facts.model import Environment
from lbctl.platforms import judge
from metallb_py.kube.resources import NODES, PODS
from tests.support.lbctl.clusters import a_cluster, a_node, an_object


def node(kubelet="v1.34.1", labels=None, k3s_arguments=None):
    document = a_node("n1")
    document["metadata"]["labels"] = labels or {}
    if k3s_arguments:
        document["metadata"]["annotations"] = {"k3s.io/node-args": json.dumps(k3s_arguments)}
    document["status"]["nodeInfo"] = {"kubeletVersion": kubelet}
    return document


@pytest.mark.parametrize(
    ("document", "pods", "lacks_kube_proxy"),
    [
        (node(), ["kube-flannel-ds-x7k2p"], False),
        (node(), ["calico-node-x7k2p", "kube-proxy-b4n8c"], False),
        (node(), ["calico-node-x7k2p", "openshift-kube-proxy-b4n8c"], False),
        (node(), ["calico-node-x7k2p"], True),
        (node(), ["calico-node-x7k2p", "pushprox-kube-proxy-client-b4n8c"], True),
        (node(), ["kube-router-x7k2p"], True),
        (node(), ["ovnkube-node-x7k2p"], True),
        (node(), ["cilium-operator-5d9f-x7k2p"], False),
        (node("v1.34.1+rke2r1"), ["cilium-x7k2p", "kube-proxy-node-1.example.org"], False),
        (node("v1.34.1+rke2r1"), ["cilium-x7k2p"], True),
        (node("v1.34.1+k3s1"), ["cilium-x7k2p"], False),
        (node("v1.34.1+k3s1", k3s_arguments=["server", "--disable-kube-proxy"]), ["cilium-x7k2p"], True),
        (node(labels={"microk8s.io/cluster": "true"}), ["calico-node-x7k2p"], False),
    ],
)
def test_kube_proxy_is_missing_only_beside_a_cni_that_can_replace_it(document, pods, lacks_kube_proxy):
    for form in (document, NODES.from_mapping(document)):
        assert judge([form], pods).lacks_kube_proxy == lacks_kube_proxy


@pytest.mark.parametrize(
    ("document", "obstacle"),
    [(node(), ""), (node("v1.29.9"), "Kubernetes 1.30"), (node(labels={"node.openshift.io/os_id": "rhcos"}), "OpenShift")],
)
def test_the_exceptions_of_the_manual_rule_the_default_install_out(document, obstacle):
    platform = judge([document], ["cilium-x7k2p"])
    assert obstacle in platform.obstacle
    assert bool(platform.obstacle) == bool(obstacle)


@pytest.mark.parametrize(
    ("tag", "others", "codes"),
    [("v1.18.3", [], ["LB241"]), ("v1.19.0", [], ["LB241"]), ("v1.18.3", ["kube-proxy-b4n8c"], ["LB060"])],
)
def test_the_checks_before_an_install_share_the_judgement(tag, others, codes):
    spec = {"containers": [{"image": f"quay.io/cilium/cilium:{tag}"}]}
    documents = [an_object("Pod", name, "kube-system", spec=spec) for name in ("cilium-x7k2p", *others)]
    pods = tuple(parse_pod(PODS.raw().from_mapping(document)) for document in documents)
    facts = replace(a_cluster(node()), environment=Environment(pods=pods, proxy={"mode": "ipvs"}))
    results = run_checks(facts, before=True)
    assert [finding.code for result in results for finding in (*result.findings, *result.warnings)] == codes
    assert any("whether Cilium replaces kube-proxy" in gap for result in results for gap in result.not_checked) == bool(others)
