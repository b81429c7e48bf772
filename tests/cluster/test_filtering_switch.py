"""The chart behind a switch that drops and counts foreign frames, in both IP families. `-s` prints what each event has cost.

Only with METALLB_LONG_TESTS=1 do delays count: on a busy machine, a false alarm can cost a packet at any time.
"""

# ruff: noqa: T201

import os
import socket
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import ip_address, ip_network

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptDstLLAddr, ICMPv6NDOptSrcLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether

from config.rules import ROUTE_FAILOVER
from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness import events, workloads
from lab.harness.client import Client
from lab.harness.connections import Connections
from lab.harness.filtering_switch import filtering
from lab.harness.server import PORT
from lab.harness.site import load_balancer, usual_owner
from lab.harness.testbed import bgp_peer
from lab.harness.traffic import INTERVAL_S, Protocol, Target
from lab.network.setns import inside
from lab.network.topology import CLIENT
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.steering.forwarding.lap.ips import SETTLE_S
from tests.cluster.gateways import change_default_routes, default_routes
from tests.cluster.steering import delete_untranslated_flows, wait_for_profile
from tests.support.marks import LONG, long
from tools.release.chart import CHART
from tools.release.product import product

VICTIM = "n1"
ON_LINK = (ip_network("192.168.20.64/26"), ip_network("2001:db8:20::1000/120"))
OFF_LINK = (ip_network("203.0.113.0/24"), ip_network("2001:db8:200::/120"))
"""Outside the nodes' subnets, so that a node would route a packet to a closed port on to its gateway."""
POOLS = (*ON_LINK, *OFF_LINK)
SINGLE = "single"
"""The Service whose only Pod is on the victim. No other node can serve it while the victim's speaker restarts."""
CLOSED_PORTS = range(100, 110)
IDLE_S = 10
PAUSE_S = 1.5
OFF_S = 8
AFTERMATH_S = 3
POWER_CUT_MAX_S = 1.0


class FilteredSite(Cluster):
    """Dual-stack Services in layer 2 mode, which the victim announces. `faults` has all that a test objects to."""

    def __init__(self, cluster, switch, *, forwards=True, annotations=None):
        super().__init__(cluster.paths)
        self.cluster = cluster
        self.switch = switch
        self.forwards = forwards
        self.annotations = annotations or {}
        self.ips = {}
        self.faults = []

    def install(self, *values):
        self.cluster.helm("install", "metallb", CHART, f"--namespace={SYSTEM}", "--create-namespace", *values)
        everywhere = workloads.workload("DaemonSet", echo_container("echo"), grace_period_s=1)
        single = workloads.workload("Deployment", echo_container(SINGLE), grace_period_s=1)
        single["spec"]["template"]["spec"]["nodeName"] = VICTIM
        self.cluster.apply(everywhere, single)
        self.cluster.wait_installed()
        self.wait_for_pods()
        self.configure([custom_resource("IPAddressPool", "all", addresses=[str(pool) for pool in POOLS])])
        self.advertise()
        self.wait_until_calm()
        for ip in self.shared_ips():
            delete_untranslated_flows(self.cluster, VICTIM, ip)
        self.inspect("install")

    def advertise(self):
        self.configure([custom_resource("L2Advertisement", "all")])
        for pool in OFF_LINK:
            self.ip(CLIENT, f"route replace {pool} dev eth0")  # It stands for a provider's router.
        self.expose("local", "echo", "Local", OFF_LINK)
        self.expose("cluster", "echo", "Cluster", ON_LINK)
        self.expose(SINGLE, SINGLE, "Local", ON_LINK)

    def expose(self, name, app, policy, pools):
        def is_suitable(ip):
            is_taken = any(ip in ips for ips in self.ips.values())
            return not is_taken and usual_owner(ip, self.nodes) == VICTIM

        self.ips[name] = tuple(next(filter(is_suitable, map(str, pool.hosts()))) for pool in pools)
        annotations = self.annotations | {"metallb.io/loadBalancerIPs": ",".join(self.ips[name])}
        ports = [{"name": protocol.lower(), "port": PORT, "protocol": protocol} for protocol in ("TCP", "UDP")]
        spec = {"ports": ports, "ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": policy}
        self.cluster.apply(load_balancer(name, app, annotations, **spec))

    def remove(self):
        self.cluster.kubectl("delete", "daemonset/echo")
        for pool in OFF_LINK:
            self.ip(CLIENT, f"route delete {pool}")

    def targets(self, names):
        for name in names:
            for ip in self.ips[name]:
                yield Target(f"{name}, TCP, IPv{ip_address(ip).version}", (ip,), PORT, (Protocol.TCP,))
            yield Target(f"{name}, UDP", self.ips[name], PORT, (Protocol.UDP,))

    def shared_ips(self):
        return self.ips["local"] + self.ips["cluster"]

    def enters_at_victim(self, ip):
        with inside(self.topology.netns(CLIENT)), suppress(OSError):
            socket.create_connection((ip, PORT), timeout=1).close()
        return self.cluster.announcer(ip) == VICTIM

    def wait_until_calm(self):
        wait_for(lambda: all(map(self.enters_at_victim, self.shared_ips())), f"the traffic to enter at {VICTIM}")

    def wait_for_fast_detection(self):
        if self.forwards:
            wait_for_profile(self.cluster, "subsecond")

    def inspect(self, event, is_excused=lambda _: False):
        frames = self.switch.take()
        print(f"{time.strftime('%T')} {event}: {frames.total()} foreign frames, load {os.getloadavg()[0]:.0f}", flush=True)
        for frame, count in frames.most_common(20):
            print(f"    {count} from {frame.sender}: {frame.summary}")
        offending = [frame for frame in frames if not is_excused(frame)]
        if offending:
            self.faults.append(f"{event}: foreign frames, such as {offending[0]}")

    @contextmanager
    def measure(self, event, *, lost_s=0.0, may_break=False, names=("local", "cluster")):
        """Count what the body costs. `lost_s` is the limit for TCP; if it is 0, UDP may lose nothing either."""
        targets = list(self.targets(names))
        with Client(self.topology) as client:
            client.start_patiently(targets)
            client.wait_until_steady()
            with Connections(self.topology, targets, count=5, every_s=0.5, reopen=False, give_up_s=20) as held:
                held.confirm()
                assert len(held.open()) == len(held.all)
                began_at = time.monotonic()
                yield
                time.sleep(AFTERMATH_S)
                if not may_break:
                    held.confirm()
            client.finish()
        self.inspect(event)
        for target in targets:
            failed = [attempt for attempt in client.failed(target.name) if attempt.start > began_at]
            lost = round(len(failed) * INTERVAL_S, 1)
            broken = Counter(connection.failure for connection in held.broken(target.name))
            reasons = [(round(attempt.start - began_at, 1), attempt.detail) for attempt in failed]
            result = f"{event}: {target.name}: lost {lost:.1f} s {reasons[:3]}, broke {dict(broken)}"
            if lost or broken:
                print(f"    {result}", flush=True)
            is_tcp = Protocol.TCP in target.protocols
            is_planned = lost_s == 0
            has_failed = is_planned and is_tcp and any(attempt.detail != "SYN repeated" for attempt in failed)
            is_slow = LONG and lost > lost_s and (is_planned or is_tcp)
            has_broken = broken and not may_break
            if self.forwards and (has_failed or is_slow or has_broken):
                self.faults.append(result)


class RoutedSite(FilteredSite):
    """The Services use BGP with route failover. The router has ECMP and no BFD."""

    def peer(self):
        self.cluster.start_bird(graceful_restart_s=120)
        advertisement = custom_resource("BGPAdvertisement", "all")
        advertisement["metadata"]["annotations"] = {ROUTE_FAILOVER: "true"}
        self.configure([bgp_peer(self.cluster, enableGracefulRestart=True, dualStackAddressFamily=True), advertisement])

    def advertise(self):
        self.peer()
        router = self.topology.routers[0]
        for pool, gateway in zip(OFF_LINK, (router.ip, router.ip6), strict=True):
            self.ip(CLIENT, f"route replace {pool} via {gateway}")
        self.expose("local", "echo", "Local", OFF_LINK)
        self.expose("cluster", "echo", "Cluster", OFF_LINK)
        self.expose(SINGLE, SINGLE, "Local", OFF_LINK)

    def enters_at_victim(self, ip):
        victim = self.topology.node(VICTIM)
        return bool({str(victim.ip), str(victim.ip6)} & set(self.next_hops([ip])[ip]))

    def wait_until_calm(self):
        wait_for(self.all_send_one_med, "route failover on all nodes")
        super().wait_until_calm()


class PlainBgpSite(RoutedSite):
    """MetalLB's plain BGP configuration, without any annotation or graceful restart."""

    def peer(self):
        self.cluster.start_bird()
        self.configure([bgp_peer(self.cluster, dualStackAddressFamily=True), custom_resource("BGPAdvertisement", "all")])

    def wait_until_calm(self):
        def is_routed_to_all():
            return all(len(hops) == len(self.nodes) for hops in self.next_hops(self.shared_ips()).values())

        wait_for(is_routed_to_all, "routes from all nodes")


def echo_container(name):
    container = workloads.container(name, answer="{NODE} {started}", pre_stop_s=0)
    return container | {"image": product().image, "resources": {"requests": {"cpu": "50m"}}}


def scan(site):
    """Send a SYN and a datagram to closed ports of each IP, and a ping."""
    with inside(site.topology.netns(CLIENT)):
        for ip in site.shared_ips():
            is_ipv6 = ip_address(ip).version == 6
            family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
            for port in CLOSED_PORTS:
                with socket.socket(family, socket.SOCK_STREAM) as stream, socket.socket(family, socket.SOCK_DGRAM) as datagrams:
                    stream.setblocking(False)
                    stream.connect_ex((ip, port))
                    datagrams.sendto(b"?", (ip, port))
            with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_ICMPV6 if is_ipv6 else socket.IPPROTO_ICMP) as pings:
                pings.sendto(bytes.fromhex("8000000000000000" if is_ipv6 else "0800f7ff00000000"), (ip, 0))
    time.sleep(AFTERMATH_S)
    client = site.topology.client
    scanned = tuple(f"{source} > {ip}:" for source in (client.ip, client.ip6) for ip in site.shared_ips())
    site.inspect("port scan", lambda frame: not site.forwards and frame.summary.startswith(scanned))


def maintain(site):
    with site.measure("maintenance"):
        with events.maintain(site, VICTIM):
            wait_for(lambda: not any(map(site.enters_at_victim, site.shared_ips())), "the IPs to move")
            time.sleep(AFTERMATH_S)
        site.wait_until_calm()


def roll_out(site, names=None):
    """Meanwhile the client keeps forgetting its neighbors, so that somebody must answer ARP and NDP at all times."""

    def is_rolled_out():
        # Flushing an entry that is being resolved would fail the connections that wait for it.
        site.ip(CLIENT, "neighbour flush all nud reachable nud stale nud delay nud probe")
        time.sleep(0.5)
        return site.has_settled_pods(SYSTEM)

    (daemon_set,) = site.user.list("DaemonSet", namespace=SYSTEM)
    with site.measure("rollout", names=names or site.ips):
        events.update(site, daemon_set["metadata"]["name"], namespace=SYSTEM)
        wait_for(is_rolled_out, "the speakers' rollout", retry=CommandError)
        site.wait_until_calm()


def pause(site):
    site.wait_for_fast_detection()
    with site.measure("pause", lost_s=PAUSE_S + 1):
        with events.pause(site, VICTIM) as silent_since:
            time.sleep(max(0, silent_since + PAUSE_S - time.monotonic()))
        site.wait_until_calm()


def cut_power_and_boot(site):
    site.wait_for_fast_detection()
    with ExitStack() as outage:
        with site.measure("power cut", lost_s=POWER_CUT_MAX_S, may_break=True):
            outage.enter_context(events.reboot(site, VICTIM))
            time.sleep(OFF_S - AFTERMATH_S)
        with site.measure("boot", lost_s=POWER_CUT_MAX_S):
            outage.close()
            change_default_routes(site, VICTIM, "replace")
            site.cluster.wait_nodes()
            site.cluster.wait_installed()
            site.wait_for_pods()
            site.wait_until_calm()


def play_all_events(site):
    with site.measure("idle", names=site.ips):
        time.sleep(IDLE_S - AFTERMATH_S)
    scan(site)
    maintain(site)
    roll_out(site)
    cut_power_and_boot(site)
    pause(site)  # Last, because detection is slow for a minute after a false alarm.
    site.remove()


@pytest.fixture
def switch(shared_cluster, empty_cluster):
    shared_cluster.require_admission_policies()
    with default_routes(empty_cluster), filtering(empty_cluster, POOLS) as switch:
        yield switch


def forged_frames(node, other):
    ethernet = Ether(src=node.mac, dst="ff:ff:ff:ff:ff:ff")
    ipv6 = IPv6(src=str(node.ip6), dst="ff02::1")
    pool_ip, pool_ip6 = (str(pool[1]) for pool in ON_LINK)
    return [
        Ether(src=other.mac, dst=other.mac) / IP(src=str(node.ip), dst=str(other.ip)) / UDP(),
        ethernet / IP(src=str(other.ip), dst=pool_ip) / UDP(),
        ethernet / IPv6(src=str(other.ip6), dst=pool_ip6) / UDP(),
        ethernet / ARP(op="is-at", hwsrc=other.mac, psrc=pool_ip, pdst=pool_ip),
        ethernet / ARP(op="is-at", hwsrc=node.mac, psrc=str(other.ip), pdst=str(other.ip)),
        ethernet / ipv6 / ICMPv6ND_NA(tgt=pool_ip6) / ICMPv6NDOptDstLLAddr(lladdr=other.mac),
        ethernet / ipv6 / ICMPv6ND_NA(tgt=str(other.ip6)) / ICMPv6NDOptDstLLAddr(lladdr=node.mac),
        ethernet / ipv6 / ICMPv6ND_NS(tgt=pool_ip6) / ICMPv6NDOptSrcLLAddr(lladdr=other.mac),
    ]


def assert_catches_forged_frames(cluster, switch):
    node, other, *_ = cluster.topology.nodes
    with inside(cluster.topology.netns(node.name)), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as link:
        link.bind(("eth0", 0))
        for frame in forged_frames(node, other):
            link.send(bytes(frame))
            assert wait_for(switch.take, f"the switch to drop {frame.summary()}", timeout_s=30).total() == 1


def test_the_default_install_sends_no_foreign_frame_and_planned_work_breaks_nothing(empty_cluster, switch):
    assert_catches_forged_frames(empty_cluster, switch)
    site = FilteredSite(empty_cluster, switch)
    site.install()
    play_all_events(site)
    assert site.faults == []


@long
def test_direct_server_return_sends_no_foreign_frame(empty_cluster, switch):
    site = FilteredSite(empty_cluster, switch, annotations={DIRECT_RETURN: "true"})
    site.install()

    def is_served_by_all_nodes():
        with Connections(site.topology, [next(site.targets(["local"]))], count=40, reopen=False) as new:
            new.confirm()
        return {connection.first_answer.partition(" ")[0] for connection in new.all} == set(site.nodes)

    wait_for(is_served_by_all_nodes, "shares on all nodes")
    play_all_events(site)
    assert site.faults == []


@long
@pytest.mark.needs("bird")
def test_route_failover_sends_no_foreign_frame(empty_cluster, switch):
    site = RoutedSite(empty_cluster, switch)
    site.install()
    play_all_events(site)
    assert site.faults == []


@pytest.mark.needs("bird")
def test_with_plain_bgp_maintenance_and_a_rollout_break_nothing(empty_cluster, switch):
    site = PlainBgpSite(empty_cluster, switch)
    site.install()
    if LONG:
        time.sleep(SETTLE_S)  # New UDP flows then stay where they arrive, until the speakers see a change.
    maintain(site)
    if LONG:
        time.sleep(SETTLE_S)
    roll_out(site, names=("local", "cluster"))  # The only Pod's route goes with its speaker.
    site.remove()
    assert site.faults == []


@long
def test_without_the_permissions_only_packets_to_closed_ports_are_foreign(empty_cluster, switch):
    site = FilteredSite(empty_cluster, switch, forwards=False)
    site.install("--set=recommended.enabled=false")
    play_all_events(site)
    assert site.faults == []
