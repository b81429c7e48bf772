"""People get one finding and one remedy for each cause, and programs one for each node and Service."""

import json

import pytest

from config.codes import CODES
from lbctl.commands import doctor, status
from lbctl.dashboard.page import Reading, page
from lbctl.dashboard.view import view
from tests.support.lbctl.clusters import a_cluster, a_pool, a_service, an_advertisement, announced, endpoints, with_only
from tests.support.lbctl.statuses import DOWN, IDLE_CONTROLLER, bgp
from tests.unit.lbctl.faults import FAULTS
from tests.unit.lbctl.situations import FAULTY, routed

REMEDY = CODES["LB042"].remedy


def sessions_down(*causes):
    sessions = {f"n{number}": DOWN | {"cause": cause, "source": f"10.0.0.{number}"} for number, cause in enumerate(causes, 1)}
    return with_only(routed(a_service()), [bgp(node, session) for node, session in sessions.items()])


@pytest.fixture(params=["doctor", "status", "dashboard"])
def shown(request, capsys):
    def show(facts):
        if request.param == "dashboard":
            return page(Reading(view(facts), began_at=0), now=0).partition("</section>")[0]
        if request.param == "status":
            status.render(facts, "text")
        else:
            doctor.render(facts, "text", before=False)
        return " ".join(capsys.readouterr().out.split())

    return show


def test_one_cause_on_three_nodes_is_said_once(shown):
    text = shown(sessions_down("wrong AS", "wrong AS", "wrong AS"))
    assert (text.count("wrong AS"), text.count(REMEDY)) == (1, 1)
    assert "Likewise on n2 (from 10.0.0.2), n3 (from 10.0.0.3). It affects default/web." in text


def test_another_cause_stays_apart(shown):
    text = shown(sessions_down("wrong AS", "host unreachable", "wrong AS"))
    assert (text.count("wrong AS"), text.count("host unreachable"), text.count(REMEDY)) == (1, 1, 1)


def test_services_that_differ_only_in_their_ips_have_one_warning(shown):
    documents = [a_pool("public", "198.18.0.0/24"), an_advertisement()]
    reports = {}
    for number in range(1, 13):
        name = f"s{number}"
        ip = f"198.18.0.{number}"
        documents += [a_service(name, ip), endpoints(name), announced("n1", name)]
        warnings = {"OUTSIDE_NETWORKS": f"{ip} may not be reachable: it is outside the nodes' subnets"}
        reports[f"default/{name}"] = {"addresses": [ip], "pool": "public", "reason": "KEPT", "detail": "", "warnings": warnings}
    text = shown(a_cluster(*documents, statuses=(IDLE_CONTROLLER | {"plan": {"services": reports}},)))
    assert (text.count("may not be reachable"), text.count("It also affects")) == (1, 1)


def test_a_full_pool_and_its_waiting_service_have_one_remedy(shown):
    text = shown(FAULTS["a pool is full"][1])
    assert text.count("Extend a pool") == 1
    assert "default/other" in text


def test_failed_sharing_is_not_blamed_on_the_size_of_the_pool(shown):
    text = shown(FAULTY["sharers differ in their policy"].facts)
    assert (text.count("Extend a pool"), text.count("Cluster on both")) == (0, 1)


def test_json_has_a_finding_for_each_node_and_service(capsys):
    status.render(sessions_down("wrong AS", "wrong AS", "wrong AS"), "json")
    assert [finding["code"] for finding in json.loads(capsys.readouterr().out)["findings"]] == ["LB042"] * 4
