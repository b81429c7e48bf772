"""Three nodes that also run the control plane, with Traefik. The benchmark `outage` has the timings, and the other victims."""

import os
import time

import pytest

from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster import binaries, stacked, with_containers
from lab.faults import model as faults
from lab.harness.client import clean_for_s
from lab.harness.site import apply_manifests
from lab.harness.testbed import Testbed, address_pool
from lab.waiting import wait_for
from tests.cluster.speakers import marked
from tests.support.downloads import CNI, KUBERNETES, PROXY_MODE
from tests.support.programs import skip_if_missing

TIMEOUT_S = 3
"""For a request. Traefik waits far longer for a dead Pod."""


@pytest.fixture
def bed(tmp_path_factory):
    """A cluster of its own with the recommended install.

    Its victim runs the API server that the announcing node's Traefik watches.
    """
    if tuple(map(int, KUBERNETES.split("."))) < (1, 30):
        pytest.skip("ValidatingAdmissionPolicy needs Kubernetes 1.30")
    state = tmp_path_factory.mktemp("stacked")
    with skip_if_missing():
        binaries.traefik()
        cluster = with_containers.up(state, version=KUBERNETES, proxy_mode=PROXY_MODE, stacked=True, owner=os.getpid(), cni=CNI)
    try:
        apply_manifests(cluster)
        cluster.deploy_ingress()
        layer2 = (address_pool("default"), custom_resource("L2Advertisement", "default"))
        wait_for(lambda: cluster.apply(*layer2), "the webhook to accept the pool", retry=CommandError)
        yield Testbed(cluster, ["ingress"], stacked.Role.WATCHED)
    finally:
        cluster.down()


def test_requests_succeed_while_traefik_still_lists_the_pod_of_the_node_whose_api_server_it_watched(bed):
    cluster = bed.cluster
    dead_pod = stacked.pod_ips(cluster, "backend")[bed.victim]
    traefik = stacked.pod_ips(cluster, "ingress")[bed.placement.announcer]

    with bed.traffic(["ingress"], clean_s=0.5, timeout_s=TIMEOUT_S) as traffic:
        # Traefik gives up its watch 45 s after it last received anything, so this leaves a starved machine the most time.
        cluster.kubectl("annotate", "service/backend", "example.org/changed=true")
        cluster.inject(faults.Kill(bed.victim))
        cut_at = time.monotonic()
        wait_for(lambda: clean_for_s(traffic, cut_at, TIMEOUT_S) >= 1, "all requests to succeed")
        assert dead_pod in stacked.traefik_servers(cluster, bed.placement.announcer, traefik)

    def nodes_with_event():
        events = cluster.items("/api/v1/events?fieldSelector=reason=ConnectionsRedirected")
        return {event["involvedObject"]["name"] for event in events}

    wait_for(lambda: bed.victim in nodes_with_event(), "the Event", retry=CommandError)
    wait_for(lambda: ("backend", bed.victim) in marked(cluster), "the mark", retry=CommandError)
