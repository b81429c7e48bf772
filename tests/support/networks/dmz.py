"""Turns the rack into a node with two service VLANs behind a stateful firewall. The rack's switch is the firewall.

The node's default route is in a third network. The client is behind the firewall, and the Pod behind a VXLAN tunnel.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
from ipaddress import ip_address

from msgspec.structs import replace

from config.gateway import GATEWAY, gateways
from lab.network.setns import inside
from lab.waiting import until
from metallb_py.kernel.host import LINUX
from speaker import settings
from speaker.decide.world import Node
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.host import asymmetry
from speaker.layer2.host.links import LinkWatch
from speaker.return_path.runner import ReturnPaths
from tests.support.builders_speaker import a_config, a_pool, a_world, an_advertisement
from tests.support.networks.hosts import ip, nft, sysctl
from tests.support.networks.rack import CLIENT, NODE, POD, SWITCH
from tests.support.wires import Lines, at_work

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
PEER = Node("b", addresses=(ip_address("198.51.100.12"), ip_address("2001:db8:51::12")))


def addresses(device: str, four: str, six: str, host: int) -> str:
    return f"link set {device} up; address add {four}{host}/24 dev {device}; address add {six}{host}/64 dev {device}"


def build(*, numbered: bool, tag: str = "") -> None:
    """With `tag`, such as ".20", the VLANs are 802.1Q interfaces. The external IPs end in 20."""
    for namespace in (NODE, SWITCH):
        for setting in ("ipv4/ip_forward", "ipv6/conf/all/forwarding", "ipv4/conf/all/rp_filter"):
            sysctl(namespace, setting, 1)
    sysctl(SWITCH, "ipv6/conf/all/disable_ipv6", 0)
    node = [
        (
            f"link set lo up; link add eth0 type veth peer name port0 netns {SWITCH}; "
            f"link add pod type veth peer name eth0 netns {POD}"
        ),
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


@contextlib.asynccontextmanager
async def speaker(annotations, *flags, replaced=False, interfaces=None):
    """Run the return paths for an L2Advertisement per VLAN. `annotations` has their gateways, and may change."""
    links_changed = asyncio.Event()
    watch, synced, warnings = LinkWatch(links_changed, Lines()), asyncio.Event(), []
    pools = tuple(a_pool(net, f"{net}20", f"{net}29") for nets in VLANS.values() for net in nets)

    def advertisement(nic):
        plain = an_advertisement(nic, pools=" ".join(VLANS[nic]), interfaces=(f"{nic}*" if interfaces is None else interfaces))
        return replace(plain, gateways=gateways({GATEWAY: annotations[nic]} if nic in annotations else {}))

    def world():
        return a_world("a b", node={"b": PEER}, config=a_config(*map(advertisement, VLANS), pools=pools), links=watch.links)

    def own_ips(nic):
        return [*(own.ip for own in watch.addresses.get(nic, ())), *(pool.ranges[0].first for pool in pools)]

    paths = ReturnPaths(
        world,
        settings.read(["--node-name=a", *flags], {}).return_path,
        lambda *one: warnings.append(one),
        own_ips,
        lambda _: None,
        LINUX,
        asyncio.Event(),
        ArpBudget(),
    )
    paths.asymmetric = lambda: asymmetry.find(world(), LINUX)
    paths.warnings = warnings
    paths.world_changed = links_changed
    try:
        async with at_work(watch.run()), at_work(paths.run(synced)):
            await until(
                lambda: watch.links and all(link.link_local for link in watch.links if link.name.startswith("eth")),
                "the interfaces",
            )
            synced.set()
            await paths.settled.wait()
            yield paths
    finally:
        await paths.stop(replaced=replaced)
