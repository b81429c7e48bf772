"""Route failover with real routers, the default hold time and no BFD. `-s` prints what each event has cost.

Two routers peer with every node, and each has a `Local` and a `Cluster` Service. So one event measures four set-ups.
"""

# ruff: noqa: T201

import asyncio
import os
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import ip_network

import pytest

from config.rules import ROUTE_FAILOVER
from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness import events, workloads
from lab.harness.client import Client
from lab.harness.connections import Connections
from lab.harness.server import PORT
from lab.harness.site import load_balancer
from lab.harness.traffic import Protocol, Target
from lab.network.topology import CLIENT
from lab.routers import fabric
from lab.routers.model import Bfd, Kind, Neighbor, Router
from lab.waiting import wait_for
from tests.cluster.steering import wait_for_profile
from tests.support.marks import long, recommended
from tools.release.product import product

pytestmark = pytest.mark.needs("vtysh", "bird")

APP = "echo"
EVERY_S = 0.05
FAST_S = 1.5
SLOW_S = 4.5
CLIENT_IPS = [f"192.168.20.{host}" for host in range(200, 223)]
"""UDP is shared out by the client's IP, so one client would lose all or nothing. A prime number makes each ask all."""
PAUSE_S = 1.5
OFF_S = 12
AFTERMATH_S = 5
"""For how long after an event its losses are counted."""
PRE_STOP_S = 5


@dataclass(frozen=True)
class Setup:
    """A router. With `more`, it also has Services for IPv6 and UDP."""

    kind: Kind
    ecmp: bool
    ibgp: bool = False
    bfd: bool = False
    more: bool = False

    def __str__(self):
        return f"{self.kind}-{'ecmp' if self.ecmp else 'single'}{'-ibgp' * self.ibgp}{'-bfd' * self.bfd}"


class RoutedSite(Cluster):
    """Each router has a pool of its own, to which it is the client's gateway."""

    def __init__(self, cluster, setups):
        super().__init__(cluster.paths)
        self.setups = dict(zip(self.topology.routers, setups, strict=True))
        self.targets = []
        self.failed_limits = []
        self._router_of = {}

    def start(self):
        for ip in CLIENT_IPS:
            self.ip(CLIENT, f"address replace {ip}/24 dev eth0")
        self.set_routers([self._router(machine, setup) for machine, setup in self.setups.items()])
        container = workloads.container(APP, answer="{NODE} {started}", pre_stop_s=PRE_STOP_S)
        container |= {"image": product().image, "resources": {"requests": {"cpu": "50m"}}}
        self.apply(workloads.workload("DaemonSet", container, grace_period_s=PRE_STOP_S + 2))
        for number, (machine, setup) in enumerate(self.setups.items()):
            self._add_pool(number, machine, setup)
        self.wait_until_calm()

    def stop(self):
        self.kubectl("delete", f"daemonset/{APP}")
        for ip in CLIENT_IPS:
            self.ip(CLIENT, f"address delete {ip}/24 dev eth0")
        for number in range(len(self.setups)):
            for prefix in prefixes(number):
                self.ip(CLIENT, f"route del {prefix}")

    def _router(self, machine, setup):
        # A slow BFD, because a busy machine alone would end sessions otherwise.
        bfd = Bfd(interval_ms=300) if setup.bfd else None
        neighbors = []
        for node in self.topology.nodes:
            options = {"asn": fabric.SPEAKER_AS, "graceful_restart_s": 120, "bfd": bfd}
            neighbors.append(Neighbor(name=node.name, address=str(node.ip), **options))
        paths = len(neighbors) if setup.ecmp else 1
        more = f"router bgp {asn_of(setup)}\n{ONE_PATH}" if setup.kind is Kind.FRR and not setup.ecmp else ""
        return Router(
            kind=setup.kind, asn=asn_of(setup), router_id=str(machine.ip), neighbors=tuple(neighbors), paths=paths, more=more
        )

    def _add_pool(self, number, machine, setup):
        name = machine.name
        peer = {"myASN": fabric.SPEAKER_AS, "peerASN": asn_of(setup), "peerAddress": str(machine.ip)}
        peer |= {"enableGracefulRestart": True, "dualStackAddressFamily": True}
        if setup.bfd:
            peer["bfdProfile"] = "default-timers"
            self.configure([custom_resource("BFDProfile", "default-timers")])
        advertisement = custom_resource("BGPAdvertisement", name, ipAddressPools=[name], peers=[name])
        advertisement["metadata"]["annotations"] = {ROUTE_FAILOVER: "true"}
        pool = custom_resource("IPAddressPool", name, addresses=prefixes(number), autoAssign=False)
        self.configure([pool, advertisement, custom_resource("BGPPeer", name, "v1beta2", **peer)])
        self.hash_by_headers(name)
        for prefix, gateway in zip(prefixes(number), (machine.ip, machine.ip6), strict=True):
            self.ip(CLIENT, f"route replace {prefix} via {gateway}")

        first = ip_network(prefixes(number)[0]).network_address
        services = [("local", "Local", str(first + 1), "TCP"), ("cluster", "Cluster", str(first + 2), "TCP")]
        if setup.more:
            services.append(("local-ipv6", "Local", f"2001:db8:20{number}::1", "TCP"))
            services.append(("local-udp", "Local", str(first + 3), "UDP"))
        for suffix, policy, ip, protocol in services:
            target = Target(f"{setup}-{suffix}", (ip,), 80, (Protocol[protocol],))
            spec = {"externalTrafficPolicy": policy, "ipFamilies": ["IPv6" if ":" in ip else "IPv4"]}
            spec["ports"] = [{"port": 80, "targetPort": PORT, "protocol": protocol}]
            self.apply(load_balancer(target.name, APP, {"metallb.io/loadBalancerIPs": ip}, **spec))
            self.targets.append(target)
            self._router_of[target.name] = machine

    def annotate(self, change):
        self.kubectl("annotate", "bgpadvertisements", "--all", "-n", SYSTEM, f"{ROUTE_FAILOVER}{change}")

    def statuses(self):
        return asyncio.run(self.speaker_statuses()).values()

    def entry_nodes(self, target):
        hops = self.next_hops(target.ips)[target.ips[0]]
        return {node.name for node in self.topology.nodes if {str(node.ip), str(node.ip6)} & set(hops)}

    def victim(self):
        """Return the node of the router with one path."""
        single = next(target for target in self.targets if "single" in target.name)
        (node,) = self.entry_nodes(single)
        return node

    def wait_until_calm(self):
        """Wait until all speakers send one MED, no node is in its preempt delay, and the routers use all that they can."""

        def is_calm():
            statuses = self.statuses()
            meds = {(status["bgp"]["route_failover"] or {}).get("med") for status in statuses}
            assert len(statuses) == len(self.nodes)
            assert len(meds) == 1, meds
            assert None not in meds
            for status in statuses:
                assert all(peer["up"] for peer in status["bgp"]["peers"].values())
                assert not any(health["preempt_delay"] or health["faults"] for health in status["health"].values())
            for target in self.targets:
                is_ecmp = self.setups[self._router_of[target.name]].ecmp
                assert len(self.entry_nodes(target)) == (len(self.nodes) if is_ecmp else 1), target
            return True

        self.wait_nodes()
        self.wait_for_pods(SYSTEM)
        self.wait_for_pods()
        wait_for(is_calm, "a calm cluster", retry=(AssertionError, CommandError))

    def wait_for_shares(self):
        def are_divided():
            shares = [status["direct_server_return"]["shares"] for status in self.statuses()]
            return all(len(own.get(target.ips[0], ())) == len(self.nodes) for own in shares for target in self.targets)

        wait_for(are_divided, "shares on all nodes")
        wait_for_profile(self, "subsecond")

    @contextmanager
    def measure(self, event, *, lost_s, excused=lambda _: False, only="", timeout_s=1):
        """Count what the body costs. `excused` says which connections may break; the limits are for targets with `only`."""
        with Client(self.topology) as client:
            client.start(*self.targets, every_s=EVERY_S, limit_s=timeout_s, sources=CLIENT_IPS)
            client.wait_until_steady()
            with Connections(self.topology, self.targets, count=18, every_s=0.5, reopen=False, give_up_s=20) as held:
                held.confirm()
                assert len(held.open()) == len(held.all)
                began_at = time.monotonic()
                yield
                time.sleep(AFTERMATH_S)
                held.confirm()
            for target in self.targets:
                lost = client.losses(target.name, began_at).lost_s
                broken = held.broken(target.name)
                avoidable = [connection for connection in broken if not excused(connection)]
                result = f"{event}: {target.name}: lost {lost:.2f} s, broke {len(broken)} of 18, {len(avoidable)} avoidably"
                print(
                    f"{result}, longest wait {held.longest_wait_s(target.name):.1f} s, load {os.getloadavg()[0]:.0f}",
                    flush=True,
                )
                if only in target.name and (lost > lost_s or avoidable):
                    self.failed_limits.append(result)


ONE_PATH = "address-family ipv4 unicast\nmaximum-paths 1\nexit\naddress-family ipv6 unicast\nmaximum-paths 1\nexit\nexit"


def asn_of(setup):
    return fabric.SPEAKER_AS if setup.ibgp else fabric.ROUTER_AS


def prefixes(number):
    return [f"203.0.113.{128 * number}/25", f"2001:db8:20{number}::/120"]


@contextmanager
def routed_site(cluster, *setups):
    site = RoutedSite(cluster, setups)
    site.start()
    yield site
    site.stop()
    assert site.failed_limits == []


def through(node):
    """Return a test for the connections that a node's death must break. With `Cluster`, the client cannot tell them."""
    return lambda connection: connection.first_answer.startswith(node) or "cluster" in connection.target.name


def any_connection(_connection):
    return True


def cut_power(site, lost_s, *, has_shares=True, only=""):
    """Cut the power of a node, and measure its boot apart."""
    victim = site.victim()
    with ExitStack() as outage:
        with site.measure("power cut", lost_s=lost_s, excused=through(victim) if has_shares else any_connection, only=only):
            outage.enter_context(events.reboot(site, victim))
            time.sleep(OFF_S)
        if not has_shares:
            return
        with site.measure("boot", lost_s=lost_s):
            outage.close()
            site.wait_until_calm()


def update_pods(site):
    """Replace all Pods. A connection may end only when its own Pod stops, which is PRE_STOP_S after its deletion."""
    deleted_at = {}

    def is_done():
        for pod in site.pods(f"{APP}-"):
            if pod["terminating"]:
                deleted_at.setdefault(pod["node"], time.monotonic())
        return deleted_at.keys() == set(site.nodes) and site.has_settled_pods()

    def ended_with_its_pod(connection):
        node, _ = connection.first_answer.split()
        return connection.failed_at > deleted_at[node] + PRE_STOP_S / 2

    with site.measure("rolling update", lost_s=0, excused=ended_with_its_pod, timeout_s=3):
        events.update(site, APP)
        wait_for(is_done, "the new Pods", retry=CommandError)


def pause(site, only=""):
    with site.measure("pause", lost_s=PAUSE_S + 1, only=only), events.pause(site, site.victim()):
        time.sleep(PAUSE_S)


@recommended
def test_routers_without_bfd_leave_a_dead_node_long_before_the_hold_time(cluster):
    with routed_site(cluster, Setup(Kind.FRR, ecmp=True), Setup(Kind.BIRD, ecmp=False)) as site:
        victim = site.victim()
        survivors = set(site.nodes) - {victim}
        with events.reboot(site, victim):
            wait_for(lambda: all(site.entry_nodes(target) <= survivors for target in site.targets), "new routes", timeout_s=30)
            for router in fabric.running(site.topology).values():
                assert router.sessions()[victim], "the hold time has ended"
            with Client(site.topology) as client:
                client.start(*site.targets, every_s=EVERY_S)
                client.wait_until_steady()
        cluster.wait_nodes()


@long
@recommended
@pytest.mark.parametrize(
    "setups",
    [
        (Setup(Kind.FRR, ecmp=True, more=True), Setup(Kind.BIRD, ecmp=False)),
        (Setup(Kind.FRR, ecmp=False), Setup(Kind.BIRD, ecmp=True)),
    ],
    ids=["frr-ecmp", "bird-ecmp"],
)
def test_a_dead_node_costs_a_second_and_planned_work_breaks_nothing(cluster, setups):
    with routed_site(cluster, *setups) as site:
        site.wait_for_shares()
        cut_power(site, FAST_S)

        site.wait_for_shares()
        victim = site.victim()
        with site.measure("reboot", lost_s=FAST_S, excused=through(victim)):
            with events.power_off(site, victim):
                time.sleep(OFF_S)
            site.wait_until_calm()

        update_pods(site)
        with site.measure("maintenance", lost_s=0, timeout_s=3), events.maintain(site, site.victim()):
            time.sleep(5)
        with site.measure("speaker rollout", lost_s=0, timeout_s=3):
            events.roll_out_speakers(site)
            time.sleep(1)
            site.wait_until_calm()
        site.wait_for_shares()
        pause(site)


@long
@recommended
def test_ibgp_and_a_router_with_bfd_beside_it_and_a_change_of_the_annotation(cluster):
    with routed_site(cluster, Setup(Kind.FRR, ecmp=True, bfd=True), Setup(Kind.BIRD, ecmp=False, ibgp=True)) as site:
        site.wait_for_shares()
        with site.measure("annotation removed", lost_s=0, excused=any_connection, timeout_s=3):
            site.annotate("-")
        with site.measure("annotation added", lost_s=0, timeout_s=3):
            site.annotate("=true")
            site.wait_until_calm()
        site.wait_for_shares()
        cut_power(site, FAST_S)


@long
def test_without_forwarding_a_pause_breaks_nothing_and_a_dead_node_costs_the_slow_verdict(cluster):
    with routed_site(cluster, Setup(Kind.FRR, ecmp=True), Setup(Kind.BIRD, ecmp=False)) as site:
        pause(site)
        cut_power(site, SLOW_S, has_shares=False, only="local")
        site.wait_until_calm()
