"""No alert fires on the real metrics of a healthy cluster. promtool evaluates the rules as if one scrape stayed true."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from lab.clients.kubectl import CommandError
from lab.cluster.handle import MANIFESTS, SYSTEM, Cluster
from lab.harness.client import requests_to
from lab.harness.testbed import install_metallb
from lab.waiting import wait_for
from speaker.layer2.defense import FOREIGN_AFTER_S
from tests.support.marks import long
from tests.support.programs import METALLB, NEWEST_METALLB
from tools.release.chart import CHART

pytestmark = [pytest.mark.needs("promtool"), pytest.mark.timeout(3600)]
MONITORING = MANIFESTS / "components" / "prometheus"
RULES = yaml.safe_load((MONITORING / "alerts.yaml").read_text())
CHART_OPTIONS = (
    "controller.replicas=2,controller.gatewayAddresses=true,controller.webhookMode=disabled,fastFailover.enabled=true",
    "speaker.memberlist.enabled=false,speaker.bgp=false,speaker.frr.enabled=true",
    (
        "recommended.enabled=false,speaker.nodeHealth.enabled=false,speaker.wanConfig=true,frrk8s.enabled=true,"
        "controller.webhookMode=onlywebhook"
    ),
    "speaker.enabled=false",
    "controller.enabled=false,speaker.secretName=own-key",  # The generated Secret is deleted with the controller.
)


def series(cluster: Cluster) -> Iterator[dict[str, str]]:
    token = cluster.kubectl("create", "token", "metrics-reader", "-n", SYSTEM).strip()
    for pod in cluster.get("pods", "-n", SYSTEM, "--field-selector=status.phase=Running")["items"]:
        url = f"https://{pod['status']['podIP']}:9120/metrics"
        text = cluster.run("cp", "curl", "-skf", "-m", "30", "--noproxy", "*", "-H", f"Authorization: Bearer {token}", url)
        for line in text.splitlines():
            if line.startswith("metallb_"):  # Line by line, because the parser renames counters that lack _total.
                ((sample,),) = (family.samples for family in text_string_to_metric_families(line))
                labels = ",".join(
                    f"{key}={json.dumps(one)}" for key, one in (sample.labels | {"pod": pod["metadata"]["name"]}).items()
                )
                yield {"series": f"{sample.name}{{{labels}}}", "values": f"{sample.value:f}+0x70"}


def firing(cluster: Cluster, folder: Path, rules: dict[str, Any] = RULES, *, after: str = "65m") -> set[str]:
    """Return the alerts that fire once Prometheus has seen the present metrics for a while."""
    expectation = {"expr": 'ALERTS{alertstate="firing"}', "eval_time": after, "exp_samples": []}
    test = {"interval": "1m", "input_series": list(series(cluster)), "promql_expr_test": [expectation]}
    (folder / "rules.json").write_text(json.dumps(rules["spec"]))
    (folder / "test.json").write_text(json.dumps({"rule_files": ["rules.json"], "tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", "test.json"], cwd=folder, capture_output=True, text=True, check=False)
    names = set(re.findall(r'alertname="(\w+)"', done.stdout + done.stderr))
    assert bool(names) == bool(done.returncode), done.stdout + done.stderr
    print("firing:", sorted(names))  # noqa: T201 - Shown if the test fails.
    return names


def test_with_two_controllers_only_an_unannounced_service_fires_an_alert(cluster: Cluster, tmp_path: Path) -> None:
    scale = ("scale", "deployment/controller", "-n", SYSTEM)
    cluster.kubectl("apply", "-f", MONITORING / "access.yaml")
    cluster.kubectl(*scale, "--replicas=2")
    cluster.kubectl("create", "service", "loadbalancer", "without-pods", "--tcp=80")
    cluster.kubectl("rollout", "status", *scale[1:])
    wait_for(
        lambda: firing(cluster, tmp_path) == {"MetalLBAddressNotAnnounced"},
        "only the Service without Pods to fire",
        retry=CommandError,
    )
    cluster.kubectl("delete", "service/without-pods")
    wait_for(lambda: not firing(cluster, tmp_path), "no alert", retry=CommandError)
    cluster.kubectl(*scale, "--replicas=1")
    cluster.wait_for_pods(SYSTEM)  # A stopping Pod is still Ready, so the next test would not wait for its end.
    cluster.kubectl("delete", "--ignore-not-found", "-f", MONITORING / "access.yaml")


@long
def test_no_chart_option_fires_an_alert(empty_cluster: Cluster, tmp_path: Path) -> None:
    cluster, release = empty_cluster, ("metallb", CHART, f"--namespace={SYSTEM}")
    cluster.helm("install", *release, "--create-namespace")
    cluster.kubectl("apply", "-f", MONITORING / "access.yaml")
    cluster.kubectl("create", "secret", "generic", "own-key", "-n", SYSTEM, "--from-literal=secretkey=0123456789abcdef")
    cluster.deploy_web()
    for options in CHART_OPTIONS:
        cluster.helm("upgrade", *release, "--reset-values", f"--set={options}")
        cluster.wait_installed()
        only_rules = ("--set=prometheus.prometheusRule.enabled=true", "--show-only=templates/monitoring/prometheusrule.yaml")
        rules = yaml.safe_load(cluster.helm("template", *release, f"--set={options}", *only_rules))
        wait_for(lambda rules=rules: not firing(cluster, tmp_path, rules), f"no alert with {options}", retry=CommandError)
    cluster.kubectl("delete", "--ignore-not-found", "-f", MONITORING / "access.yaml")


@long
@pytest.mark.skipif(not (METALLB.offered() or "METALLB_BIN" in os.environ), reason="make test-long builds MetalLB, with Go")
def test_a_migration_from_metallb_leaves_no_alert(empty_cluster: Cluster, tmp_path: Path) -> None:
    cluster = empty_cluster
    cluster.kubectl("delete", "--raw", "/api/v1/namespaces/default/events")
    install_metallb(cluster, Path(os.environ.get("METALLB_BIN") or METALLB.both(NEWEST_METALLB)))
    ip = cluster.deploy_web()
    for number in range(12):  # Every node has some IPs to hand over.
        cluster.kubectl("expose", "deployment/web", f"--name=web-{number}", "--type=LoadBalancer", "--port=80")
    cluster.external_ip("web-11")
    cluster.install()
    cluster.kubectl("apply", "-f", MONITORING / "access.yaml")
    with requests_to(cluster, ip) as attempts:
        wait_for(lambda: attempts[-1].start > attempts[0].start + 2 * FOREIGN_AFTER_S, "the verdict on the last claims")
    wait_for(lambda: not firing(cluster, tmp_path), "no lasting alert", retry=CommandError)
    assert firing(cluster, tmp_path, after="5m") == set()  # A counter that the migration created would fire now.
    assert "addressConflict" not in cluster.kubectl("get", "events")
    cluster.kubectl("delete", "clusterrolebinding/metallb")
    cluster.kubectl("delete", "--ignore-not-found", "-f", MONITORING / "access.yaml")
