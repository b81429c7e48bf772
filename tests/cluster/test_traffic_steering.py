"""Traffic steering on real Kubernetes: the recommended install, and steering alone.

METALLB_LONG_TESTS=1 adds the slower faults.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from contextlib import ExitStack

import pytest

from config.model import EXCLUDE_LABEL
from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster.handle import SYSTEM, Cluster
from lab.faults import model as faults
from lab.harness import events
from lab.waiting import wait_for
from speaker.decide.time_limits import FORWARD_TO_LOST_S
from tests.cluster.services import unbroken_connections, wait_healthy
from tests.cluster.speakers import logs
from tests.cluster.steering import (
    add_ipv6_pool,
    connections,
    event,
    expose,
    lasting_owner,
    lease_s,
    owner,
    redirects,
    wait_for_profile,
    wait_until_all_succeed,
    wait_until_no_redirects,
)
from tests.support.marks import long, recommended

pytestmark = pytest.mark.usefixtures("no_steering_errors")
alone = pytest.mark.components("without-fast-failover")
CURL = ("curl", "--silent", "--noproxy", "*", "--max-time", "1")


@recommended
def test_a_planned_move_its_return_and_a_pause_break_nothing(cluster: Cluster) -> None:
    ip = cluster.external_ip("web")
    first = lasting_owner(cluster, ip)
    with connections(cluster, ip) as held:
        held.open(20)
        wait_for(lambda: "20 open connections" in cluster.lbctl("maintenance", "start", first).stdout, "the count")
        interim = owner(cluster, ip, other_than=first)
        held.open(20)
        event(cluster, "ConnectionsForwarded", "20 open connections")
        assert "LB076" not in cluster.lbctl("doctor").stdout
        assert not held.broken()

        cluster.run(interim, "nft", "delete table ip metallb-py-lap")  # As a firewall's reload may.
        wait_for(
            lambda: ip in cluster.run(interim, "nft", "list map ip metallb-py-lap ips", check=False), "the rules to return"
        )
        assert not held.broken()
        cluster.lbctl("maintenance", "stop", first)
        assert owner(cluster, ip, other_than=interim) == first
        assert not held.broken()

    wait_until_no_redirects(cluster)
    wait_for_profile(cluster, "subsecond")
    with unbroken_connections(cluster, ip):
        events.interrupt_link(cluster, first, 1.5)
        wait_until_all_succeed(cluster, ip)


@recommended
def test_a_power_cut_resets_only_the_dead_nodes_connections_and_its_return_before_kube_proxy_none(cluster: Cluster) -> None:
    ip, local = cluster.external_ip("web"), expose(cluster, "local", externalTrafficPolicy="Local")
    closed = expose(cluster, "closed", loadBalancerSourceRanges=["192.0.2.0/24"])
    victim = lasting_owner(cluster, ip)
    owner(cluster, local)
    others = (expose(cluster, f"other-{n}") for n in range(30))
    elsewhere = next(one for one in others if owner(cluster, one) != victim)
    with connections(cluster, ip) as held, connections(cluster, elsewhere) as bystanders:
        served, to_victim = held.open(10), bystanders.open(30)[victim]
        cluster.inject(faults.Kill(victim))
        interim = owner(cluster, ip, other_than=victim)
        assert (held.broken(), bystanders.broken()) == (served, Counter({victim: to_victim}))
        wait_for(lambda: "dnat" in redirects(cluster, interim), "the dead node's endpoints to be avoided")
        for one in (ip, local) * 10:  # The node's own connections.
            cluster.run(interim, *CURL, f"http://{one}/")
        assert cluster.curl(closed) is None
        event(cluster, "EndpointsAvoided", "default/closed: it has loadBalancerSourceRanges")

        held.open(10)
        cluster.heal()
        proxy = cluster.component(victim, "kube-proxy")
        wait_for(proxy.pid, "the node to boot")
        proxy.stop()
        wait_for(lambda: cluster.execute(victim, *CURL, "http://127.0.0.1:17472/healthz").returncode == 0, "the speaker")
        proxy.start()
        wait_for(lambda: not held.broken() and cluster.announcer(ip) == victim, "the IP to return")
        assert not held.broken()
        assert held.by_node().total() == 10
    assert "traffic_steering_unavailable" not in logs(cluster)
    cluster.wait_nodes()
    cluster.wait_installed()


@long
@recommended
def test_without_the_capability_detection_stays_patient_and_doctor_says_why(cluster: Cluster) -> None:
    ip, path = cluster.external_ip("web"), "/spec/template/spec/containers/0/securityContext/capabilities/add"
    added = cluster.get("daemonset/speaker", "-n", SYSTEM)["spec"]["template"]["spec"]["containers"][0]["securityContext"]
    patch = [{"op": "remove", "path": f"{path}/{added['capabilities']['add'].index('NET_ADMIN')}"}]
    cluster.kubectl("patch", "daemonset/speaker", "-n", SYSTEM, "--type=json", f"--patch={json.dumps(patch)}")
    events.replace_all_speakers(cluster)
    wait_healthy(cluster)
    assert "NET_ADMIN" in cluster.lbctl("doctor").stdout
    event(cluster, "TrafficSteeringUnavailable", "NET_ADMIN")
    wait_for_profile(cluster, "patient")
    with unbroken_connections(cluster, ip):
        events.interrupt_link(cluster, owner(cluster, ip), 1.5)
        wait_until_all_succeed(cluster, ip)
    assert "pods_marked_not_ready" not in logs(cluster)
    cluster.kubectl("rollout", "undo", "daemonset/speaker", "-n", SYSTEM)
    events.replace_all_speakers(cluster)


@long
@recommended
def test_a_rollout_breaks_no_connection_even_while_a_node_drains(cluster: Cluster) -> None:
    def rollout() -> None:
        events.roll_out_speakers(cluster)
        wait_for(lambda: cluster.rolled_out(SYSTEM), "the rollout", retry=CommandError)

    ip = cluster.external_ip("web")
    first = owner(cluster, ip)
    wait_until_no_redirects(cluster)
    with unbroken_connections(cluster, ip):
        rollout()
    wait_until_no_redirects(cluster)
    with unbroken_connections(cluster, ip):
        cluster.lbctl("maintenance", "start", first)
        interim = owner(cluster, ip, other_than=first)
        rollout()
        wait_for(lambda: "20 open connections" in cluster.lbctl("maintenance", "start", first).stdout, "the count")
        cluster.lbctl("maintenance", "stop", first)
        owner(cluster, ip, other_than=interim)


@long
@recommended
def test_a_stray_packet_for_a_pool_outside_the_nodes_subnet_ends_with_its_ttl(cluster: Cluster) -> None:
    ip = "203.0.113.10"
    with ExitStack() as stack:
        for host, what in (
            ("r1", "address {} 203.0.113.1/28 dev eth0"),
            ("client", "route {} 203.0.113.0/28 via 192.168.20.4"),
        ):
            cluster.run(host, "ip", *what.format("add").split())
            stack.callback(cluster.run, host, "ip", *what.format("delete").split())
        cluster.apply(
            custom_resource("IPAddressPool", "public", addresses=[f"{ip}/32"], autoAssign=False),
            custom_resource("L2Advertisement", "public", ipAddressPools=["public"]),
        )
        expose(cluster, "public", {"metallb.io/address-pool": "public"})
        wait_for(lambda: cluster.curl(ip), "an answer")
        first = cluster.owner_by_mac(cluster.run("r1", "ip", "neighbour", "show", ip).split()[4])
        held = stack.enter_context(connections(cluster, ip))
        held.open(3)
        cluster.lbctl("maintenance", "start", first)
        stack.callback(cluster.lbctl, "maintenance", "stop", first)
        assert not held.broken()

        stray = f"ip daddr {ip} udp dport 81"
        chain = f"type filter hook forward priority 0; {stray} counter; {stray} ip ttl 1 counter"
        cluster.run("r1", "nft", f"table ip test {{ chain c {{ {chain}; }}; }}")
        stack.callback(cluster.run, "r1", "nft", "delete table ip test")
        cluster.run("client", "bash", "-c", f"echo > /dev/udp/{ip}/81")

        def passes() -> int:
            return int(cluster.run("r1", "nft", "list table ip test").split("packets ")[1].split()[0])

        wait_for(passes, "the packet to pass the router")
        wait_until_all_succeed(cluster, ip)
        assert passes() <= 32


@long
@recommended
def test_draining_and_rebooting_each_node_breaks_only_the_connections_of_evicted_pods_and_those_left_on_it(
    cluster: Cluster,
) -> None:
    ip = expose(cluster, "local", externalTrafficPolicy="Local")
    owner(cluster, ip)
    with connections(cluster, ip) as held:
        for node in cluster.nodes:
            held.open(10)
            cluster.lbctl("maintenance", "start", node)
            assert not held.broken()
            cluster.kubectl("drain", node, "--ignore-daemonsets")
            assert set(held.broken()) <= {node}
            wait_for(lambda: "\n0 open" in cluster.lbctl("maintenance", "start", node).stdout, "the node to drain")  # noqa: B023
            held.open(10)
            cluster.inject(faults.Kill(node))
            cluster.heal()
            cluster.wait_nodes()
            cluster.kubectl("uncordon", node)
            cluster.wait_installed()
            cluster.lbctl("maintenance", "stop", node)
            cluster.wait_installed("default")
            wait_until_all_succeed(cluster, ip)
            assert not held.broken()
    events.update(cluster, "web")


@long
@alone
@pytest.mark.parametrize(("family", "policy"), [("IPv4", "Local"), ("IPv6", "Cluster")])
def test_two_moves_in_a_row_and_their_return_keep_connections_under_strict_rp_filter(
    cluster: Cluster, family: str, policy: str
) -> None:
    add_ipv6_pool(cluster)
    ip = expose(cluster, "moving", externalTrafficPolicy=policy, ipFamilies=[family])
    with ExitStack() as stack:
        for node in cluster.nodes:
            cluster.run(node, "sysctl", "net.ipv4.conf.all.rp_filter=1")
            stack.callback(cluster.run, node, "sysctl", "net.ipv4.conf.all.rp_filter=0")
        owners = [owner(cluster, ip)]
        for _ in range(2):
            stack.enter_context(unbroken_connections(cluster, ip))
            cluster.lbctl("maintenance", "start", owners[-1])
            owners.append(owner(cluster, ip, other_than=owners[-1]))
        stack.enter_context(unbroken_connections(cluster, ip))
        wait_for(lambda: "20 open" in cluster.lbctl("maintenance", "start", owners[0]).stdout, "the first node's count")
        for node, successor in ((owners[1], owners[2]), (owners[0], owners[1])):
            cluster.lbctl("maintenance", "stop", node)
            assert owner(cluster, ip, other_than=successor) == node
            wait_until_all_succeed(cluster, ip)
    wait_until_no_redirects(cluster)


@long
@alone
@pytest.mark.parametrize("kind", ["silence", "carrier", "speaker"])
def test_a_false_alarm_keeps_the_connections_through_both_owners(cluster: Cluster, kind: str) -> None:
    ip = expose(cluster, "local", externalTrafficPolicy="Local")  # No connection depends on the other node's Pod.
    first = owner(cluster, ip)
    wait_until_no_redirects(cluster)
    other_macs = "|".join(node.mac for node in cluster.topology.nodes if node.name != first)
    until_moved = f"until ip neighbour show {ip} | grep -qE '{other_macs}'; do sleep 0.05; done"
    with unbroken_connections(cluster, ip), connections(cluster, ip) as held:
        if kind == "speaker":
            cluster.component(first, "kubelet").pause()
            cluster.kill_container(first, "speaker")
        else:
            cluster.inject(faults.Loss(100, first) if kind == "silence" else faults.LinkDown(first))
        # The fault must end within FORWARD_TO_LOST_S of the move. On a busy host, wait_for() polls too slowly for that.
        cluster.run("client", "timeout", "60", "sh", "-c", until_moved)
        (interim,) = held.open(5)
        cluster.heal()
        cluster.component(first, "kubelet").resume()
        assert owner(cluster, ip, other_than=interim) == first
        wait_until_all_succeed(cluster, ip)
        assert not held.broken()
    wait_until_no_redirects(cluster)


@long
@alone
@pytest.mark.parametrize("kind", ["switch reboot", "slow link"])
def test_forwarding_outlasts_a_fault_in_which_the_previous_owner_only_seems_dead(cluster: Cluster, kind: str) -> None:
    ip = expose(cluster, "local", externalTrafficPolicy="Local")
    first = owner(cluster, ip)
    with unbroken_connections(cluster, ip):
        cluster.kubectl("label", "node", first, f"{EXCLUDE_LABEL}=")
        owner(cluster, ip, other_than=first)
        cluster.inject(faults.Loss(100) if kind == "switch reboot" else faults.Delay(300, first))
        time.sleep(8 * FORWARD_TO_LOST_S)  # The length of the fault.
        cluster.heal()
        wait_until_all_succeed(cluster, ip)
    cluster.kubectl("label", "node", first, f"{EXCLUDE_LABEL}-")


@long
@alone
def test_after_a_power_cut_without_an_api_server_clients_get_a_reset_and_new_connections_succeed(cluster: Cluster) -> None:
    add_ipv6_pool(cluster)
    ips = cluster.external_ip("web"), expose(cluster, "six", ipFamilies=["IPv6"])
    victim = owner(cluster, ips[0])
    owner(cluster, ips[1])
    with connections(cluster, ips[0]) as held:
        served = held.open(5)
        cluster.inject(faults.ApiStop())
        cluster.inject(faults.Kill(victim))
        for ip in ips:
            wait_until_all_succeed(cluster, ip)
        assert held.broken() == served
    cluster.heal()
    cluster.wait_nodes()
    cluster.wait_installed()


@long
@alone
def test_a_node_that_does_not_forward_is_avoided_until_the_speaker_hangs(cluster: Cluster) -> None:
    ip = cluster.external_ip("web")
    first = owner(cluster, ip)
    wait_until_all_succeed(cluster, ip)
    with ExitStack() as fault:
        with connections(cluster, ip) as held:
            served = held.open(5)
            fault.enter_context(events.stop_forwarding(cluster, first))
            second = owner(cluster, ip, other_than=first)
            assert held.broken() == served
        wait_until_all_succeed(cluster, ip)
        assert f"avoids the endpoints on {first}" in cluster.lbctl("explain", "svc/web").stdout
        with events.stall_speaker(cluster, second):
            wait_for(lambda: not lease_s(cluster, second), "the lease to expire", retry=CommandError)
