"""Connections to cluster IPs while a node is silent and no EndpointSlice changes, with real speakers and kube-proxy."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import product

import pytest

from lab.cluster.handle import Cluster
from lab.cluster.host import Service
from lab.harness import events, workloads
from lab.harness.server import PORT
from lab.harness.site import apply_manifests
from lab.network.setns import inside
from lab.network.topology import CONTROL_PLANE, IPTABLES, NFTABLES
from lab.waiting import TIMEOUT_S, wait_for
from tests.support.labs import running_lab
from tests.support.marks import long

pytestmark = [long, pytest.mark.needs("root", "nft", "conntrack")]

HERE = "n1"
VICTIM = "n3"
DNS_PORT = 53
TCP = socket.SOCK_STREAM
UDP = socket.SOCK_DGRAM
SAMPLES = 60
"""The chance that so many connections miss one of three Pods is below one in a billion."""


@pytest.fixture(scope="module", params=[IPTABLES, NFTABLES])
def site(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Each node has a Pod that answers with its node's name and the client's IP. No Service is a LoadBalancer."""
    with running_lab("cluster-ips", proxy_mode=request.param) as lab:
        apply_manifests(lab.handle)
        made = Cluster(lab.paths)
        daemon_set = workloads.workload("DaemonSet", workloads.container("echo"))
        made.user.apply_documents([daemon_set, a_service("echo"), a_service("cached")])
        for namespace in ("default", "metallb-system"):
            made.wait_for_pods(namespace)
        made.wait_until_healthy()
        yield made


def a_service(name: str) -> dict:
    ports = [{"name": kind.lower(), "protocol": kind, "port": DNS_PORT, "targetPort": PORT} for kind in ("TCP", "UDP")]
    spec = {"selector": {"app": "echo"}, "ipFamilyPolicy": "RequireDualStack", "ports": ports}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def cluster_ips(site: Cluster, name: str) -> list[str]:
    return site.user.get("Service", name, namespace="default")["spec"]["clusterIPs"]


def local_pod(site: Cluster) -> str:
    (pod,) = (pod for pod in site.pods("echo-") if pod["node"] == HERE)
    return f"/proc/{pod['pids']['echo']}/ns/net"


def new_socket(namespace: str, ip: str, kind: int, timeout_s: float = 0.9) -> socket.socket:
    with inside(namespace):
        made = socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, kind)
    made.settimeout(timeout_s)
    return made


def answers(namespace: str, ip: str, kind: int) -> set[str]:
    """Return the answers to many new connections; none if one fails."""
    lines = set()
    for _ in range(SAMPLES):
        with new_socket(namespace, ip, kind) as connection:
            try:
                connection.connect((ip, DNS_PORT))
                if kind == UDP:
                    connection.send(b"?")
                lines.add(connection.recv(99).decode())
            except OSError:
                return set()
    return lines


def answers_of_all_pods(namespace: str, ip: str, kind: int) -> set[str]:
    def attempt() -> set[str]:
        lines = answers(namespace, ip, kind)
        return lines if len(lines) == 3 else set()

    return wait_for(attempt, f"all Pods to answer for {ip}")


@contextmanager
def without_controller_manager(site: Cluster) -> Iterator[None]:
    manager = Service(site.hosts[CONTROL_PLANE], "kube-controller-manager")
    manager.pause()
    try:
        yield
    finally:
        manager.resume()


@contextmanager
def masquerade_all(site: Cluster) -> Iterator[None]:
    proxy = Service(site.hosts[HERE], "kube-proxy")
    script = proxy.host.disk / "services" / proxy.name
    usual = script.read_text()
    script.write_text(f"{usual.rstrip()} --masquerade-all\n")
    proxy.restart()
    try:
        yield
    finally:
        script.write_text(usual)
        proxy.restart()


def has_redirects(site: Cluster) -> bool:
    return "inet metallb-py\n" in site.execute(HERE, "nft", "list tables", check=True).stdout


def local_dns_cache(site: Cluster, ip: str) -> socket.socket:
    """Take a cluster IP's queries on the node, as NodeLocal DNSCache does: with a local address that conntrack ignores."""
    site.ip(HERE, f"address add {ip} dev lo")
    queries = f"chain queries {{ type filter hook prerouting priority raw; ip daddr {ip} udp dport {DNS_PORT} notrack; }}"
    site.execute(HERE, "nft", f"table ip cache {{ {queries}; }}", check=True)
    cache = new_socket(site.topology.netns(HERE), ip, UDP, TIMEOUT_S)
    cache.bind((ip, DNS_PORT))
    return cache


def test_new_connections_reach_the_live_pods_with_the_same_source_ip_and_a_local_dns_cache_is_left_alone(site: Cluster) -> None:
    pod = local_pod(site)
    paths = product((pod, site.topology.netns(HERE)), cluster_ips(site, "echo"), (TCP, UDP))
    by_kube_proxy = {path: answers_of_all_pods(*path) for path in paths}
    cached_ip, _ = cluster_ips(site, "cached")
    wait_for(lambda: not has_redirects(site), "a node without rules")

    with local_dns_cache(site, cached_ip) as cache, without_controller_manager(site), events.isolate(site, [VICTIM]):
        for path, before in by_kube_proxy.items():
            redirected = wait_for(partial(answers, *path), f"only answers for {path}")
            assert redirected == {line for line in before if not line.startswith(VICTIM)}

        assert f"{cached_ip} . udp" in site.execute(HERE, "nft", "list table inet metallb-py", check=True).stdout
        with new_socket(pod, cached_ip, UDP) as query:
            query.sendto(b"?", (cached_ip, DNS_PORT))
            assert cache.recv(1) == b"?"


def test_a_resolver_that_retries_from_the_same_port_reaches_a_live_pod(site: Cluster) -> None:
    pod = local_pod(site)

    def query(resolver: socket.socket) -> str:
        resolver.send(b"?")
        return resolver.recv(99).decode()

    def resolver_of_victim(ip: str) -> socket.socket | None:
        resolver = stack.enter_context(new_socket(pod, ip, UDP))
        resolver.connect((ip, DNS_PORT))
        return resolver if query(resolver).startswith(VICTIM) else None

    def retry_all() -> list[str]:
        for resolver in resolvers:  # An idle flow would expire by itself.
            resolver.send(b"?")
        return [resolver.recv(99).decode() for resolver in resolvers]

    with ExitStack() as stack:
        ips = cluster_ips(site, "echo")
        resolvers = [wait_for(partial(resolver_of_victim, ip), "a flow to the victim", retry=OSError) for ip in ips]
        with without_controller_manager(site), events.isolate(site, [VICTIM]):
            lines = wait_for(retry_all, "answers to the retries", retry=TimeoutError)
            assert not any(line.startswith(VICTIM) for line in lines)


@pytest.mark.parametrize("outage_s", [1.5, 5, 10])
def test_open_connections_survive_an_outage(site: Cluster, outage_s: float) -> None:
    pod = local_pod(site)
    with ExitStack() as stack:
        connections = []
        for ip in cluster_ips(site, "echo"):
            answers_of_all_pods(pod, ip, TCP)
            for _ in range(SAMPLES):
                connection = stack.enter_context(new_socket(pod, ip, TCP, TIMEOUT_S))
                connection.connect((ip, DNS_PORT))
                connections.append(connection)
        greetings = [connection.recv(99) for connection in connections]
        assert any(line.startswith(VICTIM.encode()) for line in greetings)

        with events.isolate(site, [VICTIM]):
            for connection in connections:
                connection.send(b"?")
            time.sleep(outage_s)
        assert [connection.recv(99) for connection in connections] == greetings


def test_nothing_is_redirected_if_kube_proxy_masquerades_all(site: Cluster) -> None:
    def has_reported() -> bool:
        return any("kube-proxy has masqueradeAll" in log.read_text() for log in site.paths.logs.glob("*speaker*"))

    with masquerade_all(site), events.isolate(site, [VICTIM]):
        wait_for(has_reported, "the speaker's warning")
        assert not has_redirects(site)
