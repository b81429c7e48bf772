"""Changes to the lab's network: clients behind the router, a second rack, and packet filters."""

from __future__ import annotations

import json
from dataclasses import replace
from ipaddress import IPv4Interface, IPv6Interface, ip_network
from typing import Final

from lab.cluster.handle import Cluster
from lab.cluster.host import Service
from lab.harness.events import Lasting
from lab.harness.overlap import firewall
from lab.network.topology import CLIENT, CONTROL_PLANE, NETWORK6, POD_NETWORK, POD_NETWORK6, SWITCH, Machine

ROUTER: Final = "r1"
POOL: Final = {4: ip_network("10.200.0.0/24"), 6: ip_network("2001:db8:200::/120")}
CLIENTS: Final = {4: ip_network("10.202.0.0/16"), 6: ip_network("2001:db8:202::/64")}
"""The client may send from any of these addresses."""
_CLIENT_LINK: Final = {4: ip_network("10.201.0.0/24"), 6: ip_network("2001:db8:201::/64")}
_SOURCE_PORT_AND_PROTOCOL: Final = 0x14


def _run(lab: Cluster, machine: str, *commands: str) -> None:
    lab.execute(machine, "sh", "-e", stdin="\n".join(commands), check=True)


def _default_routes(gateway: Machine) -> list[str]:
    return [f"ip route replace default via {gateway.ip}", f"ip route replace default via {gateway.ip6}"]


def put_clients_behind_router(lab: Cluster) -> None:
    """Give the client a link of its own to the router, so that requests and replies both cross the router."""
    lab.hash_by_headers(ROUTER, _SOURCE_PORT_AND_PROTOCOL)
    on_router = [f"ip link add clients up type veth peer name eth1 netns {lab.topology.netns(CLIENT)}"]
    on_client = ["ip link set eth1 up"]
    for version, subnet in _CLIENT_LINK.items():
        on_router += [
            f"ip address add {subnet[1]}/{subnet.prefixlen} dev clients",
            f"ip route add {CLIENTS[version]} via {subnet[2]}",
        ]
        on_client += [
            f"echo 1 > /proc/sys/net/ipv{version}/ip_nonlocal_bind",
            f"ip route add local {CLIENTS[version]} dev lo",
            f"ip address add {subnet[2]}/{subnet.prefixlen} dev eth1",
            f"ip route add {POOL[version]} via {subnet[1]}",
        ]
    _run(lab, ROUTER, *on_router)
    _run(lab, CLIENT, *on_client)
    for name in (CONTROL_PLANE, *lab.nodes):
        _run(lab, name, *_default_routes(lab.topology.machine(ROUTER)))


def move_last_node_to_second_rack(lab: Cluster) -> Machine:
    """Plug the last node into another port of the router, with other subnets. Return the router's addresses there."""
    *others, node = lab.topology.nodes
    node = replace(node, address=IPv4Interface("192.168.21.13/24"), address6=IPv6Interface("2001:db8:21::13/64"))
    gateway = Machine(ROUTER, IPv4Interface("192.168.21.1/24"), IPv6Interface("2001:db8:21::1/64"))
    lab.topology = replace(lab.topology, nodes=(*others, node))

    def configure(machine: Machine, link: str) -> None:
        additions = [f"ip address add {address} dev {link}" for address in (machine.address, machine.address6)]
        _run(
            lab, machine.name, f"ip link set {link} down", f"ip address flush dev {link}", f"ip link set {link} up", *additions
        )

    _run(lab, SWITCH, f"ip link set {node.name} netns {lab.topology.netns(ROUTER)}")
    configure(gateway, node.name)
    configure(node, "eth0")
    _run(lab, node.name, *_default_routes(gateway))
    for host in (lab.topology.control_plane, *others):
        _run(lab, host.name, f"ip route del {node.pod_network}", f"ip route del {node.pod_network6}")
    for host in lab.topology.nodes:
        _run(lab, ROUTER, f"ip route add {host.pod_network} via {host.ip}", f"ip route add {host.pod_network6} via {host.ip6}")
    addresses = [{"type": "InternalIP", "address": str(ip)} for ip in (node.ip, node.ip6)]
    patch = json.dumps({"status": {"addresses": addresses}})
    lab.user.run("patch", "node", node.name, "--subresource=status", "--type=merge", "--patch", patch)
    Service(lab.hosts[node.name], "kube-proxy").restart()  # Its watches came from the old address.
    return gateway


def source_ip_filter(lab: Cluster) -> Lasting:
    """The switch lets nodes send only from the addresses of nodes, Pods and Services."""
    ipv4 = f'iifname "n*" ip saddr != {{ {lab.topology.network}, {POD_NETWORK}, {POOL[4]} }} drop'
    ipv6 = f'iifname "n*" ip6 saddr != {{ {NETWORK6}, {POD_NETWORK6}, {POOL[6]}, fe80::/10 }} drop'
    return firewall(lab, SWITCH, "forward", ipv4, ipv6, family="bridge")


def stateful_firewall(lab: Cluster) -> Lasting:
    """The router passes only flows that a client has opened, and TCP only with its whole handshake and within its window."""
    rules = (
        "ct state established,related accept",
        'ct state new iifname "clients" tcp flags == syn accept',
        'ct state new iifname "clients" meta l4proto udp accept',
        "drop",
    )
    return firewall(lab, ROUTER, "forward", *rules)
