"""Fast failover alone, on real Kubernetes. The benchmark `outage` has the timings of the same power cut."""

from __future__ import annotations

import json
import time
from typing import Any

import pytest
from kubernetes.client import ApiException, CoreV1Api

from lab.clients.kubectl import CommandError
from lab.cluster import images
from lab.cluster.handle import MANIFESTS, SYSTEM, Cluster
from lab.faults import model as faults
from lab.harness import events
from lab.harness.client import clean_for_s
from lab.harness.overlap import firewall
from lab.harness.testbed import Testbed
from lab.waiting import wait_for
from speaker.lost_pods import ANNOTATION
from tests.cluster.services import owner_of, unbroken_connections
from tests.cluster.speakers import MARK, logs, marked
from tests.support.marks import long

pytestmark = pytest.mark.components("without-traffic-steering")
ROLE = f"--filename={MANIFESTS}/base/12-fast-failover.yaml"
SPEAKER = f"system:serviceaccount:{SYSTEM}:speaker"


def messages(cluster: Cluster, reason: str) -> list[str]:
    return [one["message"] for one in cluster.get("events", "--all-namespaces", f"--field-selector=reason={reason}")["items"]]


def test_only_a_dead_hosts_pods_leave_their_services_even_if_the_controller_died_too(cluster: Cluster) -> None:
    bed = Testbed(cluster, ("l2-local", "l2-cluster", "l2-elsewhere", "bgp-cluster"))
    placement = json.dumps({"spec": {"nodeName": bed.victim, "terminationGracePeriodSeconds": 0}})
    for name in ("single", "excluded"):
        cluster.kubectl("run", name, f"--image={images.WEB}", f"--labels=app={name}", f"--overrides={placement}")
        cluster.kubectl("expose", "pod", name, "--port=80", "--type=LoadBalancer")
    cluster.kubectl("annotate", "service/excluded", f"{ANNOTATION}=false")
    cluster.kubectl("wait", "pod/single", "pod/excluded", "--for=condition=Ready", "--timeout=180s")

    with bed.traffic(["l2-cluster"], clean_s=0.5), events.close_memberlist_port(cluster, bed.victim):
        wait_for(lambda: logs(cluster).count("member_dead") >= 4, "both sides to lose each other", retry=CommandError)

    with bed.traffic(bed.ips, clean_s=0.5) as traffic:
        assert not messages(cluster, "PodsMarkedNotReady")
        cluster.inject(faults.Kill(bed.victim))
        cut_at = time.monotonic()
        wait_for(lambda: clean_for_s(traffic, cut_at) >= 2, "all connections to succeed")
    cluster.kubectl("wait", f"node/{bed.victim}", "--for=condition=Ready", "--timeout=0")  # Kubernetes has not noticed yet.
    assert marked(cluster) == [("web", bed.victim)]
    assert "2 of 3 speakers" in wait_for(lambda: messages(cluster, "PodsMarkedNotReady"), "the Event", retry=CommandError)[0]
    skipped = wait_for(lambda: messages(cluster, "FastFailoverSkipped"), "the Event", retry=CommandError)[0]
    assert "Service default/excluded opts out" in skipped
    assert "Service default/single has no ready endpoint on a live node" in skipped

    cluster.kubectl("delete", "pod/single", "pod/excluded")
    cluster.heal()
    wait_for(lambda: not marked(cluster), "the kubelet to take the condition back", retry=CommandError)


def self_check(cluster: Cluster) -> list[str]:
    """Return the status and the codes of doctor's check of fast failover."""
    (check,) = (
        one for one in json.loads(cluster.lbctl("doctor", "-o", "json").stdout) if one["claim"] == "fast failover can act"
    )
    return [check["status"], *(one["code"] for one in check["warnings"])]


@long
def test_doctor_notices_a_firewall_and_a_revoked_permission_before_an_incident(cluster: Cluster) -> None:
    wait_for(lambda: self_check(cluster) == ["OK"], "the self-checks to pass", retry=CommandError)
    pings = ("icmp type echo-request drop", "icmpv6 type echo-request drop")
    to_kubelet = (
        "ip6 nexthdr tcp tcp dport 10250 drop",
        f"ip saddr != {cluster.topology.control_plane.ip} tcp dport 10250 drop",
    )
    cluster.kubectl("delete", "clusterrolebinding/metallb-system:fast-failover")
    try:
        with firewall(cluster, "n2", "input", *pings, *to_kubelet):
            wait_for(lambda: self_check(cluster) == ["WARN", "LB083", "LB084"], "both warnings", retry=CommandError)
    finally:
        cluster.kubectl("apply", ROLE)
    wait_for(lambda: self_check(cluster) == ["OK"], "the warnings to end", retry=CommandError)


@long
def test_a_pause_of_one_node_breaks_no_connection_that_enters_through_another(cluster: Cluster) -> None:
    owner = owner_of(cluster, ip := cluster.external_ip("web"))
    with unbroken_connections(cluster, ip):  # They spread over the Pods of all nodes.
        for node in sorted({*cluster.nodes} - {owner}):
            with events.lose_packets(cluster, node, 1):
                wait_for(lambda: ("web", node) in marked(cluster), "the false alarm", retry=CommandError)  # noqa: B023
            wait_for(lambda: not marked(cluster), "the kubelet to take the condition back", retry=CommandError)
            assert owner_of(cluster, ip) == owner


def test_the_admission_policy_allows_the_speaker_one_change_to_a_pod(cluster: Cluster) -> None:
    spec = {"schedulerName": "none", "containers": [{"name": "web", "image": images.WEB}]}  # No kubelet writes its status.
    cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "subject", "labels": {"app": "a"}}, "spec": spec})
    ready, other = {"type": "Ready", "status": "True"}, {"type": "ContainersReady", "status": "True"}

    def status(*conditions: dict[str, str], **fields: object) -> dict[str, Any]:
        return {"status": {"conditions": list(conditions), **fields}}

    with cluster.api() as admin, cluster.api() as speaker:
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
    assert not cluster.get("validatingadmissionpolicy/metallb-fast-failover")["status"].get("typeChecking")
    cluster.kubectl("delete", "pod/subject")
