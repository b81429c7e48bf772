"""A lab with the recommended install and one router, in which every Service exists with and without the annotation."""

from __future__ import annotations

import asyncio
import itertools
import sys
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any, Final

from lab.clients.kubectl import custom_resource
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness import events
from lab.harness.client import Client
from lab.harness.connections import Connection
from lab.harness.site import apply_manifests
from lab.network.topology import CONTROL_PLANE
from lab.paths import Paths
from lab.routers import fabric
from lab.routers.model import Kind
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.steering.forwarding.lap import rules
from tests.e2e.ecmp import network
from tests.e2e.ecmp.flows import open_flows
from tests.e2e.ecmp.losses import OFF, ON, Loss, Losses
from tests.e2e.everyday.oracle import Outage
from tests.support.losses import objects
from tests.support.losses.setups import DNS, HOLD_TIME_S, WEB, IpUsers, Setup

VICTIM: Final = "n1"
"""The node that events happen to."""
OTHERS: Final = ("n2", "n3")
ALL: Final = (VICTIM, *OTHERS)
OWN_IPS: Final[IpUsers] = (("Local", (WEB,)), ("Cluster", (WEB,)))
SHARED_IP: Final[IpUsers] = (("Local", (DNS, WEB)),)
"""Fast failover treats the DNS Pods like those of a TCP Service, because they have no lasting UDP flows."""


class EcmpSite(Cluster):
    """Call build() first. `gateways` has the router's addresses in each rack."""

    def __init__(self, paths: Paths, ip_users: IpUsers) -> None:
        super().__init__(paths)
        self.gateways = [self.topology.machine(network.ROUTER)]
        self.ips: dict[Setup, list[str]] = {}
        for number, ((policy, workloads), mode) in enumerate(itertools.product(ip_users, (ON, OFF)), start=1):
            for workload in workloads:
                self.ips[Setup(mode, policy, workload, workloads)] = [str(pool[number]) for pool in network.POOL.values()]
        self.annotated = [setup for setup in self.ips if setup.mode == ON]

    def build(self, *, router: Kind = Kind.BIRD, two_racks: bool = False) -> None:
        """Set up the network, install metallb-py, and wait until all Services answer."""
        network.put_clients_behind_router(self)
        if two_racks:
            self.gateways.append(network.move_last_node_to_second_rack(self))
        apply_manifests(self)
        self.set_routers(fabric.configurations(self.topology, kinds=[router], hold_time_s=HOLD_TIME_S))
        workloads = {setup.workload for setup in self.ips}
        self.user.apply_documents(objects.workload(workload, VICTIM, pre_stop_s=0) for workload in workloads)
        self.wait_for_pods(SYSTEM)
        self.configure(list(self._configuration()))
        self.user.apply_documents(itertools.starmap(objects.service, self.ips.items()))
        self.wait_for_routes(ALL)
        self.wait_for_answers()

    def _configuration(self) -> Iterator[objects.Document]:
        yield custom_resource("IPAddressPool", "routed", addresses=[str(pool) for pool in network.POOL.values()])
        yield custom_resource("BGPAdvertisement", "routed")
        for number, gateway in enumerate(self.gateways):
            rack = [node.name for node in self.topology.nodes if node.ip in gateway.address.network]
            yield custom_resource(
                "BGPPeer",
                f"rack-{number}",
                "v1beta2",
                myASN=fabric.SPEAKER_AS,
                peerASN=fabric.ROUTER_AS,
                peerAddress=str(gateway.ip),
                dualStackAddressFamily=True,
                nodeSelectors=[{"matchLabels": {"kubernetes.io/hostname": name}} for name in rack],
            )

    # Actions

    def start_maintenance(self) -> None:
        self.lbctl("maintenance", "start", VICTIM, "--timeout=180", check=True)
        self.wait_for_routes(OTHERS)

    def stop_maintenance(self) -> None:
        self.lbctl("maintenance", "stop", VICTIM, check=True)
        self.wait_for_routes(ALL)

    def replace_speaker(self) -> None:
        """Delete the victim's speaker Pod, and wait for the routes of the new one."""
        events.replace_speaker(self, VICTIM)
        wait_for(lambda: VICTIM in self.statuses(), "the new speaker")
        self.wait_for_routes(ALL)

    def expire_forwarding_rules(self, node: str) -> None:
        """End the leases of any rules that a former speaker has left on a node, instead of waiting for that."""
        tables = self.run(node, "nft", "list tables").splitlines()
        for family in ("ip", "ip6"):
            table = f"{family} {rules.NAME}"
            if f"table {table}" in tables:
                self.run(node, "nft", f"flush set {table} lease; flush set {table} short_lease")

    def annotate(self, setups: Collection[Setup], *, on: bool) -> None:
        change = f"{DIRECT_RETURN}=true" if on else f"{DIRECT_RETURN}-"
        self.user.run("annotate", "service", *(setup.name for setup in setups), change)

    # Observations

    def statuses(self) -> dict[str, dict[str, Any]]:
        return asyncio.run(self.speaker_statuses())

    def nodes_of(self, flow: Connection) -> set[str]:
        """Return the nodes that a flow needs: that of its Pod, and the one that masquerades it."""
        pods_node, source_ip = flow.first_answer.split()
        masquerading = [node.name for node in self.topology.nodes if source_ip in {str(node.ip), str(node.ip6)}]
        return {pods_node, *masquerading}

    def wait_for_routes(self, nodes: Collection[str]) -> None:
        """Wait until the router's kernel has one next hop per node for every IP."""

        def routed() -> bool:
            for ip, next_hops in self.next_hops(itertools.chain(*self.ips.values())).items():
                assert len(next_hops) == len(nodes), f"{ip} has the next hops {next_hops}"
            return True

        wait_for(routed, f"routes to {nodes}", retry=AssertionError)

    def wait_for_answers(self) -> None:
        """Wait until all new connections have succeeded for a few seconds."""
        with Client(self.topology) as client:
            client.start_patiently(objects.targets(self.ips))
            client.wait_until_steady()

    def wait_for_shares(self, servers: Collection[str], *, seen_by: Collection[str] = ALL, of: Collection[Setup] = ()) -> None:
        """Wait until speakers divide the IPs of some Services, by default all annotated ones, among exactly these nodes."""
        ips = [ip for setup in of or self.annotated for ip in self.ips[setup]]

        def agreed() -> bool:
            statuses = self.statuses()
            for node, ip in itertools.product(seen_by, ips):
                report = statuses[node]["direct_server_return"]
                assert set(report["shares"].get(ip, ())) == set(servers), f"{node} reports {report}"
            return True

        wait_for(agreed, f"shares on {servers}", retry=(AssertionError, KeyError))

    def wait_for_explanation(self, text: str, setup: Setup | None = None) -> None:
        """Wait until `lbctl explain` says something about a Service, by default the first annotated one."""
        name = (setup or self.annotated[0]).name

        def explained() -> bool:
            done = self.execute(CONTROL_PLANE, "lbctl", "explain", name, *self.lbctl_flags())
            assert text in " ".join(done.stdout.split()), done.stdout + done.stderr
            return True

        wait_for(explained, f"lbctl explain to say '{text}'", retry=AssertionError)

    @contextmanager
    def measure(self, event: str) -> Iterator[Losses]:
        """Open flows, and make new connections within the context. Afterwards the result is filled in, and printed."""
        losses = Losses(event)
        with Client(self.topology) as client:
            client.start_patiently(objects.targets(self.ips))
            with open_flows(self.topology, self.ips) as flows:
                flows.confirm()
                began_at = time.monotonic()
                yield losses
                client.wait_until_steady()
                flows.confirm()
            client.finish()
        for setup in self.ips:
            broken = [flow for flow in flows.of(setup.name) if flow.failure]
            outage = Outage(began_at, len(client.by_name[setup.name]), client.failed(setup.name))
            losses.by_service[setup] = Loss(broken, outage)
        sys.stdout.write(f"\n{losses}\n")
