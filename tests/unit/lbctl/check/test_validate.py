"""`lbctl check` reports common mistakes with their line and remedy."""

from __future__ import annotations

from typing import Any

import pytest

from config.problem import Severity
from lbctl.check import foreign
from lbctl.documents import Document, parse_documents
from tests.unit.lbctl.check.problems import found

POOL = """\
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: office, namespace: metallb-system}
spec: {addresses: [192.0.2.0/24]}
"""
ADVERTISEMENT = """\
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: office, namespace: metallb-system}
spec: {ipAddressPools: [office]}
"""
GOOD = POOL + ADVERTISEMENT
SERVICE = """\
apiVersion: v1
kind: Service
metadata: {name: web, annotations: {%s}}
spec: {type: LoadBalancer, ports: [{port: 80}]}
"""


@pytest.mark.parametrize(
    "text",
    [
        GOOD,
        GOOD.replace("spec: {", "spec: {serviceSelectors: , nodeSelectors: , ", 2).replace(
            "serviceSelectors: , nodeSelectors: , addr", "addr"
        ),
    ],
)
def test_valid_files_have_no_findings(text: str) -> None:
    assert found(text) == []


@pytest.mark.parametrize(
    ("text", "line", "said"),
    [
        (GOOD.replace("addresses:", "auto-assign: false, addresses:"), 4, "'auto-assign' (did you mean autoAssign?)"),
        (GOOD.replace("ipAddressPools", "ipAddressPool"), 9, "(did you mean ipAddressPools?)"),
        (GOOD.replace("spec: {ipA", "specs: {ipA"), 9, "unknown field 'specs' (did you mean spec?)"),
        (GOOD.replace("spec: {ipAddressPools: [office]}", "ipAddressPools: [office]"), 9, "indent it under spec"),
        (GOOD.replace("name: office,", "name: office, label: {a: b},", 1), 3, "(did you mean labels?)"),
        (GOOD.replace("name: office,", "name: office, labels: {a: 1},", 1), 3, "(quote the value)"),
        (GOOD.replace("name: office,", "name: office, labels: {a b: c},", 1), 3, "invalid label key 'a b'"),
        (GOOD.replace("name: office", "name: Office_1").replace("[office]", "[Office_1]"), 3, "(use office-1)"),
        (GOOD.replace("IPAddressPool\n", "IpAddressPools\n"), 2, "(did you mean IPAddressPool?)"),
        (GOOD.replace("metallb.io/v1beta1", "metallb.universe.tf/v1beta1", 1), 1, "(use metallb.io/v1beta1)"),
        (GOOD.replace("metallb.io/v1beta1", "v1", 1), 1, "(use metallb.io/v1beta1)"),
        (GOOD.replace("metallb.io/v1beta1", "metalllb.io/v1beta1", 1), 1, "(use metallb.io/v1beta1)"),
        (
            GOOD.replace("metadata: {name: office", "metadata: {name: office, annotations: {lb.metallb-py.io/elections: x}"),
            8,
            "election?",
        ),
        (GOOD.replace("---\n", ""), 5, "a second object starts here without a --- separator"),
        (GOOD.replace("spec:", "spec: {}\nspec:", 1), 5, "duplicate key (first on line 4)"),
        (GOOD.replace("192.0.2.0/24", "192.0.2.1\u2013192.0.2.9"), 4, "(use - between the addresses)"),
        ("just a text", 1, "is not a Kubernetes object"),
    ],
)
def test_a_fault_is_named_with_its_line_and_remedy(text: str, line: int, said: str) -> None:
    errors = [one for one in found(text) if said in str(one)]
    assert [one.line for one in errors][:1] == [line], [str(one) for one in found(text)]


@pytest.mark.parametrize(
    ("text", "line", "said"),
    [
        (GOOD.replace(", namespace: metallb-system", "", 1), 3, "and this one has no namespace"),
        (GOOD.replace("namespace: metallb-system", "namespace: default", 1), 3, "and this one is in 'default'"),
        (POOL, 1, "no advertisement selects this pool"),
        (GOOD.replace("[office]", "[ofice]"), 9, "no IPAddressPool is named 'ofice': did you mean office?"),
        (
            GOOD.replace("L2", "BGP").replace("[office]}", "[office], peers: [tor]}"),
            9,
            "no BGPPeer is named 'tor' (correct the name, or create the BGPPeer",
        ),
        (SERVICE % "metallb.universe.tf/pool-name: main", 3, "(did you mean metallb.io/address-pool?)"),
        (SERVICE % "metallb.io/loadBalancerIP: 192.0.2.1", 3, "(did you mean metallb.io/loadBalancerIPs?)"),
        (SERVICE % "metalb.io/address-pool: main", 1, "a new Service would stay pending"),
        (SERVICE % "lb.metallb-py.io/reserved: 192.0.2.1", 3, "(it belongs on a IPAddressPool)"),
        (SERVICE % "lb.metallb-py.io/keep-address-for: long", 1, "keep-address-for"),
        (SERVICE % "lb.metallb-py.io/direct-server-return: 'True'", 3, 'invalid value "True"'),
        (SERVICE % "lb.metallb-py.io/direct-server-return: 'true'", 3, "externalTrafficPolicy: Cluster"),
        (SERVICE % "lb.metallb-py.io/announce-while-terminating: 'yes'", 3, 'invalid value "yes"'),
        (GOOD + "---\napiVersion: metallb.io/v1beta1\nkind: MetalLB\nmetadata: {name: metallb}\n", 12, "operator"),
    ],
)
def test_doubtful_setting_is_a_warning(text: str, line: int, said: str) -> None:
    everything = found(text)
    assert {one.problem.severity for one in everything} == {Severity.WARNING}
    assert [one.line for one in everything if said in str(one)] == [line], [str(one) for one in everything]


@pytest.mark.parametrize(("value", "policy"), [("true", "Local"), ("false", "Cluster")])
def test_valid_direct_server_return_passes(value: str, policy: str) -> None:
    text = SERVICE % f"lb.metallb-py.io/direct-server-return: '{value}'"
    assert not found(text.replace("ports:", f"externalTrafficPolicy: {policy}, ports:"))


def test_direct_server_return_with_cluster_policy_is_valid_with_bgp() -> None:
    service = SERVICE % "lb.metallb-py.io/direct-server-return: 'true'"
    assert "in layer 2 mode" in str(*found(f"{GOOD}---\n{service}"))
    assert not found(f"{GOOD.replace('L2', 'BGP')}---\n{service}")


def test_invalid_service_request_is_an_error() -> None:
    (only,) = found(SERVICE % "metallb.io/loadBalancerIPs: 192.0.2.300")
    assert only.problem.severity is Severity.ERROR
    assert "invalid IP '192.0.2.300'" in str(only)


OLD = "address-pools:\n- name: default\n  protocol: layer2\n  addresses: [192.0.2.0/24]\n"
CILIUM = (
    "apiVersion: cilium.io/v2alpha1\nkind: CiliumLoadBalancerIPPool\nmetadata: {name: blue}\n"
    "spec: {blocks: [{cidr: 192.0.2.0/24}]}\n"
)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (OLD, "before 0.13"),
        ("configInline:\n" + "".join(f"  {line}\n" for line in OLD.splitlines()), "before 0.13"),
        (
            POOL.replace("IPAddressPool", "AddressPool").replace("{addr", "{protocol: layer2, addr"),
            "AddressPool became IPAddressPool",
        ),
        (CILIUM, "is Cilium's"),
    ],
)
def test_foreign_config_is_rejected_with_a_replacement(text: str, said: str) -> None:
    (only,) = found(text)
    assert (only.problem.severity, only.problem.code) == (Severity.ERROR, foreign.FOREIGN)
    assert said in str(only)
    (document,) = [one.value for one in parse_documents("f", text.encode()) if isinstance(one, Document)]
    shown = foreign.replacement([document], "metallb-system")
    assert "kind: IPAddressPool" in shown
    assert "192.0.2.0/24" in shown


def test_another_products_objects_beside_ours_are_a_warning() -> None:
    assert [one.problem.severity for one in found(f"{GOOD}---\n{CILIUM}")] == [Severity.WARNING]


def test_helm_values_and_charts_are_no_broken_objects() -> None:
    assert found("name: metallb\nversion: 1.0.0\n", "Chart.yaml") == []
    (only,) = found("speaker: {frr: {enabled: true}}\n", "values-production.yaml")
    assert only.problem.severity is Severity.WARNING


PEER = """\
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {name: tor, namespace: metallb-system}
spec:
  myASN: 64512
  peerASN: 64513
  peerAddress: 192.0.2.1
"""


@pytest.mark.parametrize(
    "written",
    [
        "  pasword: hunter2\n",
        "  passWord: hunter2\n",
        "  password: [hunter2]\n",
        "  password: {hunter2: 1}\n",
        "  passwordSecret: hunter2\n",
        "  password: !hunter2\n",
        "  password: *hunter2\n",
        "  password: 'hunter2\n",
        "  auth: {secret: hunter2}\n",
        "password: hunter2\n",
    ],
)
def test_a_password_is_never_shown(written: str) -> None:
    said: list[Any] = found(PEER + written)
    assert said
    assert "hunter2" not in str([(str(one), one.as_json()) for one in said])


def test_string_spec_is_not_echoed() -> None:
    assert "hunter2" not in str([one.as_json() for one in found(PEER.partition("spec:")[0] + "spec: password:hunter2\n")])
