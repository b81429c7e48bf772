"""No frame is foreign, whatever happens to a site of filtered_site.py."""

import socket
import time
from contextlib import ExitStack
from ipaddress import ip_address

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptDstLLAddr, ICMPv6NDOptSrcLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether

from lab.harness import events
from lab.harness.connections import Connections
from lab.network.setns import inside
from lab.network.topology import CLIENT
from lab.waiting import wait_for
from speaker.decide.direct_return import DIRECT_RETURN
from speaker.steering.forwarding.lap.ips import SETTLE_S
from tests.cluster.filtered_site import (
    AFTERMATH_S,
    ON_LINK,
    POWER_CUT_MAX_S,
    VICTIM,
    FilteredSite,
    PlainBgpSite,
    RoutedSite,
    maintain,
    roll_out,
)
from tests.cluster.gateways import change_default_routes
from tests.support.marks import LONG, long

CLOSED_PORTS = range(100, 110)
IDLE_S = 10
PAUSE_S = 1.5
OFF_S = 8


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
    roll_out(site, names=site.shared)  # The only Pod's route goes with its speaker.
    site.remove()
    assert site.faults == []


@long
def test_without_the_permissions_only_packets_to_closed_ports_are_foreign(empty_cluster, switch):
    site = FilteredSite(empty_cluster, switch, forwards=False)
    site.install("--set=recommended.enabled=false")
    play_all_events(site)
    assert site.faults == []
