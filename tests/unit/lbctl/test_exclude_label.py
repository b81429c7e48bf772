"""lbctl blames the exclusion label only where the speakers respect it."""

import pytest

from config.model import EXCLUDE_LABEL
from lbctl.analysis.daemons.members import members
from lbctl.analysis.doctor.checks import run_checks
from tests.support.lbctl.clusters import a_cluster, a_node, a_pod


@pytest.mark.parametrize(("flag", "excluded"), [("--ignore-exclude-lb=false", True), ("--ignore-exclude-lb=1", False)])
def test_members_and_doctor_follow_ignore_exclude_lb(flag: str, *, excluded: bool) -> None:
    facts = a_cluster(a_node("n1", **{EXCLUDE_LABEL: ""}), a_pod("speaker", "n1", arguments=(flag,)))
    assert [one.excluded for one in members(facts)] == [excluded]
    assert any(one.code == "LB065" for result in run_checks(facts) for one in result.findings) is excluded
