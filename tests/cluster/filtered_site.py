"""The chart behind a switch that drops and counts foreign frames, in both IP families. `-s` prints what each event has cost.

Only with METALLB_LONG_TESTS=1 do delays count: on a busy machine, a false alarm can cost a packet at any time.
"""

# ruff: noqa: T201

import os
import socket
import time
from collections import Counter
from contextlib import contextmanager, suppress
from ipaddress import ip_address, ip_network

from config.rules import ROUTE_FAILOVER
from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness import events, workloads
from lab.harness.client import Client
from lab.harness.connections import Connections
from lab.harness.server import PORT
from lab.harness.site import load_balancer, usual_owner
from lab.harness.testbed import bgp_peer
from lab.harness.traffic import INTERVAL_S, Protocol, Target
from lab.network.setns import inside
from lab.network.topology import CLIENT
from lab.waiting import wait_for
from tests.cluster.steering import delete_untranslated_flows, wait_for_profile
from tests.support.marks import LONG
from tools.release.chart import CHART
from tools.release.product import product

VICTIM = "n1"
ON_LINK = (ip_network("192.168.20.64/26"), ip_network("2001:db8:20::1000/120"))
OFF_LINK = (ip_network("203.0.113.0/24"), ip_network("2001:db8:200::/120"))
"""Outside the nodes' subnets, so that a node would route a packet to a closed port on to its gateway."""
POOLS = (*ON_LINK, *OFF_LINK)
SINGLE = "single"
"""The Service whose only Pod is on the victim. No other node can serve it while the victim's speaker restarts."""
AFTERMATH_S = 3
POWER_CUT_MAX_S = 1.0


class FilteredSite(Cluster):
    """Dual-stack Services in layer 2 mode, which the victim announces. `faults` has all that a test objects to."""

    shared = ("local", "cluster")
    """The Services that have a Pod on every node."""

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

    def expose(self, name, app, policy, pools, *, annotations=None, labels=None):
        def is_suitable(ip):
            is_taken = any(ip in ips for ips in self.ips.values())
            return not is_taken and usual_owner(ip, self.nodes) == VICTIM

        self.ips[name] = tuple(next(filter(is_suitable, map(str, pool.hosts()))) for pool in pools)
        annotations = (annotations or self.annotations) | {"metallb.io/loadBalancerIPs": ",".join(self.ips[name])}
        ports = [{"name": protocol.lower(), "port": PORT, "protocol": protocol} for protocol in ("TCP", "UDP")]
        spec = {"ports": ports, "ipFamilyPolicy": "RequireDualStack", "externalTrafficPolicy": policy}
        service = load_balancer(name, app, annotations, **spec)
        service["metadata"]["labels"] = labels or {}
        self.cluster.apply(service)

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
        return [ip for name in self.shared for ip in self.ips[name]]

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
    def measure(self, event, *, lost_s=0.0, may_break=False, names=None):
        """Count what the body costs. `lost_s` is the limit for TCP; if it is 0, UDP may lose nothing either."""
        targets = list(self.targets(names or self.shared))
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


def echo_container(name, pre_stop_s=0):
    container = workloads.container(name, answer="{NODE} {started}", pre_stop_s=pre_stop_s)
    return container | {"image": product().image, "resources": {"requests": {"cpu": "50m"}}}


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
