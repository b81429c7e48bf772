"""The lap beside the kernel's IPVS, which is set up as kube-proxy does it."""

from __future__ import annotations

import socket
import struct
import subprocess
from collections.abc import AsyncIterator
from ipaddress import ip_address

import pytest

from config.model import IPAddress
from metallb_py.kernel.netlink.client import attribute, read_attributes, request
from speaker.steering.forwarding.lap.ips import History
from tests.interop.steered import FAMILY, NODES, PORTS, THIRDS, Network, ask, ask_udp, inside, name, nft, run
from tests.support.networks.hosts import namespaces

pytestmark = [pytest.mark.needs("root", "nft"), pytest.mark.kernel("ipvs")]

UDP = socket.SOCK_DGRAM
# linux/genetlink.h and linux/ip_vs.h.
NETLINK_GENERIC = 16
GENL_ID_CTRL = 16
CTRL_CMD_GETFAMILY = 3
IPVS_CMD_NEW_SERVICE = 1
IPVS_CMD_NEW_DEST = 5


def generic_request(family: int, command: int, attributes: dict[int, bytes]) -> dict[int, bytes]:
    reply = request(family, struct.pack("BBxx", command, 1) + packed(attributes), protocol=NETLINK_GENERIC)
    return read_attributes(reply[4:])


def packed(attributes: dict[int, bytes]) -> bytes:
    return b"".join(attribute(kind, value) for kind, value in attributes.items())


def add_virtual_server(address: IPAddress, protocol: int, endpoint: IPAddress) -> None:
    """Do what `ipvsadm --add-service` and `ipvsadm --add-server --masquerading` do, for port 80."""
    (ipvs,) = struct.unpack("H", generic_request(GENL_ID_CTRL, CTRL_CMD_GETFAMILY, {2: b"IPVS\0"})[1])
    port = struct.pack("!H", 80)
    zero = bytes(4)
    netmask = struct.pack("I", 0xFFFFFFFF if address.version == 4 else 128)
    service = {1: struct.pack("H", FAMILY[address.version]), 2: struct.pack("H", protocol), 4: port, 9: netmask}
    service |= {3: address.packed.ljust(16, b"\0"), 6: b"rr\0", 7: zero * 2, 8: zero}  # No flags, and no timeout.
    server = {1: endpoint.packed.ljust(16, b"\0"), 2: port, 3: zero, 4: struct.pack("I", 1), 5: zero, 6: zero}
    generic_request(ipvs, IPVS_CMD_NEW_SERVICE, {1: packed(service)})
    generic_request(ipvs, IPVS_CMD_NEW_DEST, {1: packed(service), 2: packed(server)})


class IpvsNetwork(Network):
    """Each node's server is in a Pod, which has no route to the client. So only masqueraded connections work."""

    def add_service(self, node: str) -> None:
        pod = f"pod-{node}"
        prefix, length = ("198.18.0.", 24) if self.version == 4 else ("2001:db8:2::", 64)
        pod_ip = ip_address(f"{prefix}2")
        at_once = "nodad" if self.version == 6 else ""
        self.stack.enter_context(namespaces(name(pod)))
        commands = (
            f"ip link add pod up type veth peer name eth0 netns {name(pod)}",
            f"ip address add {prefix}1/{length} dev pod {at_once}",
            "ip link add kube-ipvs0 type dummy",
            f"ip address delete {self.vip}/{self.vip.max_prefixlen} dev lo",
            f"ip address add {self.vip} dev kube-ipvs0 {at_once}",
            "sysctl -q net.ipv4.vs.conntrack=1 net.ipv4.vs.conn_reuse_mode=0 net.ipv4.vs.expire_nodest_conn=1",
        )
        run(node, "; ".join(commands))
        run(pod, f"ip address add {pod_ip}/{length} dev eth0 {at_once}; ip link set eth0 up")
        nft(node, "table inet proxy { chain nat { type nat hook postrouting priority 100; oifname pod masquerade; }; }")
        with inside(node):
            for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
                add_virtual_server(self.vip, protocol, pod_ip)
        self.serve(node, pod, pod_ip)


@pytest.fixture(params=[4, 6])
async def net(request: pytest.FixtureRequest) -> AsyncIterator[Network]:
    subprocess.call(["modprobe", "--all", "--quiet", "nf_conntrack", "ip_vs", "ip_vs_rr"])  # noqa: ASYNC221 - or built in
    async with IpvsNetwork(request.param).built() as net:
        yield net


async def test_connections_and_udp_flows_survive_two_moves_and_shares_divide_new_ones(net: Network) -> None:
    """One test has both, because an emulated guest takes long to build the network."""
    opened = []

    async def check() -> None:
        for node, connection, flow in opened:
            assert await ask(connection, padding=3000) == node
            assert await ask_udp(flow) == node
            assert await ask_udp(flow, 3000) == node

    await net.steer(History(("b",)))
    for owner in NODES:
        net.move(owner)
        opened.append((owner, await net.connect(), await net.connect(kind=UDP)))
        await check()

    await net.steer(History(servers=THIRDS))
    net.move("a")
    await check()
    for node, port in PORTS.items():
        assert await ask(await net.connect(port), 3000, padding=3000) == node
    assert await ask_udp(await net.connect(kind=UDP)) == "c"
