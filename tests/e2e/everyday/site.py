"""A lab with the set-ups in it, and the measurement of an event there."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from ipaddress import ip_network
from typing import Final

from lab.clients.kubectl import CommandError
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness import events
from lab.harness.client import Client
from lab.harness.traffic import PATIENT_LIMIT_S
from lab.network import netns
from lab.network.topology import CLIENT
from lab.observation import daemons
from lab.paths import Paths
from lab.waiting import wait_for
from speaker.decide.election import elect
from tests.e2e.everyday import oracle
from tests.e2e.everyday.oracle import Cell, Event
from tests.support.losses import objects
from tests.support.losses.setups import DIRECT_MODES, IP_USERS, MAIL, MODES, WORKLOADS, IpUsers, Mode, Setup, Workload

VICTIM: Final = "n1"
"""The node that events happen to. It has the single Pod, and wins every layer 2 election."""
OTHER: Final = "n2"
SLOW_S: Final = 6
"""A node waits a second longer for its kube-proxy, and then attracts traffic anyway."""
_CONNTRACK_TIMEOUTS: Final = {
    "net/netfilter/nf_conntrack_udp_timeout": f"{PATIENT_LIMIT_S:.0f}",
    "net/netfilter/nf_conntrack_tcp_timeout_close": "1",
}
"""kube-proxy reads all conntrack entries at every change, and the client makes hundreds a second."""


class EverydaySite(Cluster):
    """The Services of some modes, in a lab that has metallb-py. `violations` collects the oracle's findings."""

    def __init__(self, paths: Paths, modes: Sequence[Mode], ip_users: IpUsers = IP_USERS, *, recommended: bool) -> None:
        super().__init__(paths)
        self.modes = modes
        self.recommended = recommended
        self.violations: list[str] = []
        self._periods: list[tuple[Event, float, float]] = []
        self.ips: dict[Setup, list[str]] = {}
        for mode in modes:
            for (policy, workloads), ips in zip(ip_users, self._free_ips(mode), strict=False):
                for workload in workloads:
                    self.ips[Setup(mode, policy, workload, workloads)] = ips

    def networks(self, mode: Mode) -> list[str]:
        """Return the pool of a mode, IPv4 first."""
        if mode.peer is not None:
            number = (*MODES, *DIRECT_MODES).index(mode)
            return [f"10.200.{number}.0/24", f"2001:db8:200:{number}::/120"]
        number = [other for other in MODES if other.peer is None].index(mode) + 1
        return [f"192.168.20.{64 * number}/26", f"2001:db8:20::{number}000/120"]

    def _free_ips(self, mode: Mode) -> Iterator[list[str]]:
        hosts = [ip_network(network).hosts() for network in self.networks(mode)]
        for ips in zip(*hosts, strict=False):
            if elect(ips[0], self.nodes, {})[0] == VICTIM:
                yield [str(ip) for ip in ips]

    def build(self) -> None:
        """Start the routers and the Pods, and create the Services."""
        for node in self.nodes:
            asyncio.run(netns.set_sysctls(self.topology.netns(node), _CONNTRACK_TIMEOUTS))
        peers = {mode.peer for mode in self.modes if mode.peer}
        self.set_routers(objects.routers(self.topology, peers))
        self.user.apply_documents(objects.workload(workload, VICTIM) for workload in WORKLOADS)
        configuration = []
        for mode in self.modes:
            configuration += objects.configuration(self.topology, mode, self.networks(mode))
            if mode.peer:
                self._route_client(self.networks(mode), mode.peer.router)
        self.wait_for_pods(SYSTEM)
        self.configure(configuration)
        self.user.apply_documents(objects.service(setup, ips) for setup, ips in self.ips.items())

    def _route_client(self, networks: Sequence[str], router: str) -> None:
        for network in networks:
            gateway = objects.address_of(self.topology.machine(router), ip_network(network).version)
            self.ip(CLIENT, f"route replace {network} via {gateway}")

    def slow_changes(self) -> Counter[str]:
        """Return for each node how often a Pod's change took more than SLOW_S to reach kube-proxy's rules."""
        slow = Counter[str]()
        for node in self.nodes:
            metrics = self.execute(node, "curl", "-sS", "--noproxy", "*", "http://127.0.0.1:10249/metrics", check=True).stdout
            within = Counter[str]()
            for limit, count in re.findall(r'network_programming_duration_seconds_bucket.*le="(.+)"\} (\d+)', metrics):
                within[limit] += int(count)
            slow[node] = within["+Inf"] - within[str(SLOW_S)]
        return slow

    def nodes_of(self, workload: Workload) -> list[str]:
        """Return the node of each Pod, also of terminating ones. It asks the API server, because pods() lags behind it."""
        pods = self.user.list("Pod", namespace="default", query=f"labelSelector=app={workload.name}")
        return [pod["spec"].get("nodeName", "") for pod in pods]

    def update(self, workload: Workload, node: str = VICTIM) -> None:
        """Make a rolling update, and wait until the old Pods are gone. A single Pod goes to `node`."""
        events.update(self, workload.name, node)
        self.wait_for_pods()

    def wait_until_settled(self) -> None:
        """Wait until nothing more will move: all nodes are healthy, and traffic takes its usual paths."""
        wait_for(self.nodes_usable, "the nodes", retry=CommandError)
        self.wait_for_pods(SYSTEM)
        self.wait_for_pods()
        self.wait_until_healthy()
        wait_for(self._check_routes, "the usual routes", retry=AssertionError)
        wait_for(self._check_owners, "the usual layer 2 owners", retry=AssertionError)
        wait_for(self._check_shares, "the usual shares", retry=AssertionError)

    def _check_routes(self) -> bool:
        assert self.missing_sessions() == []
        next_hops = self.next_hops(ip for _, ip in self.addresses(routed=True))
        for setup, ip in self.addresses(routed=True):
            expected = 1 if setup.needs_one_node else len(self.nodes)
            assert len(next_hops[ip]) == expected, f"{setup.name} has the next hops {next_hops[ip]} for {ip}"
        return True

    def _check_owners(self) -> bool:
        entries = json.loads(self.execute(CLIENT, "ip", "-json", "neighbour").stdout)
        owners = {entry["dst"]: self.owner_by_mac(entry.get("lladdr")) for entry in entries}
        single_pods_node = self.nodes_of(MAIL)[0]
        for setup, ip in self.addresses(routed=False):
            expected = single_pods_node if setup.needs_one_node else VICTIM
            assert owners.get(ip) == expected, f"the client sends {ip} of {setup.name} to {owners.get(ip)}"
        return True

    def _check_shares(self) -> bool:
        statuses = asyncio.run(daemons.statuses(self.paths))
        single_pods_nodes = self.nodes_of(MAIL)
        for setup, ip in self.addresses(routed=True):
            if setup.mode in DIRECT_MODES:
                servers = single_pods_nodes if setup.needs_one_node else self.nodes
                assert daemons.shared_by(statuses, ip, servers), f"{servers} do not hold the shares of {ip} of {setup.name}"
        return True

    def addresses(self, *, routed: bool) -> list[tuple[Setup, str]]:
        """Return every IP of the BGP Services, or of the layer 2 Services."""
        setups = [setup for setup in self.ips if bool(setup.mode.peer) == routed]
        return [(setup, ip) for setup in setups for ip in self.ips[setup]]

    @contextmanager
    def traffic(self) -> Iterator[None]:
        """Send requests within the context, which begins when all Services answer. Afterwards, judge the events in it."""
        if self.nodes_of(MAIL) != [VICTIM]:
            self.update(MAIL)
        self._periods.clear()
        try:
            with Client(self.topology) as self._client:
                self._client.start_patiently(objects.targets(self.ips))
                self.wait_until_settled()
                self._client.wait_until_steady()
                yield
                self._client.finish()
        finally:
            self.violations = [violation for period in self._periods for violation in self._judge(*period)]

    @contextmanager
    def during(self, event: Event) -> Iterator[None]:
        """Attribute failures to an event, from now until the Services that must recover by themselves have done so."""
        began_at = time.monotonic()
        try:
            yield
            self._client.wait_until_steady([setup.name for setup in self.ips if self.must_recover(event, setup)])
        finally:
            self._periods.append((event, began_at, time.monotonic()))

    def must_recover(self, event: Event, setup: Setup) -> bool:
        return oracle.must_recover(Cell(event, setup, self.recommended))

    def _judge(self, event: Event, began_at: float, ended_at: float) -> list[str]:
        """Print every outage of an event, and return those that the oracle rejects."""
        outages = {setup: oracle.Outage.of(self._client, setup, began_at, ended_at) for setup in self.ips}
        total = sum(outage.requests for outage in outages.values())
        sys.stdout.write(f"\n{event}: {total} requests in {ended_at - began_at:.0f} s from monotonic time {began_at:.2f}\n")
        violations = []
        for setup, outage in outages.items():
            objection = oracle.objection(
                Cell(event, setup, self.recommended), outage, outages[setup.unshared()], ended_at - began_at
            )
            if outage.failed:
                sys.stdout.write(f"  {setup.name}: {outage}: {objection or 'allowed'}\n")
            if objection:
                violations.append(f"{event}, {setup.name}: {outage}: {objection}")
        return violations
