"""Alerts fire when they should and have runbooks; alerts and dashboard only query metrics that exist."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.marks import system
from tools.release.manual import metrics_page
from tools.release.product import ROOT

FOLDER = ROOT / "manifests" / "components" / "prometheus"
PAGE = ROOT / "docs" / "reference" / "alerts.md"
(GROUP,) = yaml.safe_load((FOLDER / "alerts.yaml").read_text())["spec"]["groups"]
ALERTS = [rule["alert"] for rule in GROUP["rules"]]
NAME = re.compile(r"metallb_\w+")
TEMPLATE = re.compile(r"\{\{.*?\}\}")
CASES = Path(__file__).parent / "alerts.yaml"


def read_cases() -> dict[str, Any]:
    """All values stay strings, because YAML would read the series 0x30 as a number."""
    return yaml.load(CASES.read_text(), yaml.BaseLoader)  # noqa: S506 - It builds only strings, lists and maps.


def assert_promtool_passes(cases: dict[str, Any], folder: Path) -> None:
    """The cases state only the summaries."""
    rules = [rule | {"annotations": {"summary": rule["annotations"]["summary"]}} for rule in GROUP["rules"]]
    (folder / "rules.yaml").write_text(yaml.safe_dump({"groups": [GROUP | {"rules": rules}]}))
    (folder / "alerts.yaml").write_text(yaml.safe_dump(cases))
    done = subprocess.run(["promtool", "test", "rules", "alerts.yaml"], cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@system
@pytest.mark.needs("promtool")
def test_alerts_fire_when_they_should_and_not_otherwise(tmp_path: Path) -> None:
    assert_promtool_passes(read_cases(), tmp_path)


@system
@pytest.mark.needs("promtool")
def test_every_alert_keeps_the_namespace_of_its_series(tmp_path: Path) -> None:
    cases = read_cases()
    all_firing = cases["tests"][1]
    for entry in all_firing["input_series"]:
        entry["series"] = entry["series"].replace("{", '{namespace="edge", ')
    for check in all_firing["alert_rule_test"]:
        for alert in check.get("exp_alerts", ()):
            alert["exp_labels"]["namespace"] = "edge"
    assert_promtool_passes(cases | {"tests": [all_firing]}, tmp_path)


@pytest.mark.parametrize("rule", GROUP["rules"], ids=ALERTS)
def test_alert_has_a_description_with_only_the_templates_of_its_summary(rule: dict[str, Any]) -> None:
    """Promtool evaluates those."""
    summary = rule["annotations"]["summary"]
    description = rule["annotations"]["description"]
    assert description.endswith(".")
    assert set(TEMPLATE.findall(description)) <= set(TEMPLATE.findall(summary))


def test_every_alert_has_a_firing_and_a_quiet_test() -> None:
    tried = read_cases()["tests"]
    quiet, loud = ({one["alertname"] for one in case["alert_rule_test"]} for case in tried[:2])
    assert quiet == loud == set(ALERTS)


def test_every_alert_has_a_runbook_section() -> None:
    headings = re.findall(r"^## (\w+)", PAGE.read_text(), re.MULTILINE)
    assert [re.sub(r"\d+Percent", "", name) for name in headings] == list(
        dict.fromkeys(re.sub(r"\d+Percent", "", one) for one in ALERTS)
    )


def test_alerts_and_dashboard_query_metrics_that_exist() -> None:
    dashboard: dict[str, Any] = json.loads((FOLDER / "dashboard.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())]
    assert len(queries) >= 20
    named = {name for text in (*queries, *(rule["expr"] for rule in GROUP["rules"])) for name in NAME.findall(text)}
    exposed = set(NAME.findall(metrics_page()))  # Generated from the collectors.
    assert {re.sub("_(bucket|count)$", "", name) for name in named} - exposed == set()
    assert "metallb_speaker_direct_server_return_share_ratio" in named


def test_no_panels_overlap() -> None:
    places = [panel["gridPos"] for panel in json.loads((FOLDER / "dashboard.json").read_text())["panels"]]
    cells = [(one["x"] + x, one["y"] + y) for one in places for x in range(one["w"]) for y in range(one["h"])]
    assert len(cells) == len(set(cells))
