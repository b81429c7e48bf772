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


WEB = 'service="shop/web",ip="192.0.2.200"'
HEALTHY = {
    "metallb_controller_leads_bool": 1,
    "metallb_controller_waiting_services": 0,
    'metallb_allocator_ipv4_addresses_total{pool="lan"}': 4,
    'metallb_allocator_ipv4_addresses_in_use_total{pool="lan"}': 1,
    f"metallb_controller_service_address{{{WEB}}}": 1,
    f"metallb_speaker_announced{{{WEB}}}": 1,
}
FULL = {'metallb_allocator_ipv4_addresses_in_use_total{pool="lan"}': 4}
WAITING = {"metallb_controller_waiting_services": 1}
UNANNOUNCED = {f"metallb_speaker_announced{{{WEB}}}": None}
SITUATIONS = {
    "a pool is full on purpose": (FULL, []),
    "a ServiceMonitor renames the label": (
        UNANNOUNCED | {f'metallb_speaker_announced{{service="speaker-metrics",exported_{WEB}}}': 1},
        [],
    ),
    "no pool has the requested IP": (WAITING, ["ServiceWithoutAddress"]),
    "the pool is too small": (WAITING | FULL, ["ServiceWithoutAddress", "AddressPoolExhausted"]),
    "no controller leads": ({"metallb_controller_leads_bool": 0}, ["NoLeader"]),
    "no node announces it": (UNANNOUNCED, ["AddressNotAnnounced"]),
    "only its neighbor on a shared IP has Pods": (
        UNANNOUNCED | {'metallb_speaker_announced{service="shop/api",ip="192.0.2.200"}': 1},
        ["AddressNotAnnounced"],
    ),
    "the router is gone": ({"metallb_bgp_session_up": 0}, ["BGPSessionDown"]),
    "another host has the IP": ({"metallb_layer2_foreign_claims": 1}, ["ForeignClaim"]),
    "its node is cut off": ({"metallb_speaker_isolated_bool": 1}, ["SpeakerIsolated"]),
    "also from Prometheus": ({'up{endpoint="metricshttps",container="speaker"}': 0}, ["ScrapeFailing"]),
}
"""The ways in which a Service can be down, as the runbooks list them: the series that differ, and all alerts that fire."""


@system
@pytest.mark.needs("promtool")
@pytest.mark.parametrize(("changes", "alerts"), SITUATIONS.values(), ids=SITUATIONS)
def test_a_service_that_is_down_fires_its_alerts_and_no_other(changes, alerts, tmp_path: Path) -> None:
    series = [{"series": name, "values": f"{value}+0x10"} for name, value in (HEALTHY | changes).items() if value is not None]
    firing = [{"labels": f'{{alertname="MetalLB{name}"}}', "value": 1} for name in alerts]
    check = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "7m", "exp_samples": firing}
    case = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
    assert_promtool_passes({"rule_files": ["rules.yaml"], "tests": [case]}, tmp_path)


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
    assert headings == ALERTS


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
