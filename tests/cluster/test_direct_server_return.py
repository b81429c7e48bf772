"""One layer 2 IP served by all nodes, on real Kubernetes. METALLB_LONG_TESTS=1 adds the rollout of the Pods, and IPv6."""

from __future__ import annotations

import json
from collections import Counter

import pytest

from lab.clients.kubectl import CommandError
from lab.cluster.handle import SYSTEM, Cluster
from lab.faults import model as faults
from lab.harness import events
from lab.harness.client import requests_to
from lab.network.topology import CLIENT
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN
from tests.cluster.speakers import logs
from tests.cluster.steering import (
    HeldConnections,
    add_ipv6_pool,
    connections,
    delete_untranslated_flows,
    event,
    expose,
    lasting_owner,
    owner,
    wait_for_profile,
    wait_until_all_succeed,
    wait_until_no_redirects,
)
from tests.support.marks import long, recommended

pytestmark = pytest.mark.usefixtures("no_steering_errors")
ANNOTATED = {DIRECT_RETURN: "true"}


def wait_until_served_by(cluster: Cluster, ip: str, nodes: set[str], held: HeldConnections | None = None) -> None:
    """Meanwhile none of the held connections may break."""

    def served() -> bool:
        assert held is None or not held.broken()
        with connections(cluster, ip) as new:
            return set(new.open(40)) == nodes

    wait_for(served, f"{sorted(nodes)} to serve {ip}", retry=OSError)


@recommended
def test_all_nodes_serve_and_only_a_dead_nodes_connections_break(cluster: Cluster) -> None:
    ip, everyone = expose(cluster, "shared", externalTrafficPolicy="Local"), set(cluster.nodes)
    victim = lasting_owner(cluster, ip)
    with connections(cluster, ip) as held:
        assert set(held.open(10)) == {victim}
        cluster.kubectl("annotate", "service/shared", f"{DIRECT_RETURN}=true")
        wait_until_served_by(cluster, ip, everyone, held)
        held.open(50)
        assert {page.source_ip for page in held.pages.values()} == {str(cluster.topology.machine(CLIENT).ip)}

        on_victim = Counter({victim: held.by_node()[victim]})
        cluster.inject(faults.Kill(victim))
        owner(cluster, ip, other_than=victim)
        assert held.broken() == on_victim
        assert set(held.open(30)) == everyone - {victim}
        cluster.heal()
        wait_until_served_by(cluster, ip, everyone, held)

        held.open(30)
        cluster.kubectl("annotate", "service/shared", f"{DIRECT_RETURN}-")
        wait_until_served_by(cluster, ip, {victim}, held)
    wait_until_no_redirects(cluster)
    cluster.wait_nodes()


@recommended
def test_a_killed_speaker_a_rollout_maintenance_and_a_pause_break_nothing(cluster: Cluster) -> None:
    ip, everyone = expose(cluster, "shared", ANNOTATED, externalTrafficPolicy="Local"), set(cluster.nodes)
    wait_until_served_by(cluster, ip, everyone)
    first = owner(cluster, ip)
    for node in everyone - {first}:
        delete_untranslated_flows(cluster, node, ip)

    def in_use() -> bool:
        assert not held.broken()
        return bool(held.open(1))

    with connections(cluster, ip) as held:
        held.open(30)
        containers, before = cluster.hosts[first].containers, set(cluster.hosts[first].containers())
        cluster.kill_container(first, "speaker")
        wait_for(lambda: in_use() and containers().keys() - before, "a new container")
        wait_for(lambda: in_use() and cluster.rolled_out(SYSTEM), "the speaker", retry=CommandError)
        events.roll_out_speakers(cluster)
        wait_for(lambda: in_use() and cluster.rolled_out(SYSTEM), "the rollout", retry=CommandError)
        for node in cluster.nodes:
            cluster.lbctl("maintenance", "start", node)
            wait_until_served_by(cluster, ip, everyone - {node}, held)
            held.open(10)
            cluster.lbctl("maintenance", "stop", node)
            wait_until_served_by(cluster, ip, everyone, held)
        wait_for_profile(cluster, "subsecond")
        events.interrupt_link(cluster, first, 1.5)
        wait_until_served_by(cluster, ip, everyone, held)


def test_without_steering_one_node_serves_and_an_event_and_explain_say_why(cluster: Cluster) -> None:
    ip = expose(cluster, "shared", ANNOTATED, externalTrafficPolicy="Local")
    wait_until_served_by(cluster, ip, {lasting_owner(cluster, ip)})
    event(cluster, "DirectServerReturnUnavailable", "traffic steering is off")
    assert "traffic steering is off" in cluster.lbctl("explain", "svc/shared").stdout


def test_a_local_ip_returns_to_a_node_only_when_its_kube_proxy_serves_the_pod(cluster: Cluster) -> None:
    ip = expose(cluster, "local", externalTrafficPolicy="Local")
    first = lasting_owner(cluster, ip)
    (pod,) = cluster.kubectl("get", "pods", "-l", "app=web", f"--field-selector=spec.nodeName={first}", "-o", "name").split()
    kubelet, proxy = cluster.component(first, "kubelet"), cluster.component(first, "kube-proxy")
    health = f"http://{cluster.topology.machine(first).ip}:{cluster.get('service/local')['spec']['healthCheckNodePort']}/"
    kubelet.pause()
    not_ready = {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}
    cluster.kubectl("patch", pod, "--subresource=status", f"--patch={json.dumps(not_ready)}")
    interim = owner(cluster, ip, other_than=first)
    wait_for(lambda: '"localEndpoints": 0' in cluster.run(CLIENT, "curl", "-s", "--noproxy", "*", health), "kube-proxy")
    proxy.pause()
    cluster.kubectl("patch", pod, "--subresource=status", f"--patch={json.dumps(not_ready).replace('False', 'True')}")
    wait_for(
        lambda: f'"address":"{ip}","service":"default/local","node":"{interim}","reason":"LOST' in logs(cluster), "the election"
    )
    cluster.run(CLIENT, "ip", "neighbour", "flush", "to", ip)
    assert interim in cluster.curl(ip)
    proxy.resume()
    kubelet.resume()
    assert owner(cluster, ip, other_than=interim) == first


@long
@recommended
def test_a_rollout_of_the_pods_fails_no_new_connection_and_breaks_only_those_of_a_stopped_pod(cluster: Cluster) -> None:
    container = {
        "name": "web",
        "image": "localhost/web:1",
        "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
        "resources": {"requests": {"cpu": "50m"}},
        "readinessProbe": {"httpGet": {"path": "/", "port": 80}, "periodSeconds": 1},
        "lifecycle": {"preStop": {"exec": {"command": ["sleep", "5"]}}},
    }
    template = {"metadata": {"labels": {"app": "edge"}}, "spec": {"containers": [container]}}
    spec = {"selector": {"matchLabels": {"app": "edge"}}, "template": template}
    cluster.apply({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "edge"}, "spec": spec})
    ip = expose(cluster, "shared", ANNOTATED, externalTrafficPolicy="Local", selector={"app": "edge"})
    wait_until_served_by(cluster, ip, set(cluster.nodes))

    def pods() -> set[str]:
        return {
            one["metadata"]["name"]
            for one in cluster.get("pods", "-l", "app=edge")["items"]
            if "deletionTimestamp" not in one["metadata"]
        }

    def rolled_out() -> bool:
        held.open(3)
        before = dict(held.pages)
        held.broken()
        assert not {page.pod for connection, page in before.items() if connection not in held.pages} & pods()
        return cluster.rolled_out("default")

    with connections(cluster, ip) as held, requests_to(cluster, ip, rate=20, timeout_s=3) as attempts:
        held.open(30)
        events.update(cluster, "edge")
        wait_for(rolled_out, "the rollout", retry=CommandError)
        wait_until_served_by(cluster, ip, set(cluster.nodes), held)
        assert [one for one in attempts if not one.good] == []
    cluster.kubectl("delete", "daemonset/edge")


@long
@recommended
def test_ipv6_affinity_shared_ip_and_source_ranges(
    cluster: Cluster,
) -> None:
    add_ipv6_pool(cluster)
    everyone, local = set(cluster.nodes), {"externalTrafficPolicy": "Local"}
    six = expose(cluster, "six", ANNOTATED, ipFamilies=["IPv6"], **local)
    sticky = expose(cluster, "sticky", ANNOTATED, sessionAffinity="ClientIP", **local)
    sharing = ANNOTATED | {"metallb.io/allow-shared-ip": "web", "metallb.io/loadBalancerIPs": "192.168.20.90"}
    both = expose(cluster, "open", sharing, **local)
    expose(
        cluster, "closed", sharing, ports=[{"port": 81, "targetPort": 80}], loadBalancerSourceRanges=["192.0.2.0/24"], **local
    )
    for ip in (six, both):
        wait_until_served_by(cluster, ip, everyone)
    assert {cluster.curl(both, 81) for _ in range(4)} == {None}
    wait_until_all_succeed(cluster, sticky)
    with connections(cluster, sticky) as held:
        assert len(held.open(30)) == 1

    cluster.kubectl("annotate", "service/closed", f"{DIRECT_RETURN}-")
    event(cluster, "DirectServerReturnUnavailable", "default/closed shares the IP")
    wait_until_served_by(cluster, both, {owner(cluster, both)})
