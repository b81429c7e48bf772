"""A MetalLB user asks `lbctl what-if`, cuts the power, switches, and cuts it again. `-s` shows the outages."""

# ruff: noqa: T201

import json
import time

import pytest

from lab.cluster.handle import SYSTEM
from lab.faults import model as faults
from lab.harness.client import Client, clean_for_s
from lab.harness.testbed import load_metallb
from lab.harness.traffic import Target
from lab.waiting import wait_for
from tests.cluster.services import create_service, resolve
from tests.support.installs.metallb_chart import stand_in
from tests.support.marks import long
from tests.support.programs import METALLB, NEWEST_METALLB
from tools.release.chart import CHART

TIMEOUT_S = 3
"""For a request. So a busy machine fails none, but one whose SYN is repeated also passes."""
QUIET_S = 12
"""After so long without a failure, an outage is over."""


def predictions(cluster, *flags):
    answer = cluster.lbctl("what-if", "-o", "json", *flags)
    return {row["name"]: row for row in json.loads(answer.stdout)["outages"]}


def cut_power(cluster, node, ips):
    """Return for how long the requests to each IP fail after a node loses power."""
    targets = [Target(name, (ip,)) for name, ip in ips.items()]
    with Client(cluster.topology) as client:
        traffic = {name: client.by_name[name] for name in ips}
        began_at = time.monotonic()
        client.start(*targets, every_s=0.1, limit_s=TIMEOUT_S)
        wait_for(lambda: clean_for_s(traffic, began_at, TIMEOUT_S) >= 2, "all requests to succeed")
        cluster.inject(faults.Kill(node))
        cut_at = time.monotonic()
        wait_for(lambda: clean_for_s(traffic, cut_at, TIMEOUT_S) >= QUIET_S, "the outage to end")

    def last_s(attempts):
        return max((attempt.start - cut_at for attempt in attempts if attempt.end > cut_at), default=0)

    outages_s = {}
    for name, attempts in traffic.items():
        outages_s[name] = last_s(attempt for attempt in attempts if not attempt.good)
        delays_s = last_s(attempt for attempt in attempts if attempt.end - attempt.start > 1)
        print(f"{name}: failed until {outages_s[name]:.2f}, slow until {delays_s:.2f}")
    return outages_s


@long
@pytest.mark.skipif(not METALLB.offered(), reason="needs MetalLB's programs; see tests/support/programs.py")
def test_neither_outage_exceeds_what_was_predicted_before_the_switch(empty_cluster, shared_cluster, tmp_path):
    cluster = empty_cluster
    shared_cluster.require_admission_policies()
    image = load_metallb(cluster, METALLB.both(NEWEST_METALLB))
    values = f"--set=fullnameOverride=metallb,standInImage={image}"
    cluster.helm("install", "metallb", stand_in(tmp_path), f"--namespace={SYSTEM}", "--create-namespace", values)
    cluster.wait_installed()
    ips = {"web": cluster.deploy_web()}
    (ips["local"],) = create_service(cluster, "local", "default", externalTrafficPolicy="Local")
    victim = wait_for(lambda: resolve(cluster, ips["local"]), "the announcing node")

    cluster.kubectl("create", "clusterrole", "lister", "--verb=list", "--resource=*.*")
    cluster.kubectl("create", "clusterrolebinding", "lister", "--clusterrole=lister", "--user=lister")
    wait_for(lambda: cluster.lbctl("what-if", "--as=lister").returncode == 0, "the role to be in force")
    answer = cluster.lbctl("what-if", "--as=lister")
    predicted = predictions(cluster, f"node/{victim}", "--as=lister")
    cluster.kubectl("delete", "clusterrole,clusterrolebinding", "lister")
    print(answer.stdout, answer.stderr)
    assert "Found MetalLB" in answer.stdout
    assert "warning" not in answer.stdout + answer.stderr
    today_s = {name: predicted[name]["outage_s"] for name in ips}
    switched_s = {name: predicted[name]["switched"]["outage_s"] for name in ips}
    assert (today_s, switched_s) == ({"web": 56, "local": 10}, {"web": 1.5, "local": 1.5})

    with_metallb_s = cut_power(cluster, victim, ips)
    assert predicted["local"]["successors"]["layer2"] == cluster.announcer(ips["local"])

    cluster.heal()
    cluster.wait_nodes()
    cluster.wait_installed()
    cluster.helm("upgrade", "metallb", CHART, f"--namespace={SYSTEM}", "--reuse-values")
    cluster.wait_installed()
    cluster.wait_installed("default")

    def is_settled():
        rows = predictions(cluster, f"node/{victim}")
        return {name: rows[name]["outage_s"] for name in ips} == switched_s and "switched" not in rows["web"]

    wait_for(is_settled, "fast failure detection")
    wait_for(lambda: resolve(cluster, ips["local"]) == victim, "the IP to return")
    after_switch_s = cut_power(cluster, victim, ips)
    for name in ips:
        assert after_switch_s[name] <= switched_s[name] < with_metallb_s[name] <= today_s[name]
