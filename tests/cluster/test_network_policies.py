"""A site as people run it, on a real CNI: Traefik, two tiers, CoreDNS and default-deny NetworkPolicies."""

import itertools
import os
import socket
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress

import pytest

from lab.cluster import stacked
from lab.cluster.cni import VXLAN_MTU
from lab.cluster.handle import INGRESS_MANIFEST
from lab.harness import events, policies, workloads
from lab.harness.client import Client, clean_for_s
from lab.harness.site import load_balancer, usual_owner
from lab.harness.testbed import TWO_TIERS, Testbed
from lab.network.setns import inside
from lab.network.topology import API_PORT, CLIENT, Cni
from lab.waiting import TIMEOUT_S, wait_for
from tests.support.downloads import CNI
from tests.support.marks import recommended
from tools.release.product import product

pytestmark = [recommended, pytest.mark.skipif(CNI is Cni.BRIDGE, reason="the bridge network enforces no NetworkPolicy")]

ALLOWED = (TWO_TIERS,)
REQUEST_TIMEOUT_S = 3
REQUEST_EVERY_S = 0.3
"""Each request passes four Pods. On a busy machine, the usual rate would starve the speakers."""
PORT = 7000
"""No other app has it, so an outdated endpoint answers nobody."""
ECHO_SERVER = f"""
import socket, socketserver, sys, time

def is_isolated():
    try:
        socket.create_connection((sys.argv[1], {API_PORT}), 1).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False

class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(1 << 16):
            self.request.sendall(data)

while not is_isolated():
    time.sleep(0.2)
socketserver.ThreadingTCPServer(("", {PORT}), Echo).serve_forever()
"""
"""kube-router isolates a new Pod only a moment after its start, with any load balancer. So this one waits for that."""


@pytest.fixture
def site(cluster):
    """The testbed, and an app `echo` that no policy admits anybody to, with a `Cluster` and a `Local` Service."""
    bed = Testbed(cluster, ALLOWED)
    bed.deny_by_default()
    container = {
        "name": "echo",
        "image": product().image,
        "command": ["python3", "-IS", "-c", ECHO_SERVER, str(cluster.topology.control_plane.ip)],
        "resources": {"requests": {"cpu": "100m"}},
        "readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 2, "timeoutSeconds": 10},
    }
    cluster.apply(
        workloads.workload("DaemonSet", container, grace_period_s=1),
        policies.allow_out("frontend", PORT),
        load_balancer("echo-cluster", "echo", {}, ports=[{"port": PORT}]),
        load_balancer("echo-local", "echo", {}, ports=[{"port": PORT}], externalTrafficPolicy="Local"),
    )
    bed.wait_ready()
    yield bed
    cluster.kubectl("delete", "--filename", INGRESS_MANIFEST)
    cluster.kubectl("delete", "networkpolicies,daemonsets,ingresses", "--all")


@contextmanager
def connecting(paths):
    """Try again and again to connect on each path: a network namespace and an IP.

    Yield the attempts and the successes by path.
    """
    attempts = Counter()
    successes = Counter()
    over = threading.Event()

    def connect(name, namespace, ip):
        while not over.wait(0.1):
            with inside(namespace):
                connection = socket.socket()
            with connection, suppress(OSError):
                attempts[name] += 1
                connection.settimeout(0.5)
                connection.connect((ip, PORT))
                successes[name] += 1

    threads = [threading.Thread(target=connect, args=(name, *path)) for name, path in paths.items()]
    for thread in threads:
        thread.start()
    try:
        yield attempts, successes
    finally:
        over.set()
        for thread in threads:
            thread.join()


def paths_to_echo(site, victim):
    """Return the paths from the client, and from a Pod of a surviving node. The speakers redirect all of them."""
    cluster = site.cluster
    client = cluster.topology.netns(CLIENT)
    frontend = next(pod for pod in cluster.pods("frontend-") if pod["node"] != victim)
    pod = f"/proc/{frontend['pids']['frontend']}/ns/net"
    return {
        "client to Cluster": (client, cluster.external_ip("echo-cluster")),
        "client to Local": (client, cluster.external_ip("echo-local")),
        "Pod to cluster IP": (pod, cluster.get("service/echo-cluster")["spec"]["clusterIP"]),
        "Pod to the victim's Pod": (pod, stacked.pod_ips(cluster, "echo")[victim]),
    }


def announcer_of(cluster, ip):
    """Return the IP's usual owner once it answers ARP, although no connection to the IP succeeds.

    After a boot in an earlier test, or a false alarm, another node stands in for a while. The IP would not return to that one.
    """
    usual = usual_owner(ip, cluster.nodes)

    def resolve():
        cluster.ip(CLIENT, f"neighbour flush to {ip}")
        cluster.curl(ip, PORT)
        return cluster.announcer(ip)

    wait_for(lambda: resolve() == usual, f"{usual} to announce {ip}")
    return usual


def test_forbidden_connections_stay_forbidden_through_a_move_a_failover_and_a_reboot(site):
    cluster = site.cluster
    forbidden_ip = cluster.external_ip("echo-cluster")
    victim = announcer_of(cluster, forbidden_ip)
    paths = paths_to_echo(site, victim)

    with Client(cluster.topology) as client, connecting(paths) as (attempts, successes):
        client.start(*site.asked(ALLOWED), every_s=REQUEST_EVERY_S, limit_s=REQUEST_TIMEOUT_S)
        traffic = {name: client.by_name[name] for name in ALLOWED}

        def wait_until_served(by_victim):
            wait_for(lambda: (cluster.announcer(forbidden_ip) == victim) == by_victim, "the IP to move")
            since = time.monotonic()
            before = attempts.copy()
            wait_for(lambda: clean_for_s(traffic, since, REQUEST_TIMEOUT_S) >= 3, "the allowed connections to succeed")
            assert all(attempts[name] > before[name] for name in paths)

        wait_until_served(by_victim=True)
        with events.exclude(cluster, victim):
            wait_until_served(by_victim=False)
        wait_until_served(by_victim=True)
        assert not successes, "in a move"

        with events.reboot(cluster, victim):
            wait_until_served(by_victim=False)
            assert not successes, "in a failover"
        site.wait_ready()
        wait_until_served(by_victim=True)
        assert not successes, "after a boot"

    cluster.apply(policies.allow_in("echo", PORT))
    with connecting(paths_to_echo(site, victim)) as (_, successes):
        wait_for(lambda: successes.keys() == paths.keys(), "the same connections to succeed once a policy allows them")


def test_large_transfers_survive_a_move_and_its_return(site):
    cluster = site.cluster
    if CNI is Cni.FLANNEL:
        assert f"mtu {VXLAN_MTU} " in cluster.run(cluster.nodes[0], "ip", "link", "show", "flannel.1")
    cluster.apply(policies.allow_in("echo", PORT))
    ip = cluster.external_ip("echo-cluster")
    first = announcer_of(cluster, ip)
    node_port = cluster.get("service/echo-cluster")["spec"]["ports"][0]["nodePort"]

    def connect(address=(ip, PORT)):
        with inside(cluster.topology.netns(CLIENT)):
            return socket.create_connection(address, TIMEOUT_S)

    def every_node_admits():
        """Each node's kube-proxy and policy controller catch up at their own time."""
        for node, _ in itertools.product(cluster.topology.nodes, range(20)):
            connect((str(node.ip), node_port)).close()
        return True

    def echo_blocks(count):
        for connection, _ in itertools.product(connections, range(count)):
            block = os.urandom(1 << 16)
            connection.sendall(block)
            with connection.makefile("rb") as answer:
                assert answer.read(len(block)) == block

    def transfer_until_moved(to_first):
        def has_moved():
            echo_blocks(1)
            return (cluster.announcer(ip) == first) == to_first

        wait_for(has_moved, "the IP to move")
        echo_blocks(16)

    wait_for(every_node_admits, "the new policy", retry=OSError)
    # With 24, some lead through the tunnel to another node's Pod, and some do not.
    with ExitStack() as opened:
        connections = [opened.enter_context(connect()) for _ in range(24)]
        with events.exclude(cluster, first):
            transfer_until_moved(to_first=False)
            connections += [opened.enter_context(connect()) for _ in range(8)]
        transfer_until_moved(to_first=True)
