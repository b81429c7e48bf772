"""A real Prometheus evaluates the shipped rules, unchanged, while the control plane's host and a speaker are silent.

Debian's Prometheus has no Kubernetes discovery. So the targets are listed, with the labels that the Prometheus Operator sets.
"""

import json
import subprocess
from contextlib import contextmanager

import pytest
import yaml

from lab.cluster.handle import MANIFESTS, SYSTEM
from lab.harness import events
from lab.network import netns
from lab.waiting import wait_for
from tests.e2e import installed
from tests.support.labs import running_lab
from tests.support.marks import long

pytestmark = [long, pytest.mark.needs("root", "prometheus"), pytest.mark.timeout(1200)]
MONITORING = MANIFESTS / "components" / "prometheus"
PROMETHEUS_NODE = "n1"
LISTEN = "127.0.0.1:9090"


def target(pod):
    container = pod["name"].partition("-")[0]
    labels = {"namespace": SYSTEM, "pod": pod["name"], "container": container, "endpoint": "metricshttps"}
    return {"targets": [f"{pod['ip']}:9120"], "labels": labels}


@contextmanager
def prometheus(lab, pods, token, folder):
    job = {
        "job_name": "metallb",
        "scheme": "https",
        "tls_config": {"insecure_skip_verify": True},
        "authorization": {"credentials": token},
        "static_configs": [target(pod) for pod in pods],
    }
    intervals = {"scrape_interval": "10s", "evaluation_interval": "10s"}
    rules = yaml.safe_load((MONITORING / "alerts.yaml").read_text())["spec"]
    (folder / "rules.json").write_text(json.dumps(rules))
    (folder / "config.json").write_text(
        json.dumps({"global": intervals, "rule_files": ["rules.json"], "scrape_configs": [job]})
    )
    words = ["prometheus", "--config.file=config.json", "--storage.tsdb.path=data", f"--web.listen-address={LISTEN}"]
    command = netns.enter(lab.topology.netns(PROMETHEUS_NODE), words)
    with (folder / "prometheus.log").open("wb") as log, subprocess.Popen(command, cwd=folder, stderr=log) as process:
        try:
            yield
        finally:
            process.terminate()


def pods_in(lab, query):
    """Return the Pods that the result of a query has a series for."""
    answer = lab.run_on(PROMETHEUS_NODE, "curl", "-sf", f"http://{LISTEN}/api/v1/query", "--data-urlencode", f"query={query}")
    results = json.loads(answer.stdout)["data"]["result"] if answer.stdout else ()
    return {result["metric"].get("pod") for result in results}


def firing(lab, alert):
    return pods_in(lab, f'ALERTS{{alertname="{alert}", alertstate="firing"}}')


def status_of_scrape(lab, pod, token):
    flags = ("-sk", "-m", "60", "-o", "/dev/null", "-w", "%{http_code}", "-H", f"Authorization: Bearer {token}")
    return lab.run_on(PROMETHEUS_NODE, "curl", *flags, f"https://{pod['ip']}:9120/metrics").stdout


def test_alerts_fire_without_an_api_server_and_for_a_daemon_that_cannot_be_scraped(tmp_path):
    with running_lab("alerts", nodes=2) as lab:
        installed.install(lab)
        handle = lab.handle
        lab.user.run("apply", "-f", MONITORING / "access.yaml")
        token = lab.user.run("create", "token", "metrics-reader", "-n", SYSTEM).strip()
        unauthorized = lab.user.run("create", "token", "default", "-n", SYSTEM).strip()
        speakers = {pod["node"]: pod for pod in handle.pods("speaker-")}
        pods = [*speakers.values(), *handle.pods("controller-")]
        names = {pod["name"] for pod in pods}
        running = speakers["n1"]
        stalled = speakers["n2"]

        with prometheus(lab, pods, token, tmp_path):
            wait_for(lambda: pods_in(lab, "up == 1") == names, "the first scrapes")
            wait_for(lambda: not pods_in(lab, "ALERTS"), "no alert")
            assert status_of_scrape(lab, running, unauthorized) == "403"

            # As after a power cut, the host refuses no connection, and its controllers evict no Pod.
            with events.stop_api(handle), events.isolate(handle, handle.control_planes), events.stall_speaker(handle, "n2"):
                wait_for(lambda: running["name"] in firing(lab, "MetalLBStaleView"), "MetalLBStaleView", timeout_s=240)
                assert status_of_scrape(lab, running, unauthorized) == "503"
                unreachable = wait_for(lambda: firing(lab, "MetalLBScrapeFailing"), "MetalLBScrapeFailing", timeout_s=300)
                assert unreachable == {stalled["name"]}
                assert pods_in(lab, "min_over_time(up[4m]) == 1") == names - unreachable

            alerts = 'ALERTS{container="speaker", alertname=~"MetalLBStaleView|MetalLBScrapeFailing"}'
            wait_for(lambda: not pods_in(lab, alerts), "the alerts to end")
            assert pods_in(lab, "up == 1") >= {running["name"], stalled["name"]}
