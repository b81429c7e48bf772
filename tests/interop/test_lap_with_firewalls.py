"""The lap on nodes with the real firewalld or ufw, which are set up with the commands of the manual."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator

import pytest

from speaker.steering.forwarding.lap.ips import History
from speaker.steering.forwarding.tunnel.state import PORT
from tests.interop.steered import NODES, PORTS, THIRDS, Network, ask, ask_udp, name
from tests.support.isolation import host_network
from tests.support.networks import firewalls
from tests.support.programs import skip_if_missing

pytestmark = [pytest.mark.needs("root", "nft"), pytest.mark.installs]

UDP = socket.SOCK_DGRAM
SETTINGS = {
    "firewalld": "firewall-cmd --add-port=80/tcp --add-port=80/udp",
    "ufw": f"ufw allow 80; ufw default deny outgoing; ufw allow out {PORT}/udp",
}
"""The servers listen on the nodes, so their port must be open too."""


@pytest.fixture(params=[4, 6])
async def net(request: pytest.FixtureRequest) -> AsyncIterator[Network]:
    with skip_if_missing(), host_network():
        firewalls.unpacked()
    async with Network(request.param).built() as net:
        yield net


@pytest.mark.parametrize("firewall", SETTINGS)
async def test_the_tunnel_passes_its_test_and_connections_survive_a_move_and_shares(net: Network, firewall) -> None:
    for node in "ab":
        started = firewalls.running(firewall, name(node), node_cidrs="192.0.2.0/24", afterwards=SETTINGS[firewall])
        net.stack.enter_context(started)
    await net.steer()
    net.devices["a"].ask(net.layouts["b"].mac)
    assert await asyncio.wait_for(net.answers["a"].get(), 60) == net.layouts["b"].mac

    connection = await net.connect()
    flow = await net.connect(kind=UDP)
    assert await ask_udp(flow) == "a"
    net.move("b")
    for size in (1, 3000):
        assert await ask(connection, padding=size) == "a"
        assert await ask_udp(flow, size) == "a"
    assert await ask(await net.connect()) == "b"
    assert await ask_udp(await net.connect(kind=UDP)) == "b"

    await net.steer(History(servers=THIRDS))
    assert [await ask(await net.connect(port)) for port in PORTS.values()] == list(NODES)
