"""Traces on a real kernel. The client plays the node that sends them."""

import asyncio
import socket
import subprocess
from collections.abc import AsyncIterator
from contextlib import closing

import pytest

from config.model import IPAddress
from lab.network.setns import inside
from lab.waiting import until
from metallb_py.kernel.packets.trace import TCP, UDP, Sighting
from speaker.health.forwarding_check.probe_sockets import ProbeSockets
from speaker.health.forwarding_check.probes import Trace, Watched
from speaker.health.forwarding_check.targets import ProbeGroup
from tests.support.builders_speaker import a_link
from tests.support.marks import core
from tests.support.networks.hosts import ip
from tests.support.networks.rack import CLIENT, CLIENT4, CLIENT6, CLIENT_MAC, MAC1, NODE, SWITCH, VIP4, VIPS, add_node_ips
from tests.support.packet_sockets import in_packet_path

pytestmark = pytest.mark.needs("root")

OWN = bytes.fromhex(MAC1.replace(":", ""))
SENDER = bytes.fromhex(CLIENT_MAC.replace(":", ""))
SENDER_IPS = {4: CLIENT4, 6: CLIENT6}
PORT = 53
# As an eBPF proxy takes the packets for Services: drop (2) IPv4 and IPv6, pass (0) the rest.
DROP_IP = "5,40 0 0 12,21 1 0 2048,21 0 1 34525,6 0 0 2,6 0 0 0"


class Ends:
    """The sockets of the sender and of the watching node."""

    def __init__(self, sender: ProbeSockets, watcher: ProbeSockets) -> None:
        self._sender = sender
        self._watcher = watcher

    async def trace(self, address: IPAddress, protocol: int, *, after_rest: bool = False) -> Watched:
        """Send traces until one arrives; return what the node has seen. Unless `after_rest`, it begins to watch afresh."""
        source = SENDER_IPS[address.version]
        sending = ProbeGroup("", a_link("eth0", mac=SENDER), source, {}, frozenset())
        link = a_link("eth1", index=socket.if_nametoindex("eth1"), mac=OWN)
        watching = ProbeGroup("", link, source, {"client": source}, frozenset())
        if not after_rest:
            self._watcher.trace([])

        def seen() -> Watched | None:
            (watched,) = self._watcher.trace([watching])
            if watched.arrived:
                return watched
            with inside(CLIENT):
                self._sender.send([Trace(sending, OWN, address, protocol, PORT)])
            return None

        return await until(seen, "a trace to arrive")


@pytest.fixture
async def ends(_rack: None) -> AsyncIterator[Ends]:
    ip(SWITCH, "link set port1 up master core")
    ip(NODE, "link set eth1 up")
    add_node_ips("eth1")
    with closing(ProbeSockets()) as sender, closing(ProbeSockets()) as watcher:
        yield Ends(sender, watcher)


@pytest.mark.parametrize("address", VIPS, ids=str)
async def test_a_trace_passes_unless_a_tc_filter_takes_it(ends: Ends, address: IPAddress) -> None:
    intact = Sighting(SENDER_IPS[address.version], address, translated=False)
    for protocol in (TCP, UDP):
        watched = await ends.trace(address, protocol)
        assert set(watched.arrived) == set(watched.passed) == {intact}

    script = f'qdisc add dev eth1 clsact\nfilter add dev eth1 ingress bpf da bytecode "{DROP_IP}"\n'
    await asyncio.to_thread(subprocess.run, ["tc", "-n", NODE, "-batch", "-"], input=script, text=True, check=True)
    for protocol in (TCP, UDP):
        watched = await ends.trace(address, protocol)
        assert set(watched.arrived) == {intact}
        assert watched.passed == []


async def test_the_sockets_are_closed_between_traces_and_no_early_trace_looks_taken(ends: Ends) -> None:
    await ends.trace(VIP4, TCP)
    await until(lambda: not in_packet_path(), "the sockets to close")
    watched = await ends.trace(VIP4, TCP, after_rest=True)
    assert set(watched.arrived) == set(watched.passed)


@core
async def test_a_server_in_the_hosts_network_does_not_get_a_udp_trace(ends: Ends) -> None:
    ip(NODE, f"link set lo up; address add {VIP4} dev eth1")
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((str(VIP4), PORT))
        server.settimeout(60)
        assert (await ends.trace(VIP4, UDP)).passed
        server.sendto(b"later", (str(VIP4), PORT))
        assert server.recv(16) == b"later"
