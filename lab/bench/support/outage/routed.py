"""The testbed that compares BGP modes. Every product gets the same router.

The router is FRR, because BIRD 2.0 cannot combine BFD with graceful restart. It offers both to every product, but only
MetalLB's FRR mode, `plain-bfd` and `direct-return` use both. The Services of `direct-return` also have direct server return.

Two products have no BFD and the default hold time: `route-failover`, with that annotation and graceful restart, and
`metallb-defaults`, in native mode. All others have HOLD_TIME_S.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from pathlib import Path
from typing import Final

from config.rules import ROUTE_FAILOVER
from lab.clients.kubectl import custom_resource
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness.testbed import BFD_MS, Testbed, address_pool, bfd_profile, bgp_peer
from lab.network.topology import CLIENT
from lab.routers import fabric
from lab.routers.model import Bfd, Kind
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN

HOLD_TIME_S: Final = 9
DEFAULT_HOLD_TIME_S: Final = 90
METALLB_READY_S: Final = {"metallb": 4, "metallb-defaults": 4, "metallb-frr": 20}
"""MetalLB's Pods have no readiness probe here. Without this delay, a rollout would stop a speaker before the last one is
back."""


class RoutedTestbed(Testbed):
    """A testbed for the targets `routed-local` and `routed-cluster`."""

    def __init__(self, cluster: Cluster, targets: Collection[str], product: str) -> None:
        self._direct_return = product == "direct-return"
        self._bfd_and_graceful_restart = product in {"direct-return", "plain-bfd", "metallb-frr"}
        self._route_failover = product == "route-failover"
        self._has_default_hold_time = product in {"route-failover", "metallb-defaults"}
        cluster.apply(Path(__file__).with_name("graceful_web.yaml").read_text(encoding="utf-8"))
        super().__init__(cluster, sorted({*targets, "routed-local"}))  # Only a Local Service shows whether the nodes share.
        if self._direct_return:
            cluster.kubectl("annotate", "services", *self.ips, f"{DIRECT_RETURN}=true")
        if product in METALLB_READY_S:
            patch = json.dumps({"spec": {"minReadySeconds": METALLB_READY_S[product]}})
            cluster.kubectl("patch", "daemonset/speaker", "-n", SYSTEM, "--patch", patch)

    def wait_calm(self, *, unrestarted: bool = False) -> None:
        """Also wait until the options are in effect, so that no run is credited to one that was off."""
        super().wait_calm(unrestarted=unrestarted)
        if self._bfd_and_graceful_restart:
            wait_for(lambda: not self.cluster.missing_sessions(), "the BGP and BFD sessions")
        if self._route_failover:
            wait_for(self.cluster.all_send_one_med, "the MED")
        if self._direct_return or self._route_failover:
            for node in self.cluster.nodes:
                self._wait_sharing(node)

    def _wait_sharing(self, node: str) -> None:
        """Wait until connections that enter through one node have reached the Pods of all nodes."""
        ip = self.ips["routed-local"]
        pods: set[str] = set()

        def all_pods_answered() -> bool:
            if pod := self.cluster.curl(ip):
                pods.add(pod)
            return len(pods) == len(self.cluster.nodes)

        self.cluster.ip(CLIENT, f"route add {ip} via {self.cluster.topology.node(node).ip}")
        wait_for(all_pods_answered, f"direct server return through {node}", timeout_s=60)
        self.cluster.ip(CLIENT, f"route delete {ip}")

    def _add_router(self) -> None:
        cluster = self.cluster
        hold_time_s = DEFAULT_HOLD_TIME_S if self._has_default_hold_time else HOLD_TIME_S
        routers = fabric.configurations(
            cluster.topology, kinds=[Kind.FRR], hold_time_s=hold_time_s, graceful_restart_s=120, bfd=Bfd(BFD_MS)
        )
        cluster.set_routers(routers)
        cluster.route_through_first_router()
        peer = bgp_peer(cluster, holdTime=f"{hold_time_s}s")
        advertisement = custom_resource("BGPAdvertisement", "bgp", ipAddressPools=["bgp"])
        if self._route_failover:
            advertisement["metadata"]["annotations"] = {ROUTE_FAILOVER: "true"}
            peer["spec"]["enableGracefulRestart"] = True
        if self._bfd_and_graceful_restart:
            cluster.apply(bfd_profile())
            peer["spec"].update(bfdProfile="bgp", enableGracefulRestart=True)
        cluster.apply(address_pool("bgp"), peer, advertisement)
