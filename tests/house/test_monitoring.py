"""Alerts fire when they should and have runbooks; alerts and dashboard only query metrics that exist."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from release.manual import metrics_page
from release.product import ROOT
from tests.marks import system

FOLDER = ROOT / "manifests" / "components" / "prometheus"
PAGE = ROOT / "docs" / "how-to" / "monitor.md"
(GROUP,) = yaml.safe_load((FOLDER / "alerts.yaml").read_text())["spec"]["groups"]
ALERTS = [rule["alert"] for rule in GROUP["rules"]]
NAME = re.compile(r"metallb_\w+")


@system
@pytest.mark.needs("promtool")
def test_alerts_fire_when_they_should_and_not_otherwise(tmp_path: Path) -> None:
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump({"groups": [GROUP]}))
    shutil.copy(Path(__file__).parent / "alerts.yaml", tmp_path)
    done = subprocess.run(
        ["promtool", "test", "rules", "alerts.yaml"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_has_a_firing_and_a_quiet_test() -> None:
    tried = yaml.safe_load((Path(__file__).parent / "alerts.yaml").read_text())["tests"]
    quiet, loud = ({one["alertname"] for one in case["alert_rule_test"]} for case in tried[:2])
    assert quiet == loud == set(ALERTS)


def test_every_alert_has_a_runbook_section() -> None:
    headings = re.findall(r"^### (\w+)", PAGE.read_text(), re.MULTILINE)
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
