"""The setting for a strict network, as the switch and a client see it. `-s` prints what each event has cost.

Three nodes also run the control plane, Traefik, DNS and two tiers of Pods. The node that fails announces the IPs, and leads
kube-controller-manager.
"""

# ruff: noqa: T201

import errno
import json
import os
import re
import socket
import time
from collections import Counter
from contextlib import contextmanager
from ipaddress import ip_address, summarize_address_range

import pytest
from scapy.layers.inet import IP
from scapy.layers.l2 import Ether

from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster import binaries, handle, images
from lab.harness import events, testbed
from lab.harness.client import clean_for_s
from lab.harness.connections import Connections
from lab.harness.site import apply_manifests, load_balancer
from lab.harness.testbed import RATE, TWO_TIERS, Testbed
from lab.network.topology import CLIENT, POD_NETWORK
from lab.observation import port_security
from lab.observation.port_security import Offence
from lab.paths import LabError
from lab.waiting import wait_for
from tests.cluster.clones import clone_for, next_build
from tests.support.downloads import CNI, KUBERNETES, PROXY_MODE
from tests.support.marks import long
from tests.support.programs import skip_if_missing
from tools.release.files import File

STRICT = ("recommended", "strict-network")
DIRECT = "direct-l2-local"
TARGETS = ("l2-local", "l2-cluster", TWO_TIERS, DIRECT)
POOL = list(summarize_address_range(ip_address("192.168.20.20"), ip_address("192.168.20.99")))
"""That of lab/cluster/web.yaml."""
OUTSIDE_IP = "203.0.113.10"
IDLE_S = 15
"""Several periods of the traces."""
POWER_CUT_S = 4.5
PAUSE_S = 1.5
OFF_S = 15
TIMEOUT_S = 3
"""For a request during a rollout, so that a busy machine alone fails none."""
RESET = os.strerror(errno.ECONNRESET)
RESETS_MAX = 2
"""For each Service and rollout. Its IP moves away and back, and each move resets a request that is under way."""


@pytest.fixture
def stacked_cluster(tmp_path_factory):
    if tuple(map(int, KUBERNETES.split("."))) < (1, 30):
        pytest.skip("ValidatingAdmissionPolicy needs Kubernetes 1.30")
    with skip_if_missing():
        binaries.traefik()
    options = {"version": KUBERNETES, "proxy_mode": PROXY_MODE, "stacked": True, "cni": CNI}
    with handle.running(tmp_path_factory.mktemp("strict"), **options) as cluster:
        yield cluster


class Phases:
    """The parts of the test, each of which lasts until the next begins."""

    def __init__(self):
        self._began_at = {}

    def begin(self, name):
        print(f"{time.strftime('%T')} {name}", flush=True)
        self._began_at[name] = time.monotonic()

    def names(self):
        return list(self._began_at)

    def at(self, moment):
        return [name for name, began_at in self._began_at.items() if began_at <= moment][-1]


def maintain(bed):
    with bed.traffic(TARGETS, clean_s=1), events.exclude(bed, bed.victim):
        wait_for(lambda: all(bed.victim not in nodes for nodes in bed.entry_nodes().values()), "the IPs to move")


def seconds_lost_in_a_power_cut(bed):
    """Return the loss of each Service until all have recovered. The node then boots again."""
    bed.wait_ready()
    bed.choose_victim()
    with bed.traffic(TARGETS, clean_s=1) as traffic, events.reboot(bed, bed.victim) as cut_at:
        wait_for(lambda: clean_for_s(traffic, cut_at) >= 5, "all requests to succeed")
        lost_s = {target: len(bed.client.failed(target, cut_at)) / RATE for target in TARGETS}
    print(f"    seconds lost: {lost_s}", flush=True)
    return lost_s


def reboot(bed):
    """The node's kube-proxy starts late, as with kubeadm."""
    with bed.traffic(TARGETS, clean_s=1), bed.cluster.hosts[bed.victim].own_uptime():
        with events.power_off(bed, bed.victim, kube_proxy_late_s=8):
            time.sleep(OFF_S)
        bed.wait_ready()
        wait_for(lambda: bed.on_usual_nodes(TARGETS), "the IPs to return")


def wait_for_rollout(bed):
    """Meanwhile the client keeps forgetting its neighbors, so that somebody must answer ARP for a node without a speaker."""

    def is_rolled_out():
        # Flushing an entry that is being resolved would fail the connections that wait for it.
        bed.ip(CLIENT, "neighbour flush all nud reachable nud stale nud delay nud probe")
        time.sleep(0.5)
        return bed.rolled_out(handle.NAMESPACE)

    wait_for(is_rolled_out, "the speakers' rollout", retry=CommandError)


@contextmanager
def counting_failures(bed, failures):
    """Add a list for each Service: why requests have failed within the context, or until the IPs are back on their nodes."""
    with bed.traffic(TARGETS, clean_s=1, timeout_s=TIMEOUT_S) as traffic:
        began_at = time.monotonic()
        yield
        wait_for(lambda: bed.on_usual_nodes(TARGETS), "the IPs to return")
        ended_at = time.monotonic()
        wait_for(lambda: clean_for_s(traffic, ended_at, TIMEOUT_S) >= 2, "all requests to succeed")
        for target in TARGETS:
            reasons = [attempt.detail for attempt in bed.client.failed(target, began_at)]
            attempts = [attempt for attempt in traffic[target] if attempt.start > began_at]
            longest_s = max(attempt.end - attempt.start for attempt in attempts)
            print(f"    {target}: {len(attempts)} requests, the longest took {longest_s:.2f} s, failed: {reasons}", flush=True)
            failures.append(reasons)


def broken_by_a_pause(bed):
    with bed.traffic(TARGETS, clean_s=1), Connections(bed.topology, bed.asked(TARGETS)) as held:
        held.confirm()
        with events.pause(bed, bed.victim) as silent_since:
            time.sleep(max(0, silent_since + PAUSE_S - time.monotonic()))
        print(f"    it lasted {time.monotonic() - silent_since:.2f} s", flush=True)
        time.sleep(5)  # A false alarm would have moved the IPs by now.
        held.confirm()
    print(f"    {len(held.broken())} of {len(held.all)} broke, the longest wait was {held.longest_wait_s():.1f} s", flush=True)
    return held.broken()


def nodes_with_forwarding_rules(cluster):
    return [node for node in cluster.nodes if "metallb" in cluster.run(node, "nft", "list", "tables", "netdev")]


def why_no_direct_return(cluster):
    warnings = cluster.items("/api/v1/events?fieldSelector=reason=DirectServerReturnUnavailable")
    return " ".join(event["message"] for event in warnings)


def is_leaked_by_flannel(frame, topology):
    """Return whether a frame has a TCP or UDP packet that another node's Pod sent to one of this node's Pods.

    After a boot, flannel's tunnel is up before the Pods' bridge exists, so the node routes such packets on to its gateway.
    A speaker sends none of them: it is no Pod, and reaches Pods only by ping.
    """
    packet = Ether(frame.frame)
    if IP not in packet or packet[IP].proto not in {socket.IPPROTO_TCP, socket.IPPROTO_UDP}:
        return False
    own_pods = topology.node(frame.node).pod_network
    return ip_address(packet[IP].src) in POD_NETWORK and ip_address(packet[IP].dst) in own_pods


@long
@pytest.mark.needs("tshark")
def test_no_node_sends_a_foreign_frame_and_outages_stay_short(stacked_cluster, tmp_path):
    cluster = stacked_cluster
    phases = Phases()
    failed_in_rollouts = []
    phases.begin("install")
    with port_security.capturing(cluster.topology, tmp_path):
        testbed.install(cluster, *STRICT)
        cluster.deploy_web()
        bed = Testbed(cluster, TARGETS)
        explanation = wait_for(lambda: why_no_direct_return(cluster), "the Event", retry=CommandError)

        phases.begin("pause")
        broken = broken_by_a_pause(bed)
        phases.begin("maintenance")
        maintain(bed)
        phases.begin("rollout")
        with counting_failures(bed, failed_in_rollouts):
            events.roll_out_speakers(bed)
            wait_for_rollout(bed)

        phases.begin("control")
        with counting_failures(bed, failed_in_rollouts):
            apply_manifests(cluster, "recommended")
            wait_for_rollout(bed)
            wait_for(lambda: nodes_with_forwarding_rules(cluster), "the rules of direct server return")
        with counting_failures(bed, failed_in_rollouts):  # Each node with an IP now has a stand-in once.
            events.roll_out_speakers(bed)
            wait_for_rollout(bed)
        with counting_failures(bed, failed_in_rollouts):
            apply_manifests(cluster, *STRICT)
            wait_for_rollout(bed)
            phases.begin("strict again")
            left_rules = nodes_with_forwarding_rules(cluster)

        phases.begin("power cut")
        lost_s = seconds_lost_in_a_power_cut(bed)
        phases.begin("reboot")
        reboot(bed)

    frames = list(port_security.inspect(cluster.topology, tmp_path, POOL))
    sent = Counter(phases.at(frame.at) for frame in frames)
    foreign = [frame for frame in frames if frame.offence]
    leaked = [frame for frame in foreign if is_leaked_by_flannel(frame, cluster.topology)]
    offences = Counter((phases.at(frame.at), frame.node, frame.offence) for frame in foreign if frame not in leaked)
    leaks = Counter(phases.at(frame.at) for frame in leaked)
    print(f"frames inspected: {dict(sent)}\noffences: {dict(offences)}\nleaked by flannel: {dict(leaks)}\ncaptures: {tmp_path}")
    in_control = {offence for phase, _, offence in offences if phase == "control"}

    assert sent.keys() == set(phases.names())
    assert in_control >= {Offence.SOURCE_IP, Offence.PROXY_ANSWER}
    assert {phase for phase, _, _ in offences} == {"control"}
    assert leaks.keys() <= {"power cut", "reboot"}
    assert "--strict-network" in explanation
    assert not broken
    for reasons in failed_in_rollouts:
        assert set(reasons) <= {RESET}
        assert len(reasons) <= RESETS_MAX
    assert not left_rules
    for target in ("l2-local", "l2-cluster", DIRECT):
        assert 0 < lost_s[target] <= POWER_CUT_S


def source_ips(cluster, folder):
    """Return each node with each source IP of its captured IPv4 packets.

    Those of the node and of its Pods are left out: the lab's bridge network has no overlay.
    """
    seen = set()
    for frame in port_security.inspect(cluster.topology, folder, POOL):
        packet = Ether(frame.frame)
        own_pods = cluster.topology.node(frame.node).pod_network
        if IP in packet and ip_address(packet[IP].src) not in own_pods:
            seen.add((frame.node, packet[IP].src))
    return seen


def ips_used_while_idle(cluster, folder):
    folder.mkdir()
    with port_security.capturing(cluster.topology, folder):
        time.sleep(IDLE_S)
    return source_ips(cluster, folder)


def wait_until_captured(cluster, folder):
    """Ask the Service until the capture has a new answer. dumpcap can lose its first and its last frames."""
    began_at = time.monotonic()

    def has_new_answer():
        cluster.curl(OUTSIDE_IP)
        packets = [Ether(sent.frame) for sent in port_security.inspect(cluster.topology, folder, POOL) if sent.at > began_at]
        return any(IP in packet and packet[IP].src == OUTSIDE_IP for packet in packets)

    wait_for(has_new_answer, "an answer in the capture", retry=LabError)


def ips_used_for_a_scan(cluster, folder):
    folder.mkdir()
    with port_security.capturing(cluster.topology, folder):
        wait_until_captured(cluster, folder)
        cluster.run(CLIENT, "bash", "-c", f"echo > /dev/udp/{OUTSIDE_IP}/123")
        assert not cluster.curl(OUTSIDE_IP, port=22)
        wait_until_captured(cluster, folder)
    return {source for _, source in source_ips(cluster, folder)}


def closed_ports_result(cluster):
    results = json.loads(cluster.lbctl("doctor", "--output=json").stdout)
    return next(result for result in results if result["claim"] == "strict nodes drop packets to closed ports")


@long
@pytest.mark.needs("tshark")
def test_idle_nodes_use_no_external_ip_and_doctors_remedy_stops_packets_to_closed_ports(tmp_path):
    with handle.running(tmp_path / "cluster", version=KUBERNETES, proxy_mode="nftables", nodes=2) as cluster:
        client_ip = str(cluster.topology.client.ip)
        cluster.set_gateway(present=True)
        cluster.run(CLIENT, "ip", "route", "add", OUTSIDE_IP, "dev", "eth0")  # It stands for the provider's router.
        testbed.install(cluster, "recommended")
        web_ip = cluster.deploy_web()
        in_control = ips_used_while_idle(cluster, tmp_path / "control")
        assert {node for node, source in in_control if source == web_ip} == set(cluster.nodes)

        testbed.install(cluster, *STRICT)
        cluster.apply(
            custom_resource("IPAddressPool", "outside", addresses=[f"{OUTSIDE_IP}/32"], autoAssign=False),
            custom_resource("L2Advertisement", "outside", ipAddressPools=["outside"]),
            load_balancer("outside", "web", {"metallb.io/loadBalancerIPs": OUTSIDE_IP}, ports=[{"port": 80}]),
        )
        wait_for(lambda: cluster.curl(OUTSIDE_IP), "an answer from outside the subnet")
        assert ips_used_while_idle(cluster, tmp_path / "idle") == set()

        assert ips_used_for_a_scan(cluster, tmp_path / "scan") == {OUTSIDE_IP, client_ip}
        (warning,) = closed_ports_result(cluster)["warnings"]
        (command,) = re.findall("`(.+?)`", warning["remedy"])
        for node in cluster.nodes:
            cluster.run(node, *command.split())
        assert ips_used_for_a_scan(cluster, tmp_path / "remedied") == {OUTSIDE_IP}
        assert closed_ports_result(cluster)["status"] == "OK"


def test_the_first_deployment_with_the_variable_sets_up_all_speakers(shared_cluster, empty_cluster, tmp_path):
    shared_cluster.require_admission_policies()
    clone = clone_for(empty_cluster, tmp_path / "clone")
    next_build(clone, images.current(), {"build": File(b"strict")})

    clone.deploy('NODES="n1 n2 n3" POOL=192.168.20.20-192.168.20.99 BUILDER=docker STRICT_NETWORK=1')

    results = json.loads(empty_cluster.lbctl("doctor", "--output=json").stdout)
    statuses = {result["claim"]: result["status"] for result in results}
    assert statuses["all speakers are set up for a strict network"] == "OK"
    assert empty_cluster.curl(empty_cluster.deploy_web())
