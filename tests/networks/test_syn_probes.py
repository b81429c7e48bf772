"""SYN probes on a real kernel. The client plays the probed node: it has the external IPs, and a listener."""

import asyncio
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from config.model import IPAddress
from lab.network.setns import inside
from lab.waiting import until
from metallb_py.kernel.packets.syn import Flow, Outcome
from speaker.health.forwarding_check.probe_sockets import ProbeSockets
from speaker.health.forwarding_check.probes import LATE_ROUNDS, Syn
from speaker.health.forwarding_check.targets import ProbeGroup
from speaker.layer2.probe.tcp import connect
from tests.support.builders_speaker import a_link
from tests.support.marks import core
from tests.support.networks.hosts import ip
from tests.support.networks.rack import CLIENT, CLIENT_MAC, MAC1, NODE, SWITCH, VIP4, VIP6, VIPS, add_node_ips
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.needs("root")

OWN, PROBED = (bytes.fromhex(one.replace(":", "")) for one in (MAC1, CLIENT_MAC))
SOURCES = {VIP4: VIP4 - 189, VIP6: VIP6 - 0x200 + 0x11}
# As an eBPF data plane takes away what this node sends to a Service: drop (2) TCP over IPv4 and IPv6, pass (0) the rest.
DROP_TCP = "9,40 0 0 12,21 0 2 2048,48 0 0 23,21 3 4 6,21 0 3 34525,48 0 0 20,21 0 1 6,6 0 0 2,6 0 0 0"


@pytest.fixture
def port(_rack: None) -> Iterator[int]:
    ip(SWITCH, "link set port1 up master core")
    ip(NODE, "link set eth1 up")
    add_node_ips("eth1")
    ip(CLIENT, f"address add {VIP4} dev lo; address add {VIP6} dev lo")
    with inside(CLIENT):
        listener = socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True)
    with listener:
        yield listener.getsockname()[1]


def a_probe(address: IPAddress, port: int) -> Syn:
    group = ProbeGroup("", a_link("eth1", mac=OWN), SOURCES[address], {"client": SOURCES[address] + 1}, frozenset())
    return Syn(group, "client", PROBED, "default/web", address, port)


async def reply_to(sockets: ProbeSockets, probe: Syn) -> bytes:
    async with asyncio.timeout(PATIENCE_S):
        while True:
            sockets.send([probe])
            await asyncio.wait([answered := asyncio.create_task(sockets.all_answered.wait())], timeout=1)
            answered.cancel()
            if mac := sockets.collect().answered.get(probe):
                return mac


@pytest.mark.parametrize("address", VIPS, ids=str)
async def test_probes_pass_a_tc_egress_filter_and_report_the_responder(port: int, address: IPAddress) -> None:
    script = f'qdisc add dev eth1 clsact\nfilter add dev eth1 egress bpf da bytecode "{DROP_TCP}"\n'
    await asyncio.to_thread(subprocess.run, ["tc", "-n", NODE, "-batch", "-"], input=script, text=True, check=True)
    with closing(ProbeSockets()) as sockets:
        assert await reply_to(sockets, a_probe(address, port)) == PROBED
    (response,) = await connect([("eth1", Flow(OWN, PROBED, SOURCES[address], address, 0, port))])
    assert response is not None
    assert response[0] is Outcome.ACCEPTED


@pytest.mark.needs("nft")
@pytest.mark.parametrize("address", VIPS, ids=str)
@pytest.mark.parametrize(
    ("rule", "outcomes"),
    [
        ("jhash tcp sport mod 2 0 drop", {Outcome.ACCEPTED, None}),
        ("jhash tcp sport mod 2 0 reject with tcp reset", {Outcome.ACCEPTED, Outcome.REFUSED}),
        ("numgen inc mod 4 0 drop", {Outcome.ACCEPTED}),
    ],
    ids=["some flows are lost", "some flows are refused", "some packets are lost"],
)
async def test_repeats_of_a_flow_are_separate_connections(port: int, address: IPAddress, rule: str, outcomes) -> None:
    with closing(ProbeSockets()) as sockets:
        await reply_to(sockets, a_probe(address, port))  # The link is up.
    table = f"table inet lossy {{ chain in {{ type filter hook input priority 0; tcp flags == syn {rule}; }}; }}"
    await asyncio.to_thread(subprocess.run, ["ip", "netns", "exec", CLIENT, "nft", table], check=True)
    responses = await connect([("eth1", Flow(OWN, PROBED, SOURCES[address], address, 0, port))] * 64)
    assert len(responses) == 64
    assert {response and response[0] for response in responses} == outcomes


def tcp_counter(namespace: str, name: str) -> int:
    with inside(namespace):
        lines = Path("/proc/thread-self/net/snmp").read_text(encoding="ascii").splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(values[names.index(name)])


@core
@pytest.mark.parametrize("address", VIPS, ids=str)
async def test_the_prober_resets_its_connection_and_its_kernel_does_not(port: int, address: IPAddress) -> None:
    """The kernel's reset would go to the IP's owner, and leave the connection half open on the probed node."""
    with closing(ProbeSockets()) as sockets:

        def probe_is_reset() -> bool:
            # A probe is never retransmitted, and the kernel sets up links and IPv6 addresses in the background.
            sockets.send([a_probe(address, port)])
            return tcp_counter(CLIENT, "AttemptFails") > 0

        await until(probe_is_reset, "a reset of a half-open connection")
        assert tcp_counter(NODE, "OutRsts") == 0


async def test_a_reply_counts_in_a_later_round(port: int) -> None:
    ip(CLIENT, f"neighbor add {SOURCES[VIP4]} dev eth0 lladdr 02:00:00:00:00:99")  # Loses the SYN-ACK, but not its repetition.
    with closing(ProbeSockets()) as sockets:
        await reply_to(sockets, a_probe(VIP6, port))  # The link is up.
        sockets.send([probe := a_probe(VIP4, port)])
        assert not any(sockets.collect().answered for _ in range(LATE_ROUNDS - 1))
        sockets.send([])
        ip(CLIENT, f"neighbor replace {SOURCES[VIP4]} dev eth0 lladdr {MAC1}")
        async with asyncio.timeout(PATIENCE_S):
            await sockets.all_answered.wait()
        assert sockets.collect().answered == {probe: PROBED}
