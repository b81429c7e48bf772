"""The notAnnounced Event lists each reason with its nodes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from config.compile import compile_config
from config.model import EXCLUDE_LABEL
from controller.decide.ineligible_nodes import Nodes, refusals
from controller.decide.world import Recorded
from controller.speaker_state import pod_view
from metallb_py.kube.resources import PODS
from tests.support.builders import a_pool_document, a_service, addresses, an_l2_document
from tests.support.lbctl.clusters import a_pod, an_object

SERVICE = replace(a_service("default/web"), recorded=Recorded(addresses("192.168.20.20")))
IN_RACK_1 = [{"matchLabels": {"rack": "1"}}]
CONFIG = compile_config([a_pool_document(), an_l2_document(nodeSelectors=IN_RACK_1)], {}, {}).config


def test_each_reason_has_its_nodes() -> None:
    labels = {
        "n1": {"rack": "1", EXCLUDE_LABEL: ""},
        "n2": {"rack": "2"},
        "n3": {"rack": "2"},
        "n4": {"rack": "1"},
        "n5": {"rack": "1"},
    }
    assert refusals(SERVICE, CONFIG, Nodes(labels, frozenset({"n2", "n5"}))).split("; ") == [
        "n1: excluded from load balancing by a label",
        "n2, n3: not selected by any advertisement's nodeSelectors",
        "n4: no ready local endpoint, which externalTrafficPolicy: Local requires",
        "n5: eligible, but its speaker does not announce the IP (see any announceFailed Event, or its log)",
    ]


def test_thousands_of_nodes_fit_into_an_event() -> None:
    text = refusals(SERVICE, CONFIG, Nodes({f"n{number:04}": {} for number in range(5000)}))
    assert text == "n0000, n0001, n0002, n0003, n0004 and 4995 more: not selected by any advertisement's nodeSelectors"


@pytest.mark.parametrize(
    ("flag", "blamed"), [("--ignore-exclude-lb", False), ("--ignore-exclude-lb=1", False), ("--ignore-exclude-lb=false", True)]
)
def test_the_exclusion_label_is_not_blamed_if_the_speakers_ignore_it(flag: str, *, blamed: bool) -> None:
    pod = pod_view(PODS.raw().from_mapping(a_pod("speaker", "n1", arguments=(flag,))))
    nodes = Nodes({"n1": {"rack": "1", EXCLUDE_LABEL: ""}}, honour_exclude_label=not pod.ignores_exclude_label)
    assert ("excluded" in refusals(SERVICE, CONFIG, nodes)) is blamed


def test_a_node_without_a_bgp_peer_is_not_called_eligible() -> None:
    spec = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1", "nodeSelectors": IN_RACK_1}
    peer = {"apiVersion": "metallb.io/v1beta2"} | an_object("BGPPeer", "tor", spec=spec)
    config = compile_config([a_pool_document(), an_l2_document() | {"kind": "BGPAdvertisement"}, peer], {}, {}).config
    assert refusals(SERVICE, config, Nodes({"n1": {}})) == "n1: not selected by any BGPPeer's nodeSelectors"


def test_network_unavailable_and_a_node_ip_are_named_as_the_speakers_name_them() -> None:
    labels = {name: {"rack": "1"} for name in ("n1", "n2")}
    nodes = Nodes(labels, network_unavailable=frozenset({"n1"}), owners=dict.fromkeys(SERVICE.recorded.addresses, "n1"))
    assert refusals(SERVICE, CONFIG, nodes).split("; ") == [
        "n1: has the condition NetworkUnavailable",
        "n2: the IP is another Node's own address",
    ]
