"""The traffic-steering component on real Kubernetes, without fast failover. METALLB_LONG_TESTS=1 adds the slower faults."""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest
import yaml

from config.model import EXCLUDE_LABEL
from lab.clients.kubectl import CommandError
from lab.clients.traffic_runner import clean_for_s
from lab.cluster.handle import MANIFESTS, NAMESPACE, Cluster
from lab.faults import model as faults
from lab.waiting import wait_for
from speaker.steering.moves import GRACE_S
from tests.cluster.services import unbroken_connections
from tests.cluster.speakers import logs, replace_speakers
from tests.marks import long

COMPONENT = yaml.safe_load((MANIFESTS / "components/traffic-steering/kustomization.yaml").read_text())
PATCH = yaml.safe_load(COMPONENT["patches"][0]["patch"])
DROP_FORWARDING = "add table inet fault; add chain inet fault f { type filter hook forward priority -10; policy drop; }"


def assert_no_errors(cluster: Cluster) -> None:
    assert not [line for line in logs(cluster).splitlines() if '"level":"error"' in line and "steering" in line]


@contextmanager
def patched(cluster: Cluster, patch: list[Any]) -> Iterator[Cluster]:
    cluster.kubectl("patch", "daemonset/speaker", "-n", NAMESPACE, "--type=json", f"--patch={json.dumps(patch)}")
    replace_speakers(cluster)
    yield cluster
    cluster.heal()
    assert_no_errors(cluster)
    cluster.kubectl("rollout", "undo", "daemonset/speaker", "-n", NAMESPACE)
    replace_speakers(cluster)
    assert not any(rules(cluster, node) for node in cluster.nodes)


@pytest.fixture
def steering(cluster: Cluster) -> Iterator[Cluster]:
    with patched(cluster, PATCH):
        yield cluster


def rules(cluster: Cluster, node: str) -> str:
    return "".join(cluster.run(node, "nft", "list", "table", family, "metallb-py", check=False) for family in ("ip", "ip6"))


def events(cluster: Cluster, reason: str) -> str:
    return cluster.kubectl("get", "events", "--all-namespaces", f"--field-selector=reason={reason}")


def expose(cluster: Cluster, name: str, **spec: object) -> str:
    spec = {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80}], **spec}
    cluster.apply({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
    return cluster.external_ip(name)


def expose_ipv6(cluster: Cluster, **spec: object) -> str:
    metadata = {"name": "six", "namespace": NAMESPACE}
    head = {"apiVersion": "metallb.io/v1beta1", "metadata": metadata}
    cluster.apply(
        head | {"kind": "IPAddressPool", "spec": {"addresses": ["2001:db8:20::1000/120"]}},
        head | {"kind": "L2Advertisement", "spec": {"ipAddressPools": ["six"]}},
    )
    return expose(cluster, "six", ipFamilies=["IPv6"], **spec)


def owner(cluster: Cluster, ip: str, *, other_than: str = "") -> str:
    return wait_for(
        lambda: cluster.curl(ip) and (node := cluster.announcer(ip)) != other_than and node,
        f"an owner of {ip}",
        retry=CommandError,
    )


def wait_until_all_succeed(cluster: Cluster, ip: str) -> None:
    with cluster.traffic(ip, rate=40) as attempts:
        since = time.monotonic()
        wait_for(lambda: clean_for_s({ip: attempts}, since) >= 1, f"all connections to {ip} to succeed")


def wait_until_idle(cluster: Cluster) -> None:
    wait_for(lambda: not any(rules(cluster, node) for node in cluster.nodes), "the tables to go", retry=CommandError)


def test_moves_keep_connections_and_a_silent_nodes_endpoints_are_avoided_without_opening_source_ranges(
    steering: Cluster,
) -> None:
    cluster = steering
    ip, closed = cluster.external_ip("web"), expose(cluster, "closed", loadBalancerSourceRanges=["192.0.2.0/24"])
    first = owner(cluster, ip)
    with unbroken_connections(cluster, ip):
        assert "20 open connections" in cluster.lbctl("maintenance", "start", first).stdout
        interim = owner(cluster, ip, other_than=first)
        with unbroken_connections(cluster, ip):
            cluster.lbctl("maintenance", "stop", first)
            assert owner(cluster, ip, other_than=interim) == first
    assert "forwards 20 open connections" in wait_for(
        lambda: events(cluster, "ConnectionsForwarded"), "the Event", retry=CommandError
    )

    cluster.inject(faults.Loss(100, interim))
    wait_until_all_succeed(cluster, ip)
    assert "dnat" in rules(cluster, first)
    assert cluster.curl(closed) is None
    assert "default/closed: it has loadBalancerSourceRanges" in wait_for(
        lambda: events(cluster, "EndpointsAvoided"), "the Event", retry=CommandError
    )
    cluster.kill_container(first, "speaker")
    wait_for(lambda: "dnat" not in rules(cluster, first), "the killed speaker's rules to go", retry=CommandError)


@long
@pytest.mark.parametrize(("version", "policy"), [(4, "Local"), (6, "Cluster")])
def test_two_moves_in_a_row_and_their_return_keep_connections_under_strict_rp_filter(
    steering: Cluster, version: int, policy: str
) -> None:
    cluster = steering
    spec = {"externalTrafficPolicy": policy}
    ip = expose(cluster, "local", **spec) if version == 4 else expose_ipv6(cluster, **spec)
    with ExitStack() as stack:
        for node in cluster.nodes:
            cluster.run(node, "sysctl", "net.ipv4.conf.all.rp_filter=1")
            stack.callback(cluster.run, node, "sysctl", "net.ipv4.conf.all.rp_filter=0")
        owners = [owner(cluster, ip)]
        for _ in range(2):
            stack.enter_context(unbroken_connections(cluster, ip))
            cluster.lbctl("maintenance", "start", owners[-1])
            owners.append(owner(cluster, ip, other_than=owners[-1]))
        stack.enter_context(unbroken_connections(cluster, ip))
        wait_for(lambda: "20 open" in cluster.lbctl("maintenance", "start", owners[0]).stdout, "the first node's count")
        for node, successor in ((owners[1], owners[2]), (owners[0], owners[1])):
            cluster.lbctl("maintenance", "stop", node)
            assert owner(cluster, ip, other_than=successor) == node
            wait_until_all_succeed(cluster, ip)
    wait_until_idle(cluster)


@long
@pytest.mark.parametrize("kind", ["silence", "carrier", "speaker"])
def test_a_false_alarm_keeps_the_connections_through_both_owners(steering: Cluster, kind: str) -> None:
    cluster = steering
    ip = expose(cluster, "local", externalTrafficPolicy="Local")  # No connection depends on the other node's Pod.
    first = owner(cluster, ip)
    wait_until_idle(cluster)
    with unbroken_connections(cluster, ip):
        if kind == "speaker":
            cluster.service(first, "kubelet").pause()
            cluster.kill_container(first, "speaker")
        else:
            cluster.inject(faults.Loss(100, first) if kind == "silence" else faults.LinkDown(first))
        wait_for(lambda: cluster.announcer(ip) not in {first, None}, "another node to announce", retry=CommandError)
        interim = cluster.announcer(ip) or ""
        with unbroken_connections(cluster, ip):
            cluster.heal()
            cluster.service(first, "kubelet").resume()
            assert owner(cluster, ip, other_than=interim) == first
            wait_until_all_succeed(cluster, ip)
    wait_until_idle(cluster)


@long
@pytest.mark.parametrize("kind", ["switch reboot", "slow link"])
def test_forwarding_outlasts_a_fault_in_which_the_previous_owner_only_seems_dead(steering: Cluster, kind: str) -> None:
    cluster = steering
    ip = expose(cluster, "local", externalTrafficPolicy="Local")
    first = owner(cluster, ip)
    with unbroken_connections(cluster, ip):
        cluster.kubectl("label", "node", first, f"{EXCLUDE_LABEL}=")
        owner(cluster, ip, other_than=first)
        cluster.inject(faults.Loss(100) if kind == "switch reboot" else faults.Delay(300, first))
        time.sleep(3 * GRACE_S)  # The length of the fault.
        cluster.heal()
        wait_until_all_succeed(cluster, ip)
    cluster.kubectl("label", "node", first, f"{EXCLUDE_LABEL}-")


@long
def test_after_a_power_cut_without_an_api_server_clients_get_a_reset_and_new_connections_succeed(steering: Cluster) -> None:
    cluster = steering
    ips = cluster.external_ip("web"), expose_ipv6(cluster)
    victim = owner(cluster, ips[0])
    owner(cluster, ips[1])
    with pytest.raises(AssertionError, match="broke"), unbroken_connections(cluster, ips[0]):  # noqa: PT012
        cluster.inject(faults.ApiStop())
        cluster.inject(faults.Kill(victim))
        for ip in ips:
            wait_until_all_succeed(cluster, ip)
        wait_for(
            lambda: "dup to" not in rules(cluster, owner(cluster, ips[0])),
            "forwarding to the dead node to end",
            retry=CommandError,
        )
    cluster.heal()
    cluster.wait_nodes()
    cluster.wait_installed()


@long
def test_a_node_that_does_not_forward_is_avoided_until_the_speaker_hangs(steering: Cluster) -> None:
    cluster = steering
    ip = cluster.external_ip("web")
    first = owner(cluster, ip)
    wait_until_all_succeed(cluster, ip)
    cluster.run(first, "nft", DROP_FORWARDING)
    second = owner(cluster, ip, other_than=first)
    wait_until_all_succeed(cluster, ip)
    assert f"avoids the endpoints on {first}" in cluster.lbctl("explain", "svc/web").stdout
    (speaker,) = (pod["speaker"] for pod in cluster.hosts[second].pids().values() if "speaker" in pod)
    os.kill(speaker, signal.SIGSTOP)
    wait_for(lambda: "expires" not in rules(cluster, second), "the lease to expire", retry=CommandError)
    os.kill(speaker, signal.SIGCONT)
    cluster.run(first, "nft", "delete table inet fault")


@long
def test_without_the_capability_it_is_off_and_doctor_says_why(cluster: Cluster) -> None:
    with patched(cluster, PATCH[:1]):
        owner(cluster, cluster.external_ip("web"))
        assert "NET_ADMIN" in cluster.lbctl("doctor").stdout
        assert "NET_ADMIN" in wait_for(lambda: events(cluster, "TrafficSteeringUnavailable"), "the Event", retry=CommandError)
