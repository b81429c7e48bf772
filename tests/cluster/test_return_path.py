"""A pool in a VLAN of its own, on real Kubernetes. See service_vlan.py."""

import re

import pytest

from lab.clients.kubectl import CommandError
from lab.cluster.handle import Cluster
from lab.faults import model as faults
from lab.harness import events
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN
from tests.cluster.service_vlan import FIREWALL, annotate, expose_in_vlan, service_vlan, vlan_owner
from tests.cluster.services import unbroken_connections
from tests.cluster.steering import connections, event
from tests.support.marks import long, recommended


def routing(cluster: Cluster) -> list[str]:
    script = "ip rule; ip -4 route show table all dev eth1; ip -4 neighbor show nud all to 198.51.100.1; nft list tables inet"
    return [
        cluster.run(node, "sh", "-ec", f"{script} | sed -n /replies/p; cat /proc/sys/net/ipv4/conf/eth1/*")
        for node in cluster.nodes
    ]


def wait_for_routes(cluster: Cluster) -> None:
    wait_for(lambda: all("default via" in one for one in routing(cluster)), "the routes on all nodes")


@recommended
def test_return_path_survives_a_handover_and_is_cleaned_up(cluster: Cluster) -> None:
    with service_vlan(cluster):
        before, ip = routing(cluster), expose_in_vlan(cluster, "dmz")
        wait_for(lambda: "gateway=ROUTER_IP" in cluster.lbctl("explain", "svc/dmz").stdout, "the warning")
        assert cluster.curl(ip) is None
        annotate(cluster)
        wait_for_routes(cluster)
        first = vlan_owner(cluster, ip)
        with connections(cluster, ip) as held:
            held.open(20)
            cluster.lbctl("maintenance", "start", first)
            interim = vlan_owner(cluster, ip, other_than=first)
            assert not held.broken()
            cluster.lbctl("maintenance", "stop", first)
            vlan_owner(cluster, ip, other_than=interim)
            assert not held.broken()
        wait_for(lambda: not re.search("LB13|LB009", cluster.lbctl("explain", "svc/dmz").stdout), "the warnings to go")
        annotate(cluster, None)
        wait_for(lambda: routing(cluster) == before, "the rules and routes to go")


@long
@recommended
def test_direct_server_return_holds_through_a_rollout_a_killed_speaker_and_a_power_cut(cluster: Cluster) -> None:
    with service_vlan(cluster):
        annotate(cluster)
        ip = expose_in_vlan(cluster, "dmz", {DIRECT_RETURN: "true"}, externalTrafficPolicy="Local")
        wait_for_routes(cluster)
        victim = vlan_owner(cluster, ip)
        with connections(cluster, ip) as held:
            wait_for(lambda: len(held.open(20)) == 3, "all nodes to serve")
        with unbroken_connections(cluster, ip):
            events.roll_out_speakers(cluster)
            cluster.wait_installed()
            events.kill_speaker(cluster, victim)
            cluster.wait_installed()
        with connections(cluster, ip) as held:
            wait_for(lambda: victim in held.open(20), "the restarted speaker to get its share back")
        with connections(cluster, ip) as held:
            served = held.open(30)
            cluster.run(FIREWALL, "ip", "link", "set", f"to-{victim}", "nomaster")
            cluster.inject(faults.Kill(victim))
            vlan_owner(cluster, ip, other_than=victim)
            assert held.broken() == {victim: served[victim]}


def test_missing_capability_and_gateway_in_pool_are_reported(cluster: Cluster) -> None:
    with service_vlan(cluster):
        with pytest.raises(CommandError, match="inside IPAddressPool dmz"):
            annotate(cluster, "198.51.100.20")
        annotate(cluster)
        event(cluster, "ReturnPathUnavailable", "lacks the capability NET_ADMIN")
        expose_in_vlan(cluster, "dmz")
        wait_for(lambda: "LB131" in cluster.lbctl("doctor").stdout, "the finding")
