"""metallb-py with the real Cilium that METALLB_CILIUM names. The benchmark `outage` has the timings."""

import time

import pytest

from lab.cluster.with_containers import running
from lab.harness.client import clean_for_s
from lab.harness.testbed import Testbed, install
from lab.network.topology import Cni
from lab.supervision import cleanup
from lab.waiting import wait_for
from tests.cluster.services import assert_maintenance_breaks_nothing

pytestmark = [pytest.mark.offered("Cilium in METALLB_CILIUM"), pytest.mark.needs("root")]

TARGETS = ("l2-local", "l2-cluster")
TIMEOUT_S = 5
"""For a request, so that a busy machine fails none."""


@pytest.fixture(scope="module", params=[Cni.CILIUM, Cni.CILIUM_BESIDE_KUBE_PROXY])
def bed(request, tmp_path_factory):
    with running(tmp_path_factory.mktemp("cilium"), cni=request.param) as cluster:
        install(cluster)
        cluster.deploy_web()
        yield Testbed(cluster, TARGETS)
    assert cleanup.leftovers(cluster.paths) == []


def test_services_answer_with_kube_proxys_rules_only_where_it_runs(bed):
    cluster = bed.cluster
    for ip in bed.ips.values():
        wait_for(lambda ip=ip: cluster.curl(ip), f"an answer from {ip}")
    has_kube_proxy = cluster.topology.cni is Cni.CILIUM_BESIDE_KUBE_PROXY
    assert ("KUBE-SERVICES" in cluster.run(bed.victim, "iptables-save", "--table=nat")) == has_kube_proxy


@pytest.mark.parametrize("bed", [Cni.CILIUM_BESIDE_KUBE_PROXY], indirect=True)
def test_beside_kube_proxy_maintenance_breaks_no_connection(bed):
    for ip in bed.ips.values():
        assert_maintenance_breaks_nothing(bed.cluster, ip)


def test_services_recover_from_a_power_cut_and_their_ips_return(bed):
    with bed.traffic(TARGETS, clean_s=1, timeout_s=TIMEOUT_S) as traffic:
        with bed.power_cut() as cut_at:
            wait_for(lambda: clean_for_s(traffic, cut_at, TIMEOUT_S) >= 3, "all requests to succeed without the node")
        bed.wait_ready()
        wait_for(lambda: bed.on_usual_nodes(traffic), "the IPs to return")
        returned_at = time.monotonic()
        wait_for(lambda: clean_for_s(traffic, returned_at, TIMEOUT_S) >= 1, "all requests to succeed")
