"""The fast-failover component on real Kubernetes. bench/outage has the timings of the same power cut."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from kubernetes.client import ApiException, CoreV1Api

from lab.clients.kubectl import CommandError
from lab.clients.traffic_runner import clean_for_s
from lab.cluster import binaries, images
from lab.cluster.handle import INGRESS_MANIFEST, MANIFESTS, NAMESPACE, Cluster
from lab.cluster.testbed import Testbed, install, install_fast_failover
from lab.faults import model as faults
from lab.network import netns
from lab.waiting import wait_for
from speaker.failover.marker import CONDITION_REASON
from speaker.failover.selection import ANNOTATION
from tests.cluster.marks import long
from tests.cluster.services import owner_of
from tests.programs import skip_if_missing

FILES = [f"--filename={MANIFESTS}/components/fast-failover/{name}.yaml" for name in ("role", "policy")]
SPEAKER = f"system:serviceaccount:{NAMESPACE}:speaker"
MARK = {"type": "Ready", "status": "False", "reason": CONDITION_REASON}
BLOCK_MEMBERLIST = """table inet fault { chain input {
    type filter hook input priority 0; meta l4proto { tcp, udp } th dport 7946 drop; tcp sport 7946 drop;
}; }"""
BLOCK_HOST_PROBES = """table inet fault { chain input {
    type filter hook input priority 0; icmp type echo-request drop; icmpv6 type echo-request drop;
    ip6 nexthdr tcp tcp dport 10250 drop; ip saddr != CONTROL_PLANE tcp dport 10250 drop;
}; }"""


@pytest.fixture
def permitted(cluster: Cluster) -> Iterator[Cluster]:
    """The speakers have the component's RBAC and admission policy."""
    if "validatingadmissionpolicies" not in cluster.kubectl("api-resources", "--output=name"):
        pytest.skip("ValidatingAdmissionPolicy needs Kubernetes 1.30")
    cluster.kubectl("apply", *FILES)
    yield cluster
    cluster.kubectl("delete", *FILES)


def marked(cluster: Cluster) -> list[tuple[str, str]]:
    """Return the app and the node of each Pod that a speaker has marked."""
    return [
        (pod["metadata"]["labels"]["app"], pod["spec"]["nodeName"])
        for pod in cluster.get("pods")["items"]
        if any(MARK.items() <= one.items() for one in pod["status"]["conditions"])
    ]


def events(cluster: Cluster, reason: str) -> list[str]:
    return [one["message"] for one in cluster.get("events", "--all-namespaces", f"--field-selector=reason={reason}")["items"]]


def test_only_a_dead_hosts_pods_leave_their_services_even_if_the_controller_died_too(permitted: Cluster) -> None:
    cluster = permitted
    install_fast_failover(cluster)
    bed = Testbed(cluster, ("l2-local", "l2-cluster", "l2-elsewhere", "bgp-cluster"))
    placement = json.dumps({"spec": {"nodeName": bed.victim, "terminationGracePeriodSeconds": 0}})
    for name in ("single", "excluded"):
        cluster.kubectl("run", name, f"--image={images.WEB}", f"--labels=app={name}", f"--overrides={placement}")
        cluster.kubectl("expose", "pod", name, "--port=80", "--type=LoadBalancer")
    cluster.kubectl("annotate", "service/excluded", f"{ANNOTATION}=false")
    cluster.kubectl("wait", "pod/single", "pod/excluded", "--for=condition=Ready", "--timeout=180s")

    with bed.traffic(["l2-cluster"], clean_s=0.5):
        cluster.run(bed.victim, "nft", BLOCK_MEMBERLIST)
        logs = ("logs", "-n", NAMESPACE, "--selector=component=speaker", "--container=speaker", "--tail=-1")
        wait_for(lambda: cluster.kubectl(*logs).count("member_dead") >= 4, "both sides to lose each other", retry=CommandError)
        cluster.run(bed.victim, "nft", "delete table inet fault")

    with bed.traffic(bed.ips, clean_s=0.5) as traffic:
        assert not events(cluster, "PodsMarkedNotReady")
        cluster.inject(faults.Kill(bed.victim))
        cut_at = time.monotonic()
        wait_for(lambda: clean_for_s(traffic, cut_at) >= 2, "all connections to succeed")
    cluster.kubectl("wait", f"node/{bed.victim}", "--for=condition=Ready", "--timeout=0")  # Kubernetes has not noticed yet.
    assert marked(cluster) == [("web", bed.victim)]
    assert "2 of 3 speakers" in wait_for(lambda: events(cluster, "PodsMarkedNotReady"), "the Event", retry=CommandError)[0]
    skipped = wait_for(lambda: events(cluster, "FastFailoverSkipped"), "the Event", retry=CommandError)[0]
    assert "Service default/excluded opts out" in skipped
    assert "Service default/single has no ready endpoint on a live node" in skipped

    cluster.kubectl("delete", "pod/single", "pod/excluded")
    cluster.heal()
    wait_for(lambda: not marked(cluster), "the kubelet to take the condition back", retry=CommandError)
    cluster.install()


def self_check(cluster: Cluster) -> list[str]:
    """Return the status and the codes of doctor's check of fast failover."""
    (check,) = (
        one for one in json.loads(cluster.lbctl("doctor", "-o", "json").stdout) if one["claim"] == "fast failover can act"
    )
    return [check["status"], *(one["code"] for one in check["warnings"])]


@long
def test_doctor_notices_a_firewall_and_a_revoked_permission_before_an_incident(permitted: Cluster) -> None:
    install_fast_failover(permitted)
    wait_for(lambda: self_check(permitted) == ["OK"], "the self-checks to pass", retry=CommandError)
    permitted.run("n2", "nft", BLOCK_HOST_PROBES.replace("CONTROL_PLANE", str(permitted.topology.control_plane.ip)))
    permitted.kubectl("delete", FILES[0])
    try:
        wait_for(lambda: self_check(permitted) == ["WARN", "LB083", "LB084"], "both warnings", retry=CommandError)
    finally:
        permitted.run("n2", "nft", "delete table inet fault")
        permitted.kubectl("apply", FILES[0])
    wait_for(lambda: self_check(permitted) == ["OK"], "the warnings to end", retry=CommandError)
    permitted.install()


@long
def test_a_pause_of_one_node_breaks_no_connection_that_enters_through_another(permitted: Cluster) -> None:
    install_fast_failover(permitted)
    owner = owner_of(permitted, ip := permitted.external_ip("web"))
    script = [
        sys.executable,
        str(Path(__file__).with_name("open_connections.py")),
        ip,
    ]  # They spread over the Pods of all nodes.
    command = netns.enter(permitted.topology.netns("client"), script)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
        assert client.stdout.readline() == b"open\n"
        for node in sorted({*permitted.nodes} - {owner}):
            permitted.inject(faults.Loss(100, node))
            wait_for(lambda: ("web", node) in marked(permitted), "the false alarm", retry=CommandError)  # noqa: B023
            permitted.heal()
            wait_for(lambda: not marked(permitted), "the kubelet to take the condition back", retry=CommandError)
            assert owner_of(permitted, ip) == owner
    assert client.returncode == 0
    permitted.install()


def test_an_ingress_controller_stops_using_a_dead_hosts_pods_if_all_services_count(permitted: Cluster) -> None:
    cluster = permitted
    with skip_if_missing():
        binaries.traefik()
    install(cluster, "fast-failover", "fast-failover-all-services")
    bed = Testbed(cluster, ["ingress"])

    with bed.traffic(["ingress"], clean_s=0.5) as traffic:
        cluster.inject(faults.LinkDown(bed.victim))  # To the other nodes it is a power cut, but it needs no boot.
        cut_at = time.monotonic()
        wait_for(lambda: clean_for_s(traffic, cut_at) >= 2, "all requests to succeed")
    cluster.kubectl("wait", f"node/{bed.victim}", "--for=condition=Ready", "--timeout=0")  # Kubernetes has not noticed yet.
    assert ("backend", bed.victim) in marked(cluster)

    cluster.heal()
    cluster.kubectl("delete", "--filename", INGRESS_MANIFEST)
    cluster.install()


def test_the_admission_policy_allows_the_speaker_one_change_to_a_pod(permitted: Cluster) -> None:
    spec = {"schedulerName": "none", "containers": [{"name": "web", "image": images.WEB}]}  # No kubelet writes its status.
    permitted.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "subject", "labels": {"app": "a"}}, "spec": spec})
    ready, other = {"type": "Ready", "status": "True"}, {"type": "ContainersReady", "status": "True"}

    def status(*conditions: dict[str, str], **fields: object) -> dict[str, Any]:
        return {"status": {"conditions": list(conditions), **fields}}

    with permitted.api() as admin, permitted.api() as speaker:
        speaker.set_default_header("Impersonate-User", SPEAKER)

        def verdict(patch: object) -> str:
            try:
                CoreV1Api(speaker).patch_namespaced_pod_status("subject", "default", patch, dry_run="All")
            except ApiException as error:
                return "denied" if "the speaker may" in str(error.body) else str(error.body)
            return "allowed"

        CoreV1Api(admin).patch_namespaced_pod_status("subject", "default", status(ready, other, message="text"))
        wait_for(lambda: verdict(status(message="new")) == "denied", "the policy to take effect", retry=CommandError)
        assert verdict(status(MARK)) == "allowed"
        for patch in (
            status(MARK) | {"metadata": {"labels": {"app": "b"}}},
            status(MARK) | {"metadata": {"labels": None}},
            status(MARK) | {"metadata": {"annotations": {"new": "text"}}},
            status(MARK) | {"metadata": {"finalizers": ["example.com/hold"]}},
            status(MARK, podIP="192.0.2.1", podIPs=[{"ip": "192.0.2.1"}]),
            status(MARK, phase="Failed"),
            status(MARK, message=None),
            status(MARK, other | {"status": "False"}),
            status(MARK, {"type": "example.com/gate", "status": "True"}),
            status(MARK | {"status": "Unknown"}),
            status(MARK | {"reason": "Other"}),
            [{"op": "replace", "path": "/status/conditions", "value": [MARK, ready, other]}],
            [{"op": "remove", "path": "/status/conditions"}],
        ):
            assert verdict(patch) == "denied", patch
        CoreV1Api(admin).patch_namespaced_pod_status("subject", "default", status(MARK))
        assert verdict(status(ready)) == verdict(status(MARK | {"message": "again"})) == "denied"
        with pytest.raises(ApiException, match="cannot patch resource"):
            CoreV1Api(speaker).patch_namespaced_pod("subject", "default", {"spec": {"activeDeadlineSeconds": 1}})
        with pytest.raises(ApiException, match="cannot delete resource"):
            CoreV1Api(speaker).delete_namespaced_pod("subject", "default")
    assert not permitted.get("validatingadmissionpolicy/metallb-fast-failover")["status"].get("typeChecking")
    permitted.kubectl("delete", "pod/subject")
