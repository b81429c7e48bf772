"""BGP predictions of `lbctl diff` and `what-if` when the speakers cannot be queried. tests/properties has the rest."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from controller import status_view
from lbctl.analysis.planners.changes import Outcome, applied, deleted, outcome, with_node
from lbctl.commands import diff
from speaker.bgp.peers import node_facts_status
from speaker.bgp.peers.model import NodeFacts
from speaker.decide.health import Check, Fault, NodeHealth, peer_id
from speaker.health import status as health_status
from tests.support import builders
from tests.support.controller.planners import Site
from tests.support.lbctl.clusters import a_cluster, a_pod, a_pool, a_service, an_advertisement, an_object, announced, endpoints
from tests.support.status_documents import as_document

BY_BGP = (a_pool(), an_advertisement("bgp", "BGPAdvertisement"), a_service(), endpoints())


def a_peer(name: str = "tor", **spec: Any) -> dict[str, Any]:
    usual = {"myASN": 64500, "peerASN": 64501, "peerAddress": "192.0.2.1"}
    made = an_advertisement(name, "BGPPeer", **(usual | spec))
    return made | {"apiVersion": "metallb.io/v1beta2"}


def speaker_status(node: str, **site: Any) -> dict[str, Any]:
    known = as_document(node_facts_status.write(NodeFacts(node=node, namespace="")))
    return {"component": "speaker", "node": node, "bgp": {"peers": {}, "site": {**known, **site}}}


def routers_after(*statuses: dict[str, Any], **spec: Any) -> Any:
    facts = a_cluster(*BY_BGP, statuses=statuses)
    found = outcome(facts, applied(facts, [a_peer(**spec)]))
    assert found is not None
    return found


@pytest.mark.parametrize(
    "spec",
    [
        {},
        {"passwordSecret": {"name": "tor"}},
        {"interface": "eth1", "peerAddress": None},
        {"vrf": "red"},
        {"peerASN": None, "dynamicASN": "external"},
    ],
    ids=["address", "password", "unnumbered", "VRF", "any AS"],
)
def test_session_is_assumed_without_speaker_status(spec: dict[str, Any]) -> None:
    found = routers_after(**spec)
    assert [one.after.routers for one in found.effects] == [{"tor": ("n1", "n2", "n3")}]
    assert found.unasked == ("n1", "n2", "n3")


def test_a_node_without_the_interface_gets_no_session_and_the_others_do(capsys: pytest.CaptureFixture[str]) -> None:
    link = {"eth1": ["fe80::2/64"]}
    found = routers_after(
        speaker_status("n1", links=link),
        speaker_status("n2"),
        speaker_status("n3", links=link),
        interface="eth1",
        peerAddress=None,
    )
    assert [one.after.routers for one in found.effects] == [{"tor": ("n1", "n3")}]
    assert found.unasked == ()
    assert diff.render(found, "text") == 1
    said = " ".join(capsys.readouterr().out.split())
    assert "default/web BGP, tor none n1, n3 n1 advertises 192.0.2.10/32" in said
    assert "on n2, BGPPeer metallb-system/tor: spec.interface: this node has no interface eth1" in said


def test_removed_node_loses_its_routes() -> None:
    facts = a_cluster(*BY_BGP, a_peer(), announced("n1", "web", "tor"))
    found = outcome(facts, with_node(facts, "n1", "down"))
    assert found is not None
    assert [(one.after.routers, one.why) for one in found.effects] == [({"tor": ("n2", "n3")}, "n1 has no running speaker")]


def test_a_label_that_only_bgp_selects_counts() -> None:
    chosen = an_advertisement("bgp", "BGPAdvertisement", nodeSelectors=[{"matchLabels": {"rack": "2"}}])
    facts = a_cluster(*BY_BGP, a_peer())
    found = outcome(facts, applied(facts, [chosen, {"kind": "Node", "metadata": {"name": "n2", "labels": {"rack": "2"}}}]))
    assert found is not None
    assert [one.after.routers for one in found.effects] == [{"tor": ("n2",)}]


def test_an_unhealthy_node_is_predicted_to_keep_the_route_that_only_it_has() -> None:
    health = dict.fromkeys(("n2", "n3"), NodeHealth(bgp=True, peers_down=(peer_id("uplink"),)))
    health["n1"] = NodeHealth((Fault(Check.KUBE_PROXY_FAILING),), bgp=True)
    facts = a_cluster(*BY_BGP, statuses=(speaker_status("n1") | {"health": health_status.write(health)},))
    found = outcome(facts, applied(facts, [a_peer(), a_peer("uplink", peerAddress="192.0.2.2")]))
    assert found is not None
    (routers,) = (one.after.routers for one in found.effects)
    assert (routers["tor"], "n1" in routers["uplink"]) == (("n2", "n3"), True)


def test_each_change_has_a_line_and_reason(capsys: pytest.CaptureFixture[str]) -> None:
    facts = a_cluster(*BY_BGP, a_peer(), an_advertisement())
    before = outcome(facts, with_node(facts, "n1", "down"))
    assert before is not None
    owner = "n1" if any(one.before.node == "n1" for one in before.effects) else "n2"
    assert diff.render(outcome(facts, with_node(facts, owner, "down")), "text") == 1
    first, *lines = capsys.readouterr().out.splitlines()
    assert first.split() == ["SERVICE", "CHANGE", "BEFORE", "AFTER", "REASON"]
    assert [line.split()[:3] for line in lines[:2]] == [["default/web", "layer", "2"], ["default/web", "BGP,", "tor"]]
    assert lines[1].endswith(f"{owner} has no running speaker")
    assert diff.render(outcome(facts, deleted(facts, [a_service()])), "text") == 1
    assert "the Service is deleted" in capsys.readouterr().out


def test_status_shows_password_validity_only() -> None:
    site = NodeFacts(
        node="n1", namespace="", secrets={"good": b"secret", "long": b"secret" * 20, "bytes": b"\xff", "empty": b""}
    )
    shown = as_document(node_facts_status.write(site))
    assert shown["secrets"] == {"bytes": False, "empty": False, "good": True, "long": False}


def a_gateway(*addresses: str) -> dict[str, Any]:
    return an_object("Gateway", "web", "default", spec={"addresses": [{"value": one} for one in addresses]})


def test_a_gateway_moves_its_service_only_where_the_controller_reads_gateways() -> None:
    service = a_service("web-gateway")
    service["metadata"]["labels"] = {"gateway.networking.k8s.io/gateway-name": "web"}
    cluster = (a_pool(), an_advertisement(), service, endpoints("web-gateway"))
    on = a_cluster(*cluster, a_gateway())
    found = outcome(on, applied(on, [a_gateway("192.0.2.15")]))
    assert found is not None
    assert [(one.service, one.before.addresses, one.after.addresses) for one in found.effects] == [
        ("default/web-gateway", ("192.0.2.10",), ("192.0.2.15",))
    ]
    off = a_cluster(*cluster, unread="Gateway")
    assert outcome(off, applied(off, [a_gateway("192.0.2.15")])) == Outcome(())


@pytest.mark.parametrize(("arguments", "status"), [(("--gateway-addresses",), 2), ((), 0)])
def test_a_gateway_diff_is_unknown_without_permission_to_list_gateways(
    arguments: tuple[str, ...], status: int, capsys: pytest.CaptureFixture[str]
) -> None:
    facts = a_cluster(a_pool(), a_pod("controller", "n1", arguments=arguments), unread="Gateway")
    assert diff.preview(facts, [a_gateway("192.0.2.15")], "text") == status
    assert ("read access to Gateways" in capsys.readouterr().out) is bool(status)
    assert diff.preview(facts, [a_pool("other", "198.51.100.0/28")], "text") == 0


def test_a_value_of_the_wrong_type_is_named_with_its_line(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "web.yaml"
    file.write_text("kind: Service\nmetadata: {name: web}\nspec:\n  type: LoadBalancer\n  ports:\n  - port: http\n")
    assert diff.read_objects([str(file)], "diff") is None
    assert " ".join(capsys.readouterr().err.split()) == (
        f"lbctl diff: {file}:6: spec.ports[0].port: Expected int, got str; see kubectl explain service.spec.ports.port"
    )


def test_recreated_pool_predicts_previous_ips() -> None:
    plan = {
        "services": {},
        "previous_addresses": {"default/web": {"addresses": ["192.0.2.15"], "for_s": 60, "request": "pool=*"}},
        "kept_for_deleted": {"default/gone": {"addresses": ["192.0.2.10"], "for_s": 60}},
    }
    facts = a_cluster(a_service("web", ""), a_service("new", ""), statuses=({"component": "controller", "plan": plan},))
    found = {one.service: one.after.addresses for one in outcome(facts, applied(facts, [a_pool()])).effects}
    assert found == {"default/web": ("192.0.2.15",), "default/new": ("192.0.2.11",)}


def test_a_deleted_services_ip_is_predicted_to_go_back_to_its_name_only() -> None:
    site = Site()
    site.pools(default="192.0.2.10-192.0.2.20")
    site.put(builders.a_service("gone"), builders.a_service("web"))
    site.delete("gone")
    site.delete("web")
    plan = {"services": {}, "last_addresses": as_document(status_view.last(site.planner.retention, site.now))}
    facts = a_cluster(a_pool(), statuses=({"component": "controller", "plan": plan},))
    after = applied(facts, [a_service("new", ""), a_service("web", "")])
    predicted = {effect.service: effect.after.addresses for effect in outcome(facts, after).effects}
    assert predicted == {"default/new": ("192.0.2.12",), "default/web": ("192.0.2.11",)}


def test_a_recreated_private_service_is_predicted_to_wait_for_its_pool() -> None:
    site = Site()
    site.configure(builders.a_pool("private", "10.0.0.0/29", namespaces=["default"]))
    site.put(builders.a_service())
    site.delete("web")
    plan = {"services": {}, "last_addresses": as_document(status_view.last(site.planner.retention, site.now))}
    facts = a_cluster(a_pool(), statuses=({"component": "controller", "plan": plan},))
    after = applied(facts, [a_service("new", ""), a_service("web", "")])
    predicted = {effect.service: effect.after.addresses for effect in outcome(facts, after).effects}
    assert predicted == {"default/new": ("192.0.2.10",), "default/web": ()}


@pytest.mark.parametrize(
    ("wants_pool", "request_removed", "expected"), [(None, False, "192.0.2.15"), ("public", True, "198.51.100.0")]
)
def test_an_ip_of_a_manual_pool_is_predicted_to_return_unless_the_request_changes(wants_pool, request_removed, expected):
    site = Site()
    site.pools(public="192.0.2.10-192.0.2.20")
    site.put(builders.a_service(holds="192.0.2.15", wants_pool=wants_pool))
    site.pools()
    plan = {"services": {}, "previous_addresses": as_document(status_view.previous(site.planner.retention, site.now))}
    service = a_service("web", "", annotations={"metallb.io/address-pool": wants_pool or ""})
    facts = a_cluster(service, statuses=({"component": "controller", "plan": plan},))
    files = [a_pool(autoAssign=False), a_pool("private", "198.51.100.0/28")]
    if request_removed:
        files.append(a_service("web", "", annotations={"metallb.io/address-pool": ""}))
    assert [effect.after.addresses for effect in outcome(facts, applied(facts, files)).effects] == [(expected,)]
