"""Turns the rack into a node with two service VLANs behind a stateful firewall. The rack's switch is the firewall.

The node's default route is in a third network. The client is behind the firewall, and the Pod behind a VXLAN tunnel.
"""

from __future__ import annotations

import contextlib
import select
import socket
import subprocess
from ipaddress import ip_address

from lab.network.setns import inside
from tests.networks.rack import CLIENT, NODE, POD, SWITCH, ip, sysctl

STATEFUL = """table inet firewall {
  chain forward { type filter hook forward priority 0; fib saddr . iif oif missing drop; ct state invalid drop; }
}"""
KUBE_PROXY = """table inet proxy {
  chain services { type nat hook prerouting priority -100
    th dport 80 meta l4proto { tcp, udp } dnat ip to 10.96.0.2; th dport 80 meta l4proto { tcp, udp } dnat ip6 to 2001:db8:96::2
    tcp dport 81 dnat ip to 10.96.0.1; tcp dport 81 dnat ip6 to 2001:db8:96::1
  }
}"""
"""Port 80 leads to the Pod, and port 81 to one with hostNetwork."""
VLANS = {"eth1": ("198.51.100.", "2001:db8:51::"), "eth2": ("198.19.0.", "2001:db8:113::")}


def nft(namespace: str, script: str) -> str:
    with inside(namespace):
        return subprocess.run(["nft", "-f-"], input=script, text=True, check=True, stdout=subprocess.PIPE).stdout


def addresses(device: str, four: str, six: str, host: int) -> str:
    return f"link set {device} up; address add {four}{host}/24 dev {device}; address add {six}{host}/64 dev {device}"


def build(*, numbered: bool, tag: str = "") -> None:
    """With `tag`, such as ".20", the VLANs are 802.1Q interfaces. The external IPs end in 20."""
    for namespace in (NODE, SWITCH):
        for setting in ("ipv4/ip_forward", "ipv6/conf/all/forwarding", "ipv4/conf/all/rp_filter"):
            sysctl(namespace, setting, 1)
    sysctl(SWITCH, "ipv6/conf/all/disable_ipv6", 0)
    node = [
        f"link set lo up; link add eth0 type veth peer name port0 netns {SWITCH}; link add pod type veth peer name eth0 netns {POD}",
        addresses("eth0", "192.168.20.", "2001:db8:20::", 11),
        addresses("pod", "198.18.0.", "2001:db8:18::", 1),
        "route add default via 192.168.20.1; route add default via 2001:db8:20::1",
        "link add tunnel mtu 1300 type vxlan id 1 remote 198.18.0.2 dstport 4789",
        addresses("tunnel", "10.96.0.", "2001:db8:96::", 1),
    ]
    firewall = [addresses("core", "192.0.2.", "2001:db8::", 1), addresses("port0", "192.168.20.", "2001:db8:20::", 1)]
    for number, (nic, nets) in enumerate(VLANS.items(), 1):
        for commands, parent in ((node, nic), (firewall, f"port{number}")):
            commands.append(
                f"link set {parent} up" + (tag and f"; link add {parent}{tag} link {parent} up type vlan id {tag[1:]}")
            )
        node += [addresses(nic + tag, *nets, 11)] * numbered
        firewall.append(addresses(f"port{number}{tag}", *nets, 1))
        firewall += [f"neighbor add {net}20 dev port{number}{tag} lladdr 02:00:00:00:00:0{number}" for net in nets]
    ip(NODE, ";".join(node))
    ip(SWITCH, ";".join(firewall))
    ip(CLIENT, "route add default via 192.0.2.1; route add default via 2001:db8::1")
    pod = [
        addresses("eth0", "198.18.0.", "2001:db8:18::", 2),
        "link add tunnel mtu 1300 type vxlan id 1 remote 198.18.0.1 dstport 4789",
        addresses("tunnel", "10.96.0.", "2001:db8:96::", 2),
        "route add default via 10.96.0.1; route add default via 2001:db8:96::1",
    ]
    ip(POD, ";".join(pod))
    nft(SWITCH, STATEFUL)
    nft(NODE, KUBE_PROXY)


def new_socket(namespace: str, address: str, kind: int) -> socket.socket:
    with inside(namespace):
        return socket.socket(
            socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6, kind | socket.SOCK_NONBLOCK
        )


def connects(address: str, port: int = 80, source: str = "") -> bool:
    """Return whether the client gets a TCP connection. The kernels alone do the handshake, so it needs no waiting."""
    with (
        new_socket(POD if port == 80 else NODE, address, socket.SOCK_STREAM) as server,
        new_socket(CLIENT, address, socket.SOCK_STREAM) as client,
    ):
        server.bind(("", port))
        server.listen()
        client.bind((source, 0))
        client.connect_ex((address, port))
        return bool(select.select([server], [], [], 0.2)[0])


def gets_icmp_error(address: str, size: int) -> bool:
    """Send a datagram to a closed port. The Pod rejects a small one, and the node one that is too large for the tunnel."""
    with new_socket(CLIENT, address, socket.SOCK_DGRAM) as client, contextlib.suppress(OSError):
        client.connect((address, 80))
        client.send(bytes(size))
        return bool(select.select([client], [], [], 0.2)[0])
    return False
