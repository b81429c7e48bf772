"""lbctl blames the exclusion label only where the speakers respect it."""

from functools import partial

import pytest

from config.model import EXCLUDE_LABEL
from lbctl.analysis.daemons.members import members
from lbctl.analysis.doctor.checks import run_checks
from lbctl.commands import doctor, explain
from tests.support.lbctl.clusters import a_cluster, a_node, a_pod, a_pool, a_service, an_advertisement, endpoints


@pytest.mark.parametrize(("flag", "excluded"), [("--ignore-exclude-lb=false", True), ("--ignore-exclude-lb=1", False)])
def test_members_and_doctor_follow_ignore_exclude_lb(flag: str, *, excluded: bool) -> None:
    facts = a_cluster(a_node("n1", **{EXCLUDE_LABEL: ""}), a_pod("speaker", "n1", arguments=(flag,)))
    assert [one.excluded for one in members(facts)] == [excluded]
    assert any(one.code == "LB065" for result in run_checks(facts) for one in result.findings) is excluded


@pytest.mark.parametrize(
    "render", [partial(explain.render, service="web", namespace="default"), partial(doctor.render, before=False)]
)
def test_the_exclusion_of_all_nodes_is_reported_once(render, capsys) -> None:
    node = (a_node("n1", **{EXCLUDE_LABEL: ""}), a_pod("controller", "n1"), a_pod("speaker", "n1"))
    facts = a_cluster(a_pool(), an_advertisement(), endpoints(), a_service(), *node)
    assert render(facts, output="text") == 1
    text = capsys.readouterr().out
    assert "LB034" not in text
    assert "default/web" in text
    assert text.count("LB065:") == text.count("--ignore-exclude-lb") == 1
    assert render(facts, output="json") == 1
    data = capsys.readouterr().out
    assert "LB034" not in data
    assert "LB065" in data
