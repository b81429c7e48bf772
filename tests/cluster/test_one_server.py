"""The only server, which also runs Pods, reboots. The benchmark `outage` has the timings. `-s` shows what the clients saw."""

# ruff: noqa: T201

import os
import re
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from ipaddress import ip_address

import pytest

from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster import binaries, images, stacked, with_containers
from lab.harness import events, two_tiers, workloads
from lab.harness.client import clean_for_s
from lab.harness.site import apply_manifests
from lab.harness.testbed import TWO_TIERS, Testbed, address_pool
from lab.network.setns import inside
from lab.network.topology import Cni
from lab.waiting import wait_for
from tests.cluster.cpu import prefer_pods
from tests.support.downloads import CNI, KUBERNETES, PROXY_MODE
from tests.support.marks import long
from tests.support.programs import skip_if_missing

SERVER = "n1"
AGENTS = ("n2", "n3")
TIMEOUT_S = 3
"""For a request. So a busy machine fails none, but one whose SYN is repeated also passes."""
OFF_S = 10
API_SERVER_LATE_S = 25
"""The host answers for so long without any Pod. If its share of the requests returned then, they would lose over 8 s."""
LOST_MAX_S = 4
NEWCOMER = "newcomer"
LEASES = "lib/cni/networks/pods"


@pytest.fixture
def cluster(tmp_path_factory):
    """A cluster of its own with one server, two agents and the recommended install."""
    if tuple(map(int, KUBERNETES.split("."))) < (1, 30):
        pytest.skip("ValidatingAdmissionPolicy needs Kubernetes 1.30")
    state = tmp_path_factory.mktemp("one-server")
    with skip_if_missing():
        binaries.traefik()
        cluster = with_containers.up(
            state, version=KUBERNETES, proxy_mode=PROXY_MODE, one_server=True, owner=os.getpid(), cni=CNI
        )
    try:
        prefer_pods(cluster)
        apply_manifests(cluster)
        layer2 = (address_pool("default"), custom_resource("L2Advertisement", "default"))
        wait_for(lambda: cluster.apply(*layer2), "the webhook to accept the pool", retry=CommandError)
        yield cluster
    finally:
        cluster.down()


def reboot_server(bed):
    """Return when the API server starts."""
    cluster = bed.cluster
    with cluster.component(SERVER, "kube-apiserver").disabled():
        with cluster.hosts[SERVER].own_uptime(), events.power_off(cluster, SERVER):
            time.sleep(OFF_S)
        time.sleep(API_SERVER_LATE_S)


def wait_until_agents_know(cluster, traefiks, pod_ip):
    """Wait until Traefik and kube-proxy on both agents have a Pod."""
    dump = ("nft", "list", "table", "ip", "kube-proxy") if PROXY_MODE == "nftables" else ("iptables-save", "--table=nat")

    def knows(agent):
        in_kube_proxy = pod_ip in re.findall(r"[\d.]+", cluster.run(agent, *dump))
        return in_kube_proxy and pod_ip in stacked.traefik_servers(cluster, agent, traefiks[agent])

    wait_for(lambda: all(map(knows, AGENTS)), f"the agents to learn of {pod_ip}", retry=CommandError)


def test_a_reboot_of_the_only_server_costs_little_behind_traefik_with_two_tiers_and_dns(cluster):
    bed = Testbed(cluster, ["ingress", TWO_TIERS])
    traefiks = stacked.pod_ips(cluster, "ingress")

    with bed.traffic(bed.ips, clean_s=1, timeout_s=TIMEOUT_S) as traffic:
        began_at = time.monotonic()
        reboot_server(bed)
        bed.wait_ready()
        for app in ("backend", "frontend"):
            wait_until_agents_know(cluster, traefiks, stacked.pod_ips(cluster, app)[SERVER])
        wait_for(lambda: bed.on_usual_nodes(traffic), "the IPs to return")
        returned_at = time.monotonic()
        wait_for(lambda: clean_for_s(traffic, returned_at, TIMEOUT_S) >= 3, "all requests to succeed")

    lost_s = {target: bed.client.losses(target, began_at).lost_s for target in traffic}
    for target in traffic:
        failures = Counter((int(attempt.start - began_at), attempt.detail) for attempt in bed.client.failed(target, began_at))
        print(f"{target}: {lost_s[target]} s lost; failures by second: {dict(failures)}")
    assert max(lost_s.values()) <= LOST_MAX_S


def add_newcomer(cluster):
    """Add a workload for the server, as yet without a Pod. Its Ingress has an entry point to itself."""
    container = {"name": NEWCOMER, "image": images.WEB, "resources": {"requests": {"cpu": "50m"}}}
    deployment = workloads.workload("Deployment", container)
    deployment["spec"]["replicas"] = 0
    deployment["spec"]["template"]["spec"]["nodeName"] = SERVER
    cluster.apply(deployment)
    cluster.kubectl("expose", f"deployment/{NEWCOMER}", "--port=80")
    entry_point = "traefik.ingress.kubernetes.io/router.entrypoints=tiers"
    cluster.kubectl("create", "ingress", NEWCOMER, f"--rule=/*={NEWCOMER}:80", f"--annotation={entry_point}")


def leased_ips(cluster):
    """Return the IPs that host-local has given to the server's Pods."""
    return {lease.name for lease in (cluster.hosts[SERVER].disk / LEASES).glob("*.*.*.*")}


def wait_until_replaced(cluster, old_ips):
    """Wait until all of the server's Pods have new IPs, so that none of them takes the next one."""

    def are_replaced():
        ips = leased_ips(cluster)
        return ips.isdisjoint(old_ips) and len(ips) == len(old_ips)

    wait_for(are_replaced, "the server's Pods to get new IPs")


def start_newcomer_with(cluster, pod_ip):
    """Start its Pod with a free IP. host-local takes the one after that which it gave out last."""
    (cluster.hosts[SERVER].disk / LEASES / "last_reserved_ip.0").write_text(str(ip_address(pod_ip) - 1))
    cluster.kubectl("scale", f"deployment/{NEWCOMER}", "--replicas=1")


def answering_workload(netns, ip, port):
    """Return the workload that answers a request from a network namespace, or None."""
    with closing(HTTPConnection(ip, port, timeout=1)) as connection:
        try:
            with inside(netns):
                connection.connect()
            connection.request("GET", "/")
            response = connection.getresponse()
            body = response.read().decode()
        except OSError, HTTPException:
            return None
    return body.partition("-")[0] if response.status == 200 else None


@contextmanager
def asking(paths):
    """Send requests on each path within the context; yield the workloads that have answered on each."""
    answers = {name: [] for name in paths}
    over = threading.Event()

    def ask(name):
        while not over.wait(0.1):
            answers[name].append(answering_workload(*paths[name]))

    with ThreadPoolExecutor(len(paths)) as threads:
        askers = [threads.submit(ask, name) for name in paths]
        try:
            yield answers
        finally:
            over.set()
    for asker in askers:
        asker.result()


@long
@pytest.mark.skipif(CNI is Cni.BRIDGE, reason="the bridge network forgets its leases in a boot")
def test_no_other_workload_answers_for_a_pod_that_reuses_a_lost_pods_ip(cluster):
    bed = Testbed(cluster, ["ingress"])
    add_newcomer(cluster)
    with bed.traffic(bed.ips, clean_s=1, timeout_s=TIMEOUT_S):
        lost_ip = stacked.pod_ips(cluster, "backend")[SERVER]
    cluster_ip = cluster.get(f"service/{NEWCOMER}")["spec"]["clusterIP"]
    # Only the connections of Pods such as Traefik are redirected by Pod IP, so the requests come from there.
    traefiks = {pod["node"]: f"/proc/{pod['pids']['traefik']}/ns/net" for pod in cluster.pods("ingress-")}
    by_service = {}
    by_pod_ip = {}
    for agent in AGENTS:
        by_service[f"cluster IP from {agent}"] = (traefiks[agent], cluster_ip, 80)
        by_service[f"Traefik on {agent}"] = (traefiks[agent], "127.0.0.1", two_tiers.ENTRY_PORT)
        by_pod_ip[f"Pod IP from {agent}"] = (traefiks[agent], lost_ip, 80)

    old_ips = leased_ips(cluster)
    reboot_server(bed)
    wait_until_replaced(cluster, old_ips)
    for path in by_pod_ip.values():
        assert answering_workload(*path) == "backend", "the redirect was not kept"

    with asking(by_service) as service_answers:
        start_newcomer_with(cluster, lost_ip)
        # Nobody can mean the new Pod by its IP before the API server shows that.
        assert wait_for(lambda: stacked.pod_ips(cluster, NEWCOMER), "the new Pod") == {SERVER: lost_ip}
        with asking(by_pod_ip) as pod_answers:
            answers = service_answers | pod_answers
            wait_for(lambda: all(seen.count(NEWCOMER) >= 50 for seen in answers.values()), "the new Pod's answers")

    counts = {path: Counter(seen) for path, seen in answers.items()}
    print(counts)
    assert not {path: count for path, count in counts.items() if count.keys() - {NEWCOMER, None}}
