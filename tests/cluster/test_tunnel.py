"""An ordinary Pod cannot send through the tunnel, and the refusal of a closed port is no foreign frame."""

import json
import socket
from contextlib import ExitStack
from ipaddress import ip_network

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

from lab.cluster.handle import Cluster
from lab.harness import workloads
from lab.harness.filtering_switch import filtering
from lab.network.setns import inside
from lab.network.topology import CLIENT, POD_NETWORK, Cni
from lab.waiting import wait_for
from speaker.decide.world import Node
from speaker.steering.forwarding.tunnel.state import PORT, mac_of
from tests.cluster.gateways import default_routes
from tests.cluster.steering import owner
from tests.support.marks import recommended
from tools.release.product import product

POOL = ip_network("192.168.20.16/29")
"""It has the first IP of lab/cluster/web.yaml."""
MADE_UP_CLIENT = "198.51.100.9"
FROM_POD = 81
FROM_NODE = 82
COUNTERS = f"""table ip test {{
    counter from-pod {{}}; counter from-node {{}}; counter arrived {{}}
    chain in {{
        type filter hook prerouting priority -500
        ip saddr {MADE_UP_CLIENT} udp dport {FROM_POD} counter name from-pod
        ip saddr {MADE_UP_CLIENT} udp dport {FROM_NODE} counter name from-node
        iifname != eth0 udp dport {PORT} counter name arrived
    }}
}}"""
MASQUERADE = f"""table ip test {{
    chain cni {{ type nat hook postrouting priority 100; ip saddr {POD_NETWORK} udp dport {PORT} masquerade; }}
}}"""
"""The lab's own bridge network does not masquerade, as real CNIs do."""


def counted(cluster: Cluster, node: str, counter: str) -> int:
    listing = json.loads(cluster.run(node, "nft", "--json", f"list counter ip test {counter}"))
    return listing["nftables"][1]["counter"]["packets"]


def tunnel_datagram(cluster: Cluster, node: str, ip: str, port: int) -> bytes:
    uid = cluster.get(f"node/{node}")["metadata"]["uid"]
    frame = Ether(src="02:00:00:00:00:05", dst=mac_of(Node(node, uid=uid)).hex(":"))
    return b"\x08\0\0\0\0\0\x04\0" + bytes(frame / IP(src=MADE_UP_CLIENT, dst=ip) / UDP(dport=port))


@recommended
def test_a_pods_datagram_does_not_leave_the_tunnel_and_a_closed_port_is_refused_without_foreign_frames(
    cluster: Cluster,
) -> None:
    ip = cluster.external_ip("web")
    home, other, third = cluster.topology.nodes
    sender = workloads.workload("Deployment", workloads.container("sender") | {"image": product().image}, grace_period_s=1)
    sender["spec"]["template"]["spec"]["nodeName"] = home.name
    cluster.apply(sender)
    cluster.wait_installed("default")
    owner(cluster, ip)

    def send_from_a_node(target) -> int:
        datagram = tunnel_datagram(cluster, target.name, ip, FROM_NODE)
        with inside(cluster.topology.netns(third.name)), socket.socket(type=socket.SOCK_DGRAM) as datagrams:
            datagrams.sendto(datagram, (str(target.ip), PORT))
        return counted(cluster, target.name, "from-node")

    with ExitStack() as stack:
        stack.enter_context(default_routes(cluster))
        switch = stack.enter_context(filtering(cluster, [POOL]))
        for target in (home, other):
            cluster.run(target.name, "nft", COUNTERS)
            if cluster.topology.cni is Cni.BRIDGE:
                cluster.run(target.name, "nft", MASQUERADE)
            stack.callback(cluster.run, target.name, "nft", "delete table ip test")
            wait_for(lambda: send_from_a_node(target), "a node's datagram to come out")  # noqa: B023
            datagram = tunnel_datagram(cluster, target.name, ip, FROM_POD)
            program = f"import socket; socket.socket(type=socket.SOCK_DGRAM).sendto({datagram!r}, ('{target.ip}', {PORT}))"
            cluster.kubectl("exec", "deployment/sender", "--", "python3", "-c", program)

        with inside(cluster.topology.netns(CLIENT)), pytest.raises(ConnectionRefusedError):
            socket.create_connection((ip, 443), timeout=6)

        assert counted(cluster, home.name, "arrived") == 2
        assert [counted(cluster, target.name, "from-pod") for target in (home, other)] == [0, 0]
        assert not switch.take()
