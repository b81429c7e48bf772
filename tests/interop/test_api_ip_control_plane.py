"""`metallb-py api-ip` with three real etcd members and API servers. tests/cluster/test_api_ip.py adds the kubelets."""

import json
import signal
from http.client import IncompleteRead

import pytest

from lab.api_ip.control_planes import ControlPlanes
from lab.api_ip.segment import built
from lab.waiting import wait_for
from tests.support.marks import long
from tests.support.programs import skip_if_missing

pytestmark = pytest.mark.needs("root", "ip")


def test_the_api_is_served_from_nothing_and_after_power_cuts_of_the_holder_and_of_all(tmp_path):
    with built(tmp_path) as lan:
        with skip_if_missing():
            cluster = ControlPlanes(lan)
        pair = cluster.pki.issue("client", "user-without-roles")
        credentials = f"--client-certificate={pair.certificate}", f"--client-key={pair.key}"

        def serving(nodes):
            for node in nodes:  # An API server exits if etcd takes too long, and no kubelet restarts it here.
                cluster.start(node, "--anonymous-auth=false")
                lan.start_api_ip(node, *credentials)
            statuses = [json.loads(lan.get(node, "/status")) for node in nodes]
            return all(one["apiServerReady"] and not one["problems"] for one in statuses) and cluster.answers() and lan.holder()

        lan.start_api_ip(lan.nodes[0], *credentials)
        wait_for(lan.holder, "the IP before any API server")
        holder = wait_for(lambda: serving(lan.nodes), retry=OSError)

        lan.power_off(holder)
        survivors = [node for node in lan.nodes if node != holder]
        wait_for(lambda: serving(survivors), retry=OSError)

        for node in survivors:
            lan.power_off(node)
        assert lan.holders() == []
        for node in survivors:
            lan.plug_in(node)
        wait_for(lambda: serving(survivors), retry=OSError)


@long
def test_ip_stays_during_an_etcd_stall_and_moves_on_graceful_shutdown(tmp_path):
    with built(tmp_path) as lan:
        with skip_if_missing():
            cluster = ControlPlanes(lan)

        def readiness():
            for node in lan.nodes:
                cluster.start(node, "--shutdown-delay-duration=300s")
                lan.start_api_ip(node)
            return {json.loads(lan.get(node, "/status"))["apiServerReady"] for node in lan.nodes}

        holder = wait_for(lambda: readiness() == {True} and lan.holder(), retry=OSError)
        for number, ready in ((signal.SIGSTOP, False), (signal.SIGCONT, True)):
            for node in lan.nodes:
                lan.processes[node, "etcd"].send_signal(number)
            holder = wait_for(lambda ready=ready: readiness() == {ready} and lan.holder())

        with cluster.request("/api/v1/secrets?watch=1&resourceVersion=0", 180) as watch:
            lan.processes[holder, "kube-apiserver"].terminate()
            with pytest.raises((ConnectionError, IncompleteRead)):
                watch.read()
        wait_for(lambda: holder not in lan.holders() and cluster.answers("/readyz"))
        assert lan.processes[holder, "kube-apiserver"].poll() is None
